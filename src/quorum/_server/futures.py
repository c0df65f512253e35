"""Makes the futures of `quorum.pending._futures` awaitable from trio tasks."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

import outcome
import trio
from trio.lowlevel import Abort, current_task, reschedule, wait_task_rescheduled

from quorum._config import Config
from quorum.pending._futures import Future, MakeError, SharedFuture
from quorum.pending._requests import Pending


def _abort(_: object) -> Abort:
    return Abort.SUCCEEDED


class Waiter(Future):
    """The result that one caller waits for: in a task, or in a callback."""

    _task: trio.lowlevel.Task | None = None
    """The task that called `wait`.

    Its `custom_sleep_data` is this object while it sleeps here. Trio clears that attribute when the
    task wakes up, which shows whether a cancellation has already woken it.
    """

    def wait(self) -> Awaitable[Any]:
        """Sleep until `settle` or `fail`; return or raise what they were given."""
        if self._early_outcome is not None:
            return _after_checkpoint(self._early_outcome)
        self._task = task = current_task()
        task.custom_sleep_data = self
        # `wait` is not a coroutine itself, because that would make each request 5 % slower.
        return wait_task_rescheduled(_abort)  # noqa: ASYNC105 - the caller awaits it

    def _complete(self, result: Any) -> None:
        # This repeats the logic of the base class, to save one function call for each result.
        task = self._task
        if task is not None:
            # Skip a task that a cancellation has already woken.
            if task.custom_sleep_data is self:
                reschedule(task, result)
        elif self._callback is not None:
            self._callback(result)
        else:
            self._early_outcome = result


class SharedWaiter(SharedFuture):
    """One result for several tasks. That is cheaper than a `Waiter` for each task."""

    _early_outcome: Any = None
    """The outcome, kept for a caller whose request ended before it called `wait`."""

    def __init__(self) -> None:
        self._tasks: list[trio.lowlevel.Task] = []

    def wait(self) -> Awaitable[Any]:
        """Sleep until `settle` or `fail`; return or raise what they were given."""
        if self._early_outcome is not None:
            return _after_checkpoint(self._early_outcome)
        task = current_task()
        task.custom_sleep_data = self
        self._tasks.append(task)
        return wait_task_rescheduled(_abort)  # noqa: ASYNC105 - the caller awaits it

    def settle(self, result: object) -> None:
        """Deliver this result to all callers."""
        SharedFuture.settle(self, result)
        self._early_outcome = shared = self._result
        for task in self._tasks:
            # Skip a task that a cancellation has already woken.
            if task.custom_sleep_data is self:
                reschedule(task, shared)

    def fail(self, error: MakeError) -> None:
        """Fail all callers with this error."""
        SharedFuture.fail(self, error)
        self._early_outcome = outcome.Error(error())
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
