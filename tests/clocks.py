"""Clocks for trio that keep the results of tests independent of the load on the machine.

`conftest.py` installs them for all tests. Child processes use the system's clock.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from time import perf_counter
from typing import Any

import trio
from trio.testing import MockClock

GAP_SECONDS_MAX = 0.02
"""The most time that passes between two readings of the clock, apart from the loop's sleep."""

SLEEP_SECONDS_MAX = 0.1
"""The longest sleep of the loop. The cushion of `wait_all_tasks_blocked` must be shorter."""

THREAD_SECONDS_MAX = 5.0
"""The real time for which a virtual clock waits for a worker thread."""


class PauseFreeClock(trio.abc.Clock):
    """Real time, minus the periods in which the event loop could not run.

    A busy machine may pause a test for longer than an election timeout. On the system's clock all
    timers would then fire at once, before any server could send a heartbeat. On this clock they
    fire in their usual order. A test that looks for a blocked loop must use `time.perf_counter`.
    """

    def __init__(self, real_time: Callable[[], float] = perf_counter) -> None:
        self._real_time = real_time
        self._last_reading = real_time()
        self._now = 100_000.0  # not 0, so that a duration cannot pass for a deadline
        self._sleep = 0.0

    def start_clock(self) -> None:
        """Do nothing, because the clock already runs."""

    def current_time(self) -> float:
        """Return the time in seconds."""
        reading = self._real_time()
        self._now += min(reading - self._last_reading, self._sleep + GAP_SECONDS_MAX)
        self._last_reading, self._sleep = reading, 0.0
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return the seconds that the loop may sleep, and let that much time pass."""
        self._sleep = min(max(deadline - self.current_time(), 0.0), SLEEP_SECONDS_MAX)
        return inf if deadline == inf else self._sleep


def without_pauses(run: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `trio.run`, so that its default clock is a `PauseFreeClock`."""

    def wrapper(*args: Any, clock: trio.abc.Clock | None = None, **options: Any) -> Any:
        return run(*args, clock=clock or PauseFreeClock(), **options)

    return wrapper


def holding(clock: MockClock, run_sync: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
    """Wrap `trio.to_thread.run_sync`, so that the clock does not jump while a thread works."""
    threads = 0

    async def wrapper(*args: Any, **options: Any) -> Any:
        nonlocal threads
        threads += 1
        clock.autojump_threshold = THREAD_SECONDS_MAX
        try:
            return await run_sync(*args, **options)
        finally:
            threads -= 1
            if not threads:
                clock.autojump_threshold = 0

    return wrapper
