"""Measures how long an event loop works, as opposed to waiting for a timer, a disk or the network.

Callers size their congestion windows by this time (`quorum._calls.throttle`). It is wall-clock time
and not CPU time, because calls also queue behind a command that blocks, or behind other processes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import perf_counter
from typing import TypeVar

import trio

from quorumkit._tasks.virtual_time import is_simulated

T = TypeVar("T")


class BusyClock(trio.abc.Instrument):
    """Stands still while the event loop sleeps, unless a task is in `wait_for`."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._asleep_since: float | None = None
        self._awaited_count = 0
        self._idle_seconds = 0.0

    def read(self) -> float:
        """Return the seconds of work, since an arbitrary moment."""
        return self._now() - self._idle_seconds

    async def wait_for(self, work: Awaitable[T]) -> T:
        """Await the work of a thread or a child process, and count that time as busy."""
        self._awaited_count += 1
        try:
            return await work
        finally:
            self._awaited_count -= 1

    def before_io_wait(self, timeout: float) -> None:
        """Stop the clock, unless tasks are ready."""
        if timeout and not self._awaited_count:
            self._asleep_since = self._now()

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Restart the clock."""
        if self._asleep_since is not None:
            self._idle_seconds += self._now() - self._asleep_since
            self._asleep_since = None


class _VirtualBusyClock(BusyClock):
    """Virtual time does not pass during the wait for I/O, but between it and the next task."""

    after_io_wait = trio.abc.Instrument.after_io_wait  # trio skips a hook that is not overridden

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        if self._asleep_since is None and not self._awaited_count:
            self._asleep_since = self._now()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002
        super().after_io_wait(0)


_CLOCK = trio.lowlevel.RunVar[BusyClock | None]("busy clock", None)


def busy_clock() -> BusyClock:
    """Return the clock of this event loop, which all its servers share."""
    if (clock := _CLOCK.get()) is None:
        clock = _VirtualBusyClock(trio.current_time) if is_simulated() else BusyClock(perf_counter)
        _CLOCK.set(clock)
        trio.lowlevel.add_instrument(clock)
    return clock
