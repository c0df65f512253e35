"""Expiry: the leader ends the sessions whose TTL is over.

`catalog.features.sessions.leases` decides which. A new leader gives each session its full time
again.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import trio

from catalog.features.sessions.leases import SessionClock
from catalog.features.sessions.table import SESSION_TABLE, ExpireSession, RenewSession
from catalog.features.sessions.values import Session
from catalog.node.part import Part
from catalog.rpc.request import answers
from catalog.store.transactions import batches

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


log = logging.getLogger("catalog")

COLLECT_SECONDS: Final = 0.1
"""New sessions are noticed together, because thousands may come at once."""


class Expiry(Part):
    """Ends sessions, and renews them, while this server leads."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server
        self._clock = SessionClock()
        self._term = 0
        """The term in which the clock was started."""

    async def run(self) -> None:
        """End sessions when their time is over, until cancelled."""
        await self._server.while_leading(
            self._end_expired,
            wait_change=lambda: self._server.db.wait_change(SESSION_TABLE.topic()),
            collect=COLLECT_SECONDS,
        )

    @answers(RenewSession)
    async def renew(self, request: RenewSession) -> Session | None:
        """Keep a session alive for another TTL; `None`: it is unknown or has expired."""
        session_id = request.session
        self._server.check_leader()
        await self._begin()
        await self._server.barrier()  # the session may be new
        session = self._server.db[SESSION_TABLE].get(session_id)
        if session is None or session.ttl is None:
            return session
        if self._clock.renew(session_id, now=trio.current_time()):
            return session
        self._follow()
        return session if self._clock.renew(session_id, now=trio.current_time()) else None

    async def remaining(self) -> dict[str, float]:
        """Return the seconds until each session with a TTL expires, by ID."""
        await self._begin()
        self._follow()
        return self._clock.remaining(now=trio.current_time())

    async def _end_expired(self) -> float:
        """End what has expired; return the seconds until the next session may expire."""
        await self._begin()
        self._follow()
        expired = self._clock.expired(now=trio.current_time())
        sessions = filter(None, map(self._server.db[SESSION_TABLE].get, expired))
        for command in batches(ExpireSession(one.id, one.ttl or 0.0) for one in sessions):
            await self._server.propose(command)
        if expired:
            log.info("%d sessions expired", len(expired))
        return max(0.0, self._clock.deadline - trio.current_time())

    async def _begin(self) -> None:
        """Start a new clock in each term as leader, once the replica is up to date."""
        term = self._server.raft.term
        if self._term != term:
            await self._server.barrier()
            self._clock, self._term = SessionClock(), term
            self._follow()

    def _follow(self) -> None:
        self._clock.follow(self._server.db[SESSION_TABLE].all(), now=trio.current_time())
