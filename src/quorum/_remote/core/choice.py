"""Decides when a client dials, and which server.

A client starts with a random server (`quorumkit._dialler` shuffles them). After a few calls, it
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
from quorum._remote.core.connection import REFUSED, Greeting
from quorum.errors import ProtocolError, QuorumError, Unavailable
from quorumkit._dialler.policy import IDLE_PAUSE_FACTOR, Dialler
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._tasks.outage import Outage
from quorumkit._tls.certificates import OTHER_SECRET

CONNECT_SECONDS: Final = 3.0
"""The limit for one connection and its handshake. Other servers are tried meanwhile."""

FAULTS: Final = (QuorumError, TypeError, ValueError)
"""The errors, besides `OSError`, with which a connection rejects what its server has sent."""

MOVE_AFTER_BATCHES: Final = 10
"""Writes and reads at a follower after which a connection to the leader is worth its cost."""

MOVE_SECONDS: Final = 5.0
"""The least time between two attempts to move to the leader."""

QUIET_SECONDS: Final = 5.0
"""Failures for less than this time, as during an election, are not logged."""


class LockedOut(Unavailable):
    """Ends a watch that would wait in vain; see `ServerChoice.is_locked_out`."""


@frozen(eq=False)
class Dial:
    """An effect: connect with this dialler, and tell the core `connected` or `dial_failed`."""

    dialler: Dialler
    is_move: bool = False
    """True if the client has a working server, and tries the leader."""


class ServerChoice:
    """Decides when one core dials and whom, and remembers the failures since the last success."""

    def __init__(self, cluster: KnownCluster, random: Random) -> None:
        self._cluster, self._random = cluster, random
        self._dialler = self._new_dialler(*cluster.names)
        self._is_dialling = self._is_moving = False
        self._to_avoid: list[Address] = []
        """Servers to try last.

        The dialler learns of them only in `dial`, because another thread may be using it until
        then.
        """
        self._failed_at, self._pause, self._moved_at = -inf, 0.0, -inf
        self._failures: dict[Address, str] = {}
        self._dial_errors: Sequence[Exception] = ()
        self._address_problem = ""
        self._has_failed = False
        self._outage = Outage(patience=QUIET_SECONDS)

    @property
    def problems(self) -> str:
        """The last error of each server, for the message of a call that has failed."""
        texts = [f"{format_address(server)}: {why}" for server, why in self._failures.items()]
        return "; ".join(filter(None, [self._address_problem, *texts, self._dialler.problems]))

    @property
    def is_locked_out(self) -> bool:
        """True if the last dial suggests a wrong secret or certificate, and not an outage.

        Settings that have worked need stronger evidence, because a server may stop during a
        handshake, and an unrelated process may have taken over a server's address.
        """
        errors = self._dial_errors
        if self._cluster.id:
            return set(map(str, errors)) == {OTHER_SECRET}
        return any(isinstance(error, ProtocolError) or str(error) == REFUSED for error in errors)

    def next_dial_at(self, *, is_idle: bool) -> float:
        """Return the time from which `dial` may be called."""
        pause = self._pause * (IDLE_PAUSE_FACTOR if is_idle else 1)
        return inf if self._is_dialling else self._failed_at + pause

    def dial(self) -> Dial:
        """Start dialling all known servers."""
        self._is_dialling = True
        self._address_problem = self._cluster.refresh()
        self._dialler.update(self._cluster.names)
        while self._to_avoid:
            self._dialler.avoid(self._to_avoid.pop(0))
        return Dial(self._dialler)

    def move(self, greeting: Greeting, now: float) -> Dial | None:
        """Start dialling the leader, if the server with this greeting names another one."""
        if greeting.leader == greeting.server or self._is_moving:
            return None
        if now >= self._moved_at + MOVE_SECONDS:
            addresses = dict(greeting.members.addresses)
            with suppress(ValueError):  # the leader or its address is not known
                leader = parse_address(addresses.get(greeting.leader or "", ""))
                self._is_moving, self._moved_at = True, now
                return Dial(self._new_dialler(leader), is_move=True)
        return None

    def dial_ended(self, dial: Dial, errors: Sequence[Exception] = ()) -> None:
        """Note that a dial has succeeded, or has failed with these errors of its attempts."""
        if dial.is_move:
            self._is_moving = False
        else:
            self._is_dialling, self._dial_errors = False, errors

    def avoid(self, server: Address) -> None:
        """Make the next dial try all other servers before this one."""
        self._to_avoid = [*(other for other in self._to_avoid if other != server), server]

    def note_failure(self, server: Address | None, why: str, now: float) -> None:
        """Record a failure, and pause before the next dial. `server` is None if a dial failed."""
        if server is not None:
            self._failures[server] = why
        self._has_failed, self._failed_at, self._pause = True, now, self._dialler.pause()
        if self._outage.failed(why, now):
            text = "the client reaches no server that can answer, and keeps trying: %(error)s"
            log_event(WARNING, "client_waits", text, error=self.problems)

    def note_success(self, server: Address) -> None:
        """Note that a server has answered a request."""
        if self._has_failed:
            self._has_failed, self._pause = False, 0.0
            self._failures.clear()
            self._dialler.reset_backoff()
            if self._outage.ended():
                text = "the client gets answers again, from %(address)s"
                log_event(INFO, "client_goes_on", text, address=format_address(server))

    def _new_dialler(self, *servers: Address) -> Dialler:
        return Dialler(servers, seconds=CONNECT_SECONDS, faults=FAULTS, random=self._random)
