"""Limits the time that a server spends on clients' queries per iteration of its event loop.

trio runs every ready task before it polls timers and sockets again. One read barrier can wake
thousands of readers, and a leader that served them all at once would miss its heartbeats.
"""

from __future__ import annotations

from math import inf
from typing import Final

import trio

SLICE_SECONDS: Final = 0.01
"""After queries have run this long, other tasks may run."""

CONTENDERS_MAX: Final = 16
"""The tasks that compete for the next slice. All others sleep, in the order of their arrival."""


class TimeSlices:
    """Starts at most one slice in each iteration of the event loop."""

    def __init__(self) -> None:
        self._ends_at = -inf
        self._task_count = 0
        self._sleepers = trio.lowlevel.ParkingLot()

    async def wait(self, *, keeps_place: bool = False) -> None:
        """Wait for a slice that has time left. This is not always a checkpoint."""
        self._task_count += 1
        try:
            if self._task_count > 1 and not keeps_place:
                await self._sleepers.park()
            while trio.current_time() >= (ended_at := self._ends_at):
                await trio.lowlevel.checkpoint()
                if self._ends_at == ended_at:
                    self._ends_at = trio.current_time() + SLICE_SECONDS
        finally:
            self._task_count -= 1
            if self._task_count == len(self._sleepers):  # no sooner, or a contender could starve
                self._sleepers.unpark(count=CONTENDERS_MAX)
