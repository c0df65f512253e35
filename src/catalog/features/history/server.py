"""The history on a server: it answers readers, and as leader records elections and reports."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from itertools import islice
from math import inf
from typing import Final, TypeAlias

import trio
from attrs import define

from catalog import Part, RunningServer
from catalog.cluster.leader_task import check_leader, repeat_while_leading
from catalog.features.history.requests import (
    History,
    InstancesAt,
    LockHolder,
    LockHolders,
    ReportAgent,
)
from catalog.features.history.values import (
    HistoryEvent,
    HistoryKind,
    PastInstance,
    RecordAgent,
    RecordLeader,
)
from catalog.features.sessions.expiry import Expiry
from catalog.rpc.codec import encode
from catalog.rpc.request import answers
from catalog.store.query import Reply
from catalog.store.replica import Replica
from catalog.unchecked import replaced

LOOK_SECONDS: Final = 1.0
"""Interval at which the leader compares its configuration and its clock with the history."""
CLOCK_STEP_SECONDS: Final = 2.0
"""The leader records its clock again after it has jumped by this much."""

MayRead: TypeAlias = Callable[[str, str], bool]
"""See `Caller.may_read`. Results are filtered before they are counted or cut, because numbers would
reveal hidden items."""


def is_visible(event: HistoryEvent, may_read: MayRead) -> bool:
    """Return whether a caller may read an event."""
    match event.kind:
        case HistoryKind.RAFT:
            return True  # the Raft configuration is public, see `Peers`
        case HistoryKind.LOCK:
            return may_read("key", event.key) and may_read("session", event.node)
        case HistoryKind.NODE:
            return may_read("node", event.node) and may_read("node", event.peer or event.node)
        case HistoryKind.SERVICE:
            return may_read("node", event.node) and may_read("service", event.service)


@define(eq=False)
class HistoryServer(Part):
    """Answers requests about the history and about locks."""

    _replica: Replica
    _expiry: Expiry
    _wall_clock: Callable[[], float]
    _clock_offset: float = inf
    """The time of day minus trio's time, when it was last recorded."""

    @classmethod
    def of(cls, server: RunningServer) -> HistoryServer:
        """Return the part for a server."""
        return cls(server.replica, server.part(Expiry), server.node.wall_clock)

    async def run(self) -> None:
        """Record this server's elections and changes of the configuration, until cancelled."""
        await repeat_while_leading(
            self._replica.server, self._record_leader, wait_change=trio.sleep_forever
        )

    async def _record_leader(self) -> float:
        server, timeline = self._replica.server, self._replica.registry.tables.timeline
        members, now = server.statistics().members, self._wall_clock()
        record = RecordLeader(server.id, round(now * 1000), members.voters, members.learners)
        offset = now - trio.current_time()
        if (
            timeline.leader is None
            or timeline.leader_term != server.term
            or replaced(timeline.leader, time_ms=record.time_ms) != record
            or abs(offset - self._clock_offset) > CLOCK_STEP_SECONDS
        ):
            await server.propose(encode(record))
            self._clock_offset = offset
        return LOOK_SECONDS

    @answers(ReportAgent)
    async def report(self, request: ReportAgent) -> bool:
        """Write an agent's report to the log, unless the history has it already."""
        await self._lead()
        tables, node = self._replica.registry.tables, request.node
        if tables.services.bare_node(node) is None:
            return False
        problems = tuple(replaced(one, node=node, service="") for one in request.problems)
        record = RecordAgent(node, request.started_ms, problems)
        if tables.timeline.agents.get(node) != record:
            await self._replica.server.propose(encode(record))
        return True

    @answers(History)
    async def history(self, request: History) -> Reply[tuple[HistoryEvent, ...]]:
        """Return the latest events, after waiting for any new one if the request asks for that."""
        reply = await self._replica.read(request)
        may_read, search = request.caller.may_read, request.search.lower()
        found = (
            one
            for one in self._replica.registry.tables.timeline.latest()
            if request.kind in (None, one.kind)
            and request.service in ("", one.service)
            and request.node in ("", one.node)
            and search in f"{one.text}: {one.cause} {one.origin} {one.service}".lower()
            and is_visible(one, may_read)
        )
        return replaced(reply, value=tuple(islice(found, request.limit)))

    @answers(InstancesAt)
    async def instances_at(self, request: InstancesAt) -> Reply[tuple[PastInstance, ...]]:
        """Return the instances at an earlier time."""
        reply = await self._replica.read(request)
        may_read, tables = request.caller.may_read, self._replica.registry.tables
        if request.time_ms < tables.timeline.complete_ms:
            begin = datetime.fromtimestamp(tables.timeline.complete_ms // 1000 + 1, UTC)
            raise ValueError(
                f"the history of instances begins at {begin.isoformat()}; choose a later time"
            )
        names = [request.service] if request.service else tables.services.tags({})
        present = (one for name in names for one in tables.services.view(name).instances)
        found = tuple(
            one
            for one in tables.timeline.rewind(present, request.time_ms)
            if request.service in ("", one.service)
            and may_read("service", one.service)
            and may_read("node", one.node)
        )
        return replaced(reply, value=found)

    @answers(LockHolders)
    async def locks(self, request: LockHolders) -> tuple[LockHolder, ...]:
        """Return the held locks with their times."""
        await self._lead()
        may_read = request.caller.may_read
        remaining, tables = await self._expiry.remaining(), self._replica.registry.tables
        found = []
        for session in tables.sessions.sessions():
            seconds = remaining.get(session.id)
            ends = None if seconds is None else round((self._wall_clock() + seconds) * 1000)
            for key in tables.keys.held(session.id):
                if may_read("key", key) and may_read("session", session.node):
                    event = tables.timeline.acquired.get(key)
                    found.append(LockHolder(key, session, event.time_ms if event else None, ends))
        return tuple(sorted(found, key=lambda one: one.key))

    async def _lead(self) -> None:
        check_leader(self._replica.server)
        await self._replica.barrier()
