"""Group commit: callers that register services at the same time share one write.

Only one write is in flight at a time. Without a pause between writes, two busy callers would never
share one: each would send its next request during the other's write. A write therefore waits
briefly for as many callers as were active during the previous write. A single caller never waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from copy import copy
from math import inf
from typing import Final

import trio

from catalog.errors import Unavailable

PAUSE_SECONDS_MAX: Final = 0.01
"""The longest pause after a write. A pause also never lasts longer than that write did."""


class GroupCommit:
    """Calls `write` for groups of callers, one group at a time."""

    def __init__(self, write: Callable[[], Awaitable[None]]) -> None:
        self._write = write
        self._waiting = trio.lowlevel.ParkingLot()
        self._writing = False
        self._started = self._succeeded = 0
        """The numbers of the last write that started, and of the last one that succeeded."""
        self._outage: tuple[int, Unavailable] | None = None
        """The number and the error of the last write that found the servers unavailable."""
        self._expected = 0
        """The number of callers that the next write waits for."""
        self._pause_until = -inf
        self._arrived = 0
        """The number of callers since the last write started."""

    async def commit(self) -> None:
        """Return after a write that started after this call.

        If the servers are unavailable, the whole group gets that error, because each attempt takes
        seconds. Any other error goes to the caller that performed the write; the others try again.
        """
        needed = self._started + 1
        self._arrived += 1
        while self._succeeded < needed:
            if self._outage is not None and self._outage[0] >= needed:
                raise copy(self._outage[1])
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
        except Unavailable as error:
            self._outage = self._started, error
            raise
        finally:
            now = trio.current_time()
            self._writing, self._expected = False, group + self._arrived
            self._pause_until = now + min(now - began, PAUSE_SECONDS_MAX)
            self._waiting.unpark_all()
