"""The history on a server: it answers readers, and as leader records elections and reports."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

import trio

from catalog.extend import Part, answers
from catalog.features.kv.table import KEY_TABLE
from catalog.features.services.table import SERVICE_TABLE
from catalog.features.sessions.table import SESSION_TABLE
from catalog.unchecked import evolve_unchecked
from catalog_agent.features.history.requests import LockHolder, LockHolders, ReportAgent
from catalog_agent.features.history.timeline import TIMELINE, RecordAgent, RecordLeader

if TYPE_CHECKING:
    from catalog import RunningServer


LOOK_SECONDS: Final = 1.0
"""Interval at which the leader compares its configuration and its clock with the history."""
CLOCK_STEP_SECONDS: Final = 2.0
"""The leader records its clock again after it has jumped by this much."""


class HistoryServer(Part):
    """Records the leader and the agents' reports, and lists the held locks."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server
        self._wall_clock = server.node.wall_clock
        self._clock_offset = inf
        """The time of day minus trio's time, when it was last recorded."""

    async def run(self) -> None:
        """Record this server's elections and changes of the configuration, until cancelled."""
        await self._server.while_leading(self._record_leader, wait_change=trio.sleep_forever)

    async def _record_leader(self) -> float:
        server, timeline = self._server.raft, self._server.db[TIMELINE]
        members, now = server.statistics().members, self._wall_clock()
        record = RecordLeader(server.id, round(now * 1000), members.voters, members.learners)
        offset = now - trio.current_time()
        if (
            timeline.leader is None
            or timeline.leader_term != server.term
            or evolve_unchecked(timeline.leader, time_ms=record.time_ms) != record
            or abs(offset - self._clock_offset) > CLOCK_STEP_SECONDS
        ):
            await self._server.do(record)
            self._clock_offset = offset
        return LOOK_SECONDS

    @answers(ReportAgent)
    async def report(self, request: ReportAgent) -> bool:
        """Write an agent's report to the log, unless the history has it already."""
        await self._lead()
        db, node = self._server.db, request.node
        if db[SERVICE_TABLE].bare_node(node) is None:
            return False
        problems = tuple(evolve_unchecked(one, node=node, service="") for one in request.problems)
        record = RecordAgent(node, request.started_ms, problems)
        if db[TIMELINE].agents.get(node) != record:
            await self._server.do(record)
        return True

    @answers(LockHolders)
    async def locks(self, request: LockHolders) -> tuple[LockHolder, ...]:
        """Return the held locks with their times."""
        await self._lead()
        may_read = request.caller.may_read
        remaining, db = await self._server.expiry.remaining(SESSION_TABLE), self._server.db
        found = []
        for session in db[SESSION_TABLE].all():
            seconds = remaining.get(session.id)
            ends = None if seconds is None else round((self._wall_clock() + seconds) * 1000)
            for key in db[KEY_TABLE].held(session.id):
                if may_read("key", key) and may_read("session", session.node):
                    event = db[TIMELINE].acquired.get(key)
                    found.append(LockHolder(key, session, event.time_ms if event else None, ends))
        return tuple(sorted(found, key=lambda one: one.key))

    async def _lead(self) -> None:
        self._server.check_leader()
        await self._server.barrier()
