"""Tells clients whether this server can serve them, and sends them elsewhere if it lags."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from math import inf
from typing import Any, Final
from zlib import crc32

import trio
from attrs import evolve

from quorum._calls import protocol
from quorum._core.messages import NodeId
from quorum._core.raft import Statistics
from quorum._machine.command_code import command_code_of
from quorum._machine.state_machine import StateMachine
from quorum._replica.queries import QueryRunner
from quorum._replica.service.gate import Authorizer
from quorum._replica.service.polls import Polls
from quorum._server.server import Server
from quorum.errors import QuorumError, Unavailable
from quorum.health import check
from quorum.net._link import Link
from quorum.net._tcp import TcpLinks
from quorumkit._behaviours import NEWEST_LIBRARY_VERSION
from quorumkit._library_status import shown_release
from quorumkit._net.shared_listener import clients_max
from quorumkit._tasks.interruptible_waits import InterruptibleWaits

BEHIND_CHECK_SECONDS: Final = 1.0
"""Seconds between the checks whether this server still gets new entries."""

LATE_CHECKS_MAX: Final = 2
"""Clients leave a follower that fails to keep up for more consecutive checks than this."""

BARRIER_SECONDS_MAX: Final = 15.0
"""Waiting watches go elsewhere if a read barrier takes longer, as a read does by default."""

LEADER_CLIENTS_MAX: Final = 1024
"""Clients stop moving to a leader that has this many, because all of them reconnect if it fails."""

HELLO_CACHE_CLIENTS_MIN: Final = 100
HELLO_CACHE_SECONDS: Final = 0.1
"""With at least this many clients, a server caches its `hello` reply for this many seconds."""


class ServiceHealth:
    """The health of one server, as its clients see it."""

    def __init__(
        self, server: Server, links: Link, runner: QueryRunner | None, authorizer: Authorizer
    ) -> None:
        self._server = server
        self._links = links
        self._authorizer = authorizer
        self._runner = runner
        """None if the server has no replicated object."""
        self.client_count = 0
        self._barriers = InterruptibleWaits()
        self._monitor_lock = trio.Lock()
        self._next_barrier_at = self._hello_reply_expires_at = -inf
        self._cached_hello_reply: list[Any] = []
        self._late_checks = 0
        self._library_release = shown_release()
        """Read at the start, because an upgrade replaces the package while this process runs."""

    async def read_barrier(self) -> None:
        """Wait until the state is current, or send the request elsewhere if this server lags.

        A client never moves an expensive request itself, because the work may have begun.
        """
        with self._barriers.waiting():
            await self._server.read_barrier()

    async def monitor(self, polls: Polls, nursery: trio.Nursery) -> None:
        """Send waiting watches and reads to other servers whenever this one may miss changes.

        Each client's task calls this, and the oldest one does the work for all.
        """
        async with self._monitor_lock:
            while True:
                await trio.sleep(BEHIND_CHECK_SECONDS)
                polls.expire(within=BEHIND_CHECK_SECONDS)
                keeps_up = self._server.statistics().keeps_up
                self._late_checks = 0 if keeps_up else self._late_checks + 1
                if not (self._barriers or polls.are_waiting):
                    continue
                if reason := self._lag_reason():
                    self._turn_away(polls, reason)
                elif trio.current_time() >= self._next_barrier_at:
                    self._next_barrier_at = trio.current_time() + protocol.POLL_SECONDS
                    nursery.start_soon(self._confirm_watches, polls)

    async def _confirm_watches(self, polls: Polls) -> None:
        with trio.move_on_after(BARRIER_SECONDS_MAX), suppress(QuorumError):
            await self._server.read_barrier()
            return
        self._turn_away(polls, "this server has not caught up with the leader in time")

    def _turn_away(self, polls: Polls, reason: str) -> None:
        self._barriers.interrupt(Unavailable(reason))
        polls.interrupt(Unavailable(reason))

    def _lag_reason(self) -> str:
        """Return why this server cannot show new entries; an empty string if it can."""
        statistics = self._server.statistics()
        if _is_out_of_service(statistics):
            return check(statistics).why
        is_late = self._late_checks > LATE_CHECKS_MAX and not statistics.keeps_up
        if is_late and self._runner and self._runner.slow_query_lock.locked():
            return protocol.SLOW_QUERY
        return "this server is catching up" if is_late and not self._server.is_leader else ""

    def hello_reply(self) -> list[Any]:
        """Return the reply to `hello`, which each client repeats every two seconds."""
        if (
            self.client_count < HELLO_CACHE_CLIENTS_MIN
            or trio.current_time() >= self._hello_reply_expires_at
        ):
            statistics = self._server.statistics()
            leader = None if self._lag_reason() else self._server.leader
            self._cached_hello_reply = self._build_hello_reply(statistics, leader)
            if statistics.cluster_id:  # clients must learn a new cluster's ID without delay
                self._hello_reply_expires_at = trio.current_time() + HELLO_CACHE_SECONDS
        return self._cached_hello_reply

    def hello_reply_during_backup(self) -> list[Any]:
        """Return the reply for a client that waits for a snapshot, and gives up if we are behind.

        Applying entries late does not count, because without a fork the snapshot itself causes it.
        """
        statistics = self._server.statistics()
        leader = None if _is_out_of_service(statistics) else self._server.leader
        return self._build_hello_reply(statistics, leader)

    def _build_hello_reply(self, statistics: Statistics, leader: NodeId | None) -> list[Any]:
        has_capacity = self.client_count <= min(LEADER_CLIENTS_MAX, clients_max() // 2)
        snapshot_error = self._authorizer.redact(statistics.why_not_saved)
        status = (
            self._release,
            check(statistics).why,
            self._unconnected_voters(),
            snapshot_error,
            self._library_versions(),
            self._library_release,
        )
        return [
            *protocol.VERSIONS,
            self.encode_members(),
            self._server.name,
            leader,
            has_capacity,
            *status,
        ]

    def _library_versions(self) -> list[int]:
        """Return the library version in use, and the newest supported one, if either applies."""
        if self._runner is None:
            return []
        return [self._runner.machine.library_version, NEWEST_LIBRARY_VERSION]

    def _unconnected_voters(self) -> list[str]:
        links = self._links
        return links.announcer.unconnected_voters() if isinstance(links, TcpLinks) else []

    def encode_members(self) -> bytes:
        """Encode the members for a client, with the addresses that only the links know."""
        statistics = self._server.statistics()
        members = statistics.members
        if not statistics.cluster_id:  # a client would pin an ID that may never be committed
            members = evolve(members, cluster_id="", server_ids=())
        known = self._links.peer_addresses if isinstance(self._links, TcpLinks) else {}
        addresses = {name: known[name] for name in members.everyone if name in known}
        return evolve(members, addresses=(addresses | dict(members.addresses)).items()).to_bytes()

    @cached_property
    def _release(self) -> str:
        if self._runner is None:
            return protocol.NO_RELEASE
        return describe_release(self._runner.machine)


def _is_out_of_service(statistics: Statistics) -> bool:
    is_behind = statistics.leader is None or statistics.removed or statistics.stalled
    is_diverged = statistics.divergence is not None and statistics.divergence.is_decided
    return bool(is_behind or is_diverged or not statistics.caught_up)


def describe_release(machine: StateMachine) -> str:
    """Return a state machine's version, and a checksum of its types and its commands' code."""
    code = command_code_of(machine)
    identity = code.identity if code else 0
    return f"{machine.version} ({crc32(repr((machine.release, identity)).encode()):08x})"
