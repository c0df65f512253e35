"""Processes in virtual time: each is a trio loop with its own clock.

`MockClock` would be enough for one process. Here there are several. Each can be paused while the
others continue, then finds the messages that arrived meanwhile, and has a clock that runs fast or
jumps. So each process is its own run of trio, and the world (`world`) gives it time: `resume` lets
a process run until all of its tasks wait, and returns when the first of them wants to be woken.

Two things make runs reproducible: a generator that the world seeds chooses the order of the tasks
that can run, and functions that would run in a thread are called directly.

trio has no public interface for this. Its internals are used only here and in
`quorumkit._simulation.scheduling`, and not more of them than pytest-trio and trio's guest mode use.
"""

from __future__ import annotations

import contextvars
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from math import inf
from typing import Any

import trio
from attrs import define
from outcome import Error
from trio._core import _instrumentation, _ki, _run

from quorumkit._simulation.scheduling import seeded, without_threads
from tests.simulation.stopwatches import without_stopwatches

__all__ = ["Clock", "Process", "deterministic"]

ROUNDS_MAX = 10_000
"""Rounds of a loop in which no time passes before the process is said to spin."""


@define
class Clock(trio.abc.Clock):
    """A process' monotonic clock: it begins anywhere, runs a little fast or slow, and may jump."""

    true: Callable[[], float]
    """The world's time, in seconds."""
    offset: float = 0.0
    rate: float = 1.0

    def start_clock(self) -> None:
        """See `trio.abc.Clock`."""

    def current_time(self) -> float:
        """See `trio.abc.Clock`."""
        return self.offset + self.rate * self.true()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """See `trio.abc.Clock`; in seconds of this clock."""
        return deadline - self.current_time()


class Process:
    """One process: a main task, mail from outside, and a clock."""

    def __init__(self, main: Callable[[Process], Awaitable[None]], clock: Clock) -> None:
        self.clock = clock
        self.failure: BaseException | None = None
        """The exception of the main task."""
        self._main = main
        self._inbox: deque[Callable[[], object]] = deque()
        self._wakeup: trio.Event | None = None
        self._scope = trio.CancelScope()
        self._nursery: trio.Nursery | None = None
        self._runner = _run.Runner(
            clock=clock,
            instruments=_instrumentation.Instruments(()),
            io_manager=getattr(_run, "TheIOManager")(),  # noqa: B009 - of this platform
            system_context=contextvars.copy_context(),
            ki_manager=_ki.KIManager(),
            strict_exception_groups=True,
        )
        self._runner.asyncgens.prev_hooks = sys.get_asyncgen_hooks()
        self._loop: Generator[float, Any, None] | None = _run.unrolled_run(
            self._runner, self._run, (), host_uses_signal_set_wakeup_fd=True
        )
        self._first = True

    @property
    def running(self) -> bool:
        """True until the process ends."""
        return self._loop is not None

    @property
    def nursery(self) -> trio.Nursery:
        """The nursery for tasks that messages start; they end with the process."""
        assert self._nursery is not None, "the process runs"
        return self._nursery

    def post(self, act: Callable[[], object]) -> None:
        """Have something done in this process when it next runs."""
        self._inbox.append(act)

    def resume(self) -> float:
        """Run until all tasks wait; return for how many seconds of its clock they may sleep."""
        if self._loop is None:
            return inf
        context = _run.GLOBAL_RUN_CONTEXT
        context.runner = self._runner
        try:
            if self._first:
                self._first = False
                next(self._loop)
            if self._inbox and self._wakeup is not None:
                self._wakeup.set()
            events: Any = []
            for _ in range(ROUNDS_MAX):
                seconds = self._loop.send(events)
                events = self._runner.io_manager.get_events(0)  # trio wakes itself by a socket
                if seconds > 0 and not events:
                    return seconds
            raise AssertionError("the process works on and on, and no time passes")
        except StopIteration:
            self._loop = None
            outcome = self._runner.main_task_outcome
            self.failure = outcome.error if isinstance(outcome, Error) else None
            return inf
        finally:
            context.__dict__.clear()

    def kill(self, prepare: Callable[[], object] = lambda: None) -> None:
        """Run `prepare` in the process and kill it; its later actions have no external effect."""
        self._inbox.clear()
        self.post(prepare)
        self.post(self._scope.cancel)
        while self.running:
            seconds = self.resume()
            self.clock.offset += 0.0 if seconds == inf else seconds  # whatever is shielded ends

    async def _run(self) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._read_inbox)
                await self._main(self)
                nursery.cancel_scope.cancel()

    async def _read_inbox(self) -> None:
        while True:
            self._wakeup = trio.Event()
            while self._inbox:
                self._inbox.popleft()()
            await self._wakeup.wait()


@contextmanager
def deterministic(seed: int) -> Iterator[None]:
    """Have loops do the same in each run with this seed, for as long as the block lasts."""
    with without_threads(), without_stopwatches(), seeded(seed):
        yield
