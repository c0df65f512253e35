"""Leases of sessions: a pure clock by which the leader decides when sessions expire.

Renewals are not written to the log; only the leader notes them here. So a renewal is one small
request, and a new leader, which knows no renewals, starts each lease again. As in Consul, a session
expires after twice its TTL: the owner may rely on its TTL, and the leader's clock may differ. So a
session ends between one and two TTLs after its last renewal, or later if there is no leader.

After `expired` has returned a session, its end is on its way to the log, and `renew` rejects it. It
is returned again after some time while `follow` still reports it, since its end may not have been
committed.

    clock = SessionClock()                  # a new one in each term as leader
    after a barrier, and after each change of the sessions: clock.follow(sessions, now=now)
    at clock.deadline: destroy the sessions that clock.expired(now=now) returns
    on RenewSession, after a barrier: clock.renew(session, now=now)
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

from attrs import Factory, define

from catalog.features.sessions.values import Session
from quorumkit.deadlines import Deadlines

GRACE_FACTOR: Final = 2.0
"""A session expires after this many TTLs without a renewal."""
RETRY_SECONDS: Final = 2.0
"""After this time an expired session that still exists is returned again."""


@define
class SessionClock:
    """The deadlines of sessions that have a TTL."""

    _ttls: dict[str, float] = Factory(dict)
    _deadlines: dict[str, float] = Factory(dict)
    _queue: Deadlines = Factory(
        lambda self: Deadlines(lambda session: self._deadlines.get(session, inf)), takes_self=True
    )
    _expired: dict[str, None] = Factory(dict)

    @property
    def deadline(self) -> float:
        """The time for the next call of `expired`, in seconds; `inf`: none is needed."""
        return self._queue.next

    def follow(self, sessions: Iterable[Session], *, now: float) -> None:
        """Take in the existing sessions: leases of new ones start, those of removed ones end."""
        ttls = {session.id: session.ttl for session in sessions if session.ttl is not None}
        for gone in [known for known in self._ttls if known not in ttls]:
            del self._ttls[gone], self._deadlines[gone]
            self._expired.pop(gone, None)
        for new in [known for known in ttls if known not in self._ttls]:
            self._ttls[new] = ttls[new]
            self._deadlines[new] = now + GRACE_FACTOR * ttls[new]
            self._queue.add(new)

    def renew(self, id: str, *, now: float) -> bool:
        """Restart the lease of a session; return false if it is unknown or has expired.

        Sessions without a TTL are unknown here.
        """
        if id not in self._ttls or id in self._expired or self._deadlines[id] <= now:
            return False
        self._deadlines[id] = now + GRACE_FACTOR * self._ttls[id]
        return True

    def remaining(self, *, now: float) -> dict[str, float]:
        """Return the seconds until each session expires, by ID."""
        return {session: deadline - now for session, deadline in self._deadlines.items()}

    def expired(self, *, now: float) -> tuple[str, ...]:
        """Return the sessions to destroy now, in the order in which they expired."""
        found = self._queue.due(now=now)
        for session in found:
            self._expired[session] = None
            self._deadlines[session] = now + RETRY_SECONDS
            self._queue.add(session)
        return tuple(found)
