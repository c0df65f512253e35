"""Group commit: callers that register services at the same time share one write.

Only one write is in flight at a time. Without a pause between writes, two busy callers would never
share one: each would send its next request during the other's write. A write therefore waits
briefly for as many callers as were active during the previous write. A single caller never waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from copy import copy
from math import inf
from typing import Final, NamedTuple

import trio

from catalog.errors import Unavailable

PAUSE_SECONDS_MAX: Final = 0.01
"""The longest pause after a write. A pause also never lasts longer than that write did."""


class _Failure(NamedTuple):
    write_number: int
    error: Unavailable


class GroupCommit:
    """Calls `write` for groups of callers, one group at a time."""

    def __init__(self, write: Callable[[], Awaitable[None]]) -> None:
        self._write = write
        self._waiters = trio.lowlevel.ParkingLot()

        self._is_writing = False
        self._last_started = 0
        """The number of the last write that started. Writes are numbered from 1."""
        self._last_succeeded = 0
        """The number of the last write that succeeded."""
        self._last_failure: _Failure | None = None
        """The last write that found the servers unavailable."""

        self._arrived_callers = 0
        """The number of callers since the last write started."""
        self._expected_callers = 0
        """The number of callers that the next write waits for."""
        self._pause_until = -inf
        """The time at which the next write stops waiting for them."""

    async def commit(self) -> None:
        """Wait until a write that started after this call has succeeded.

        If the servers are unavailable, the whole group gets that error, because each attempt takes
        seconds. Any other error goes to the caller that performed the write; the others try again.
        """
        next_write = self._last_started + 1
        self._arrived_callers += 1
        while self._last_succeeded < next_write:
            self._raise_if_failed_since(next_write)
            if self._is_writing:
                await self._waiters.park()
            elif self._expects_more_callers():
                with trio.move_on_at(self._pause_until):
                    await self._waiters.park()
            else:
                await self._write_for_group()

    def _raise_if_failed_since(self, write_number: int) -> None:
        """Raise `Unavailable` if this write, or a later one, found the servers unavailable."""
        failure = self._last_failure
        if failure is not None and failure.write_number >= write_number:
            raise copy(failure.error)  # each caller needs its own traceback

    def _expects_more_callers(self) -> bool:
        is_group_complete = self._arrived_callers >= self._expected_callers
        return not is_group_complete and trio.current_time() < self._pause_until

    async def _write_for_group(self) -> None:
        """Perform one write for the callers that have arrived, record its outcome and wake them."""
        group_size = self._arrived_callers
        self._arrived_callers = 0
        self._is_writing = True
        started_at = trio.current_time()
        self._last_started += 1
        try:
            await self._write()
            self._last_succeeded = self._last_started
        except Unavailable as error:
            self._last_failure = _Failure(self._last_started, error)
            raise
        finally:
            now = trio.current_time()
            self._is_writing = False
            self._expected_callers = group_size + self._arrived_callers
            write_seconds = now - started_at
            self._pause_until = now + min(write_seconds, PAUSE_SECONDS_MAX)
            self._waiters.unpark_all()
