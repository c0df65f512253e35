"""Group commit: callers that register services at the same time share one write.

Only one write is under way at a time. Without a pause between writes, two busy callers would never
meet: each would send its next request while the other's write is under way. So after a write with
concurrent callers, the next one waits briefly for as many. A single caller never waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

import trio

PAUSE_SECONDS_MAX: Final = 0.01
"""The longest pause between two writes. It is also never longer than the first of them."""


class GroupCommit:
    """Calls `write` for groups of callers, one group at a time."""

    def __init__(self, write: Callable[[], Awaitable[None]]) -> None:
        self._write = write
        self._waiting = trio.lowlevel.ParkingLot()
        self._writing = False
        self._started = self._succeeded = 0
        """The numbers of the last write that started, and of the last one that succeeded."""
        self._expected = 0
        """The number of callers that the next write waits for."""
        self._pause_until = -inf
        self._arrived = 0
        """The number of callers since the last write started."""

    async def commit(self) -> None:
        """Return after a write that started after this call.

        The caller that performs a write gets its error. The others of its group try again.
        """
        needed = self._started + 1
        self._arrived += 1
        while self._succeeded < needed:
            if self._writing:
                await self._waiting.park()
            elif self._arrived < self._expected and trio.current_time() < self._pause_until:
                with trio.move_on_at(self._pause_until):
                    await self._waiting.park()
            else:
                await self._write_for_group()

    async def _write_for_group(self) -> None:
        group, self._arrived = self._arrived, 0
        self._writing, began = True, trio.current_time()
        self._started += 1
        try:
            await self._write()
            self._succeeded = self._started
        finally:
            now = trio.current_time()
            self._writing, self._expected = False, group + self._arrived
            self._pause_until = now + min(now - began, PAUSE_SECONDS_MAX)
            self._waiting.unpark_all()
