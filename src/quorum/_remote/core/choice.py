"""Decides when a client dials, and which server.

A client starts with a random server (`quorumkit._dialer` shuffles them). After a few calls, it
moves to the leader, which saves a hop for each call. A client that only watches stays where it is,
so watches spread over the servers. A client never gives up a working connection before the next one
has completed its handshake, so an unreachable address costs nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from logging import INFO, WARNING
from math import inf
from random import Random
from typing import Final

from attrs import frozen

from quorum._log import log_event
from quorum._remote.core.cluster import KnownCluster
from quorum._remote.core.connection import REFUSED, HelloReply
from quorum.errors import ProtocolError, QuorumError, Unavailable
from quorumkit._dialer.policy import IDLE_PAUSE_FACTOR, Dialer
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._tasks.outage import Outage
from quorumkit._tls.certificates import WRONG_SECRET_MESSAGE

CONNECT_SECONDS: Final = 3.0
"""The limit for one connection and its handshake. Other servers are tried meanwhile."""

CONNECTION_ERRORS: Final = (QuorumError, TypeError, ValueError)
"""The errors, besides `OSError`, with which a connection rejects what its server has sent."""

DIAL_LEADER_AFTER_BATCHES: Final = 10
"""Writes and reads at a follower after which a connection to the leader is worth its cost."""

DIAL_LEADER_SECONDS: Final = 5.0
"""The least time between two attempts to move to the leader."""

QUIET_SECONDS: Final = 5.0
"""Failures for less than this time, as during an election, are not logged."""


class LockedOut(Unavailable):
    """Ends a watch that would wait in vain; see `ServerChoice.has_auth_failed`."""


@frozen(eq=False)
class Dial:
    """An effect: connect with this dialer, and tell the core `connected` or `dial_failed`."""

    dialer: Dialer
    is_to_leader: bool = False
    """True if the client has a working server, and tries the leader."""


class ServerChoice:
    """Decides when one core dials and whom, and remembers the failures since the last success."""

    def __init__(self, cluster: KnownCluster, random: Random) -> None:
        self._cluster, self._random = cluster, random
        self._dialer = self._new_dialer(*cluster.names)
        self._is_dialing = self._is_dialing_leader = False
        self._to_avoid: list[Address] = []
        """Servers to try last.

        The dialer learns of them only in `dial`, because another thread may be using it until
        then.
        """
        self._failed_at, self._backoff_seconds, self._last_leader_dial_at = -inf, 0.0, -inf
        self._failures: dict[Address, str] = {}
        self._dial_errors: Sequence[Exception] = ()
        self._address_problem = ""
        self._has_failed = False
        self._outage = Outage(patience=QUIET_SECONDS)

    @property
    def problems(self) -> str:
        """The last error of each server, for the message of a call that has failed."""
        texts = [f"{format_address(server)}: {reason}" for server, reason in self._failures.items()]
        return "; ".join(filter(None, [self._address_problem, *texts, self._dialer.problems]))

    @property
    def has_auth_failed(self) -> bool:
        """True if the last dial suggests a wrong secret or certificate, and not an outage.

        Settings that have worked need stronger evidence, because a server may stop during a
        handshake, and an unrelated process may have taken over a server's address.
        """
        errors = self._dial_errors
        if self._cluster.id:
            return set(map(str, errors)) == {WRONG_SECRET_MESSAGE}
        return any(isinstance(error, ProtocolError) or str(error) == REFUSED for error in errors)

    def next_dial_at(self, *, is_idle: bool) -> float:
        """Return the time from which `dial` may be called."""
        pause = self._backoff_seconds * (IDLE_PAUSE_FACTOR if is_idle else 1)
        return inf if self._is_dialing else self._failed_at + pause

    def dial(self) -> Dial:
        """Start dialing all known servers."""
        self._is_dialing = True
        self._address_problem = self._cluster.refresh()
        self._dialer.update(self._cluster.names)
        while self._to_avoid:
            self._dialer.avoid(self._to_avoid.pop(0))
        return Dial(self._dialer)

    def dial_leader(self, hello_reply: HelloReply, now: float) -> Dial | None:
        """Start dialing the leader, if the server that sent this reply names another one."""
        if hello_reply.leader == hello_reply.server or self._is_dialing_leader:
            return None
        if now >= self._last_leader_dial_at + DIAL_LEADER_SECONDS:
            addresses = dict(hello_reply.members.addresses)
            with suppress(ValueError):  # the leader or its address is not known
                leader = parse_address(addresses.get(hello_reply.leader or "", ""))
                self._is_dialing_leader, self._last_leader_dial_at = True, now
                return Dial(self._new_dialer(leader), is_to_leader=True)
        return None

    def dial_ended(self, dial: Dial, errors: Sequence[Exception] = ()) -> None:
        """Note that a dial has succeeded, or has failed with these errors of its attempts."""
        if dial.is_to_leader:
            self._is_dialing_leader = False
        else:
            self._is_dialing, self._dial_errors = False, errors

    def avoid(self, server: Address) -> None:
        """Make the next dial try all other servers before this one."""
        self._to_avoid = [*(other for other in self._to_avoid if other != server), server]

    def note_failure(self, server: Address | None, reason: str, now: float) -> None:
        """Record a failure, and pause before the next dial. `server` is None if a dial failed."""
        if server is not None:
            self._failures[server] = reason
        self._has_failed, self._failed_at, self._backoff_seconds = True, now, self._dialer.pause()
        if self._outage.failed(reason, now):
            text = "the client reaches no server that can answer, and keeps trying: %(error)s"
            log_event(WARNING, "client_waits", text, error=self.problems)

    def note_success(self, server: Address) -> None:
        """Note that a server has answered a request."""
        if self._has_failed:
            self._has_failed, self._backoff_seconds = False, 0.0
            self._failures.clear()
            self._dialer.reset_backoff()
            if self._outage.ended():
                text = "the client gets answers again, from %(address)s"
                log_event(INFO, "client_goes_on", text, address=format_address(server))

    def _new_dialer(self, *servers: Address) -> Dialer:
        return Dialer(
            servers, seconds=CONNECT_SECONDS, faults=CONNECTION_ERRORS, random=self._random
        )
