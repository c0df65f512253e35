"""The leader's part in the history: it records its election, its configuration and its clock."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from catalog.lowlevel import RunningServer
from catalog_agent.features.history.part import History, Leader

POLL_SECONDS: Final = 1.0
"""Interval at which the leader compares its configuration and its clock with the history."""
CLOCK_STEP_SECONDS: Final = 2.0
"""The leader records its clock again after it has jumped by this much."""


async def record_leaders(server: RunningServer, wall_clock: Callable[[], float]) -> None:
    """Record this server whenever it leads, until cancelled."""
    raft = server.raft
    recorded = (0, Leader("", (), ()))
    recorded_offset = inf

    async def record() -> float:
        nonlocal recorded, recorded_offset
        members = raft.statistics().members
        now = wall_clock()
        term = raft.term
        leader = Leader(raft.name, members.voters, members.learners)
        offset = now - trio.current_time()
        if (term, leader) != recorded or abs(offset - recorded_offset) > CLOCK_STEP_SECONDS:
            with suppress(ValueError):  # another server lacks the history
                await server.servers.do(History.record_leader, leader, round(now * 1000))
                recorded = (term, leader)
                recorded_offset = offset
        return POLL_SECONDS

    await server.while_leading(record, wait_change=trio.sleep_forever)
