"""Decides when a client dials, and which server.

A client starts with a random server (`quorumkit._dialer` shuffles them). After a few calls, it
moves to the leader, which saves a hop for each call. A client that only watches stays where it is,
so watches spread over the servers. A client never gives up a working connection before the next one
has completed its handshake, so an unreachable address costs nothing.

A client with a *home* (`KnownCluster.home`) starts there instead, and never moves to the leader.
After a failover it dials its home from time to time, and returns once that server is ready and has
passed a read barrier.
"""

from __future__ import annotations

from collections.abc import Sequence
from logging import INFO, WARNING
from math import inf
from random import Random
from typing import Final

from attrs import frozen

from quorum._client.core.cluster import KnownCluster
from quorum._client.core.connection import REFUSED, ClientConnection, HelloReply
from quorum._log import log_event
from quorum.errors import ProtocolError, QuorumError, Unavailable
from quorumkit._dialer.policy import IDLE_PAUSE_FACTOR, Dialer
from quorumkit._net.addresses import Address, format_address
from quorumkit._tasks.outage import Outage
from quorumkit._tls.certificates import WRONG_SECRET_MESSAGE

CONNECT_SECONDS: Final = 3.0
"""The limit for one connection and its handshake. Other servers are tried meanwhile."""

CONNECTION_ERRORS: Final = (QuorumError, TypeError, ValueError)
"""The errors, besides `OSError`, with which a connection rejects what its server has sent."""

DIAL_LEADER_AFTER_BATCHES: Final = 10
"""Writes and reads at a follower after which a connection to the leader is worth its cost."""

MOVE_SECONDS: Final = 5.0
"""The minimum interval between two attempts to move to the leader, or to return home."""

AWAY_SECONDS_MIN: Final = 2.0
AWAY_SECONDS_MAX: Final = 60.0
"""How long a client stays away from its home. The time doubles with each return that does not last,
because a server can look healthy and still refuse calls, for example if it runs an older class."""

QUIET_SECONDS: Final = 5.0
"""Failures for less than this time, as during an election, are not logged."""


class LockedOut(Unavailable):
    """Ends a watch that would wait in vain; see `ServerChoice.has_auth_failed`."""


@frozen(eq=False)
class Dial:
    """An effect: connect with this dialer, and tell the core `connected` or `dial_failed`."""

    dialer: Dialer
    is_move: bool = False
    """True if the client has a working server, and tries its home or the leader."""


class ServerChoice:
    """Decides when one core dials and whom, and remembers the failures since the last success."""

    def __init__(self, cluster: KnownCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._dialer = self._new_dialer(*cluster.names)
        self._is_dialing = self._is_moving = False
        self._to_prefer = cluster.home
        self._to_avoid: list[Address] = []
        """The server to try first, and the servers to try last.

        The dialer learns of them only in `dial`, because another thread may be using it until
        then.
        """
        self._failed_at = -inf
        self._backoff_seconds = 0.0
        self._next_move_at = self._returned_at = -inf
        self._away_seconds = AWAY_SECONDS_MIN
        self._failures: dict[Address, str] = {}
        self._dial_errors: Sequence[Exception] = ()
        self._address_problem = ""
        self._has_failed = False
        self._outage = Outage(patience=QUIET_SECONDS)

    @property
    def home(self) -> Address | None:
        """The server that the client prefers to the leader; None if its name has several hosts."""
        home = self._cluster.home
        is_only_address = len(self._cluster.given) == 1
        return None if home and is_only_address and self._dialer.has_several_hosts(home) else home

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

    def dial(self, now: float) -> Dial:
        """Start dialing all known servers."""
        self._is_dialing = True
        self._address_problem = self._cluster.refresh()
        self._dialer.update(self._cluster.names)
        if self._to_prefer is not None:
            self._dialer.prefer(self._to_prefer)
        for server in self._to_avoid:
            self._dialer.avoid(server, now)
        self._to_prefer = None
        self._to_avoid = []
        return Dial(self._dialer)

    def dial_leader(self, hello_reply: HelloReply, now: float) -> Dial | None:
        """Start dialing the leader, if the server that sent this reply names another one."""
        if hello_reply.leader == hello_reply.server or now < self._next_move_at or self.home:
            return None
        return self._start_move(hello_reply.address_of(hello_reply.leader), now)

    def dial_home(self, current: Address, now: float) -> Dial | None:
        """Start dialing the home, if the client has been away for long enough. Call it often."""
        if current == self.home:
            if now >= self._returned_at + AWAY_SECONDS_MAX:
                self._away_seconds = AWAY_SECONDS_MIN
            self._next_move_at = now + self._away_seconds
        return self._start_move(self.home, now) if now >= self._next_move_at else None

    def note_return(self, now: float) -> None:
        """Note that the client has returned to its home."""
        self._to_prefer = self.home
        self._to_avoid = []
        self._away_seconds = min(2 * self._away_seconds, AWAY_SECONDS_MAX)
        self._returned_at = now
        self._next_move_at = now + self._away_seconds

    def dial_ended(self, dial: Dial, errors: Sequence[Exception] = ()) -> None:
        """Note that a dial has succeeded, or has failed with these errors of its attempts."""
        if dial.is_move:
            self._is_moving = False
        else:
            self._is_dialing = False
            self._dial_errors = errors

    def prefer_leader(self, hello_reply: HelloReply) -> None:
        """Make the next dial begin with the leader that this reply names."""
        self._to_prefer = hello_reply.address_of(hello_reply.leader)

    def avoid(self, connection: ClientConnection) -> None:
        """Make the next dial try this server last, under its advertised address too."""
        for server in connection.addresses:
            self._to_avoid = [*(other for other in self._to_avoid if other != server), server]

    def note_failure(self, server: Address | None, reason: str, now: float) -> None:
        """Record a failure, and pause before the next dial. `server` is None if a dial failed."""
        if server is not None:
            self._failures[server] = reason
        self._has_failed = True
        self._failed_at = now
        self._backoff_seconds = self._dialer.pause()
        if self._outage.failed(reason, now):
            text = "the client reaches no server that can answer, and keeps trying: %(error)s"
            log_event(WARNING, "client_waits", text, error=self.problems)

    def note_success(self, server: Address) -> None:
        """Note that a server has answered a request."""
        if self._has_failed:
            self._has_failed = False
            self._backoff_seconds = 0.0
            self._failures.clear()
            self._dialer.reset_backoff()
            if self._outage.ended():
                text = "the client gets answers again, from %(address)s"
                log_event(INFO, "client_goes_on", text, address=format_address(server))

    def _start_move(self, server: Address | None, now: float) -> Dial | None:
        if server is None or self._is_moving:
            return None
        self._is_moving = True
        self._next_move_at = now + MOVE_SECONDS
        return Dial(self._new_dialer(server), is_move=True)

    def _new_dialer(self, *servers: Address) -> Dialer:
        return Dialer(
            servers, seconds=CONNECT_SECONDS, faults=CONNECTION_ERRORS, random=self._random
        )
