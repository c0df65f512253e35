"""The futures of `quorum.pending.futures`, for trio's tasks to wait for."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

import outcome
import trio
from trio.lowlevel import current_task, reschedule

from quorum.config import Config
from quorum.pending.futures import Future, MakeError, SharedFuture
from quorum.pending.requests import Pending
from quorum.trio.suspend import suspend


class Waiter(Future):
    """The result that one caller waits for: in a task, or in a callback."""

    _task: trio.lowlevel.Task | None = None
    """The task that called `wait`. Trio clears its `custom_sleep_data` when the sleep ends."""

    def wait(self) -> Awaitable[Any]:
        """Sleep until `settle` or `fail`; return or raise what they were given."""
        if self._early is not None:
            return _after_checkpoint(self._early)
        self._task = task = current_task()
        task.custom_sleep_data = self
        # Awaited by the caller: a coroutine of our own here would cost each of them 5 % more.
        return suspend()

    def _complete(self, result: Any) -> None:
        # It does not call the base class, because that would cost each callback a call more.
        task = self._task
        if task is not None:
            if task.custom_sleep_data is self:  # else it was cancelled
                reschedule(task, result)
        elif self._callback is not None:
            self._callback(result)
        else:
            self._early = result


class SharedWaiter(SharedFuture):
    """The result that several tasks wait for. A task costs less here than a `Waiter` of its own."""

    _early: Any = None
    """The outcome, for a lone caller whose request ended before it began to wait."""

    def __init__(self) -> None:
        self._tasks: list[trio.lowlevel.Task] = []

    def wait(self) -> Awaitable[Any]:
        """Sleep until `settle` or `fail`; return or raise what they were given."""
        if self._early is not None:
            return _after_checkpoint(self._early)
        task = current_task()
        task.custom_sleep_data = self
        self._tasks.append(task)
        return suspend()

    def settle(self, result: object) -> None:
        """Give this result to all callers."""
        SharedFuture.settle(self, result)
        self._early = shared = self._result
        for task in self._tasks:
            if task.custom_sleep_data is self:  # else it was cancelled
                reschedule(task, shared)

    def fail(self, error: MakeError) -> None:
        """Give this error to all callers."""
        SharedFuture.fail(self, error)
        self._early = outcome.Error(error())
        for task in self._tasks:
            if task.custom_sleep_data is self:
                reschedule(task, outcome.Error(error()))


class PendingTasks(Pending[Waiter, SharedWaiter]):
    """The pending requests of a server whose callers are trio's tasks."""

    def __init__(self, config: Config) -> None:
        super().__init__(config, trio.current_time, futures=(Waiter, SharedWaiter))


async def _after_checkpoint(result: outcome.Maybe[Any]) -> Any:
    await trio.lowlevel.checkpoint()
    return result.unwrap()
