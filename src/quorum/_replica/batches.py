"""Batches concurrent `do` or `read` calls into one task, one request and one log entry.

A batch accepts calls until its task starts, on the next turn of the event loop. No call waits for a
batch to fill, and all calls in a batch share one deadline. Calls that exceed the congestion window
wait in a `Throttle`, and join a batch later.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextvars import Context
from copy import copy
from math import inf
from typing import Any, Generic, TypeVar

import trio
from outcome import Error
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from quorum._calls.retry import unavailable
from quorum._calls.throttle import SUSPENDED_SECONDS, Mark, Throttle
from quorum._machine.state_machine import Failed, WithoutResult, error_of
from quorum._objects.batch_format import (
    BATCH_BYTES_MAX,
    BATCH_CALLS_MAX,
    CALL_OVERHEAD_BYTES,
    OMITTED_CALL,
)
from quorum._objects.commands import CommandMethod
from quorum._objects.failures import as_original_type
from quorum._server.counters import CANCELLED, CallMeter
from quorum.errors import CommandFailed, Indeterminate, Unavailable
from quorum.pending._futures import Result
from quorumkit._bridge.portal import Reply
from quorumkit._tasks.wakeup import Wakeup

R = TypeVar("R")


class Postponed(Exception):
    """The rest of a call would block the event loop. Await `finish` for its result."""

    def __init__(self, finish: Callable[[], Awaitable[Any]]) -> None:
        self.finish = finish


class QueuedCall(Generic[R]):
    """One call of `do` or `read`. Any thread may create it; then only the trio thread uses it.

    A trio task awaits `result`. For an asyncio task or a thread, the bridge calls `start` instead.
    """

    batch: CallBatch | None = None
    is_done: bool = False
    """True if the call has an outcome, or was cancelled."""
    _outcome: Any
    _task: Task | None = None
    _reply: Reply[R] | None = None
    _latency_seconds = 0.0

    def __init__(
        self,
        batches: Batches,
        finish: Callable[[Any], R],
        request: Any = OMITTED_CALL,
        command: CommandMethod | None = None,
    ) -> None:
        """`finish` decodes the answer into the caller's result, or raises `Postponed`.

        `request` is the encoded call. If the call cannot be encoded yet, it is the `Write`
        for `encode_call`, and the call gets a batch of its own. So does a `Query` for a thread.
        """
        self._batches = batches
        self._finish = finish
        self.command: CommandMethod | None = command
        self.request: Any = request
        self.writes: bool = batches.writes

    async def result(self) -> R:
        """Make the call, and return its result.

        A lone caller sends its batch without a new task.
        """
        batches = self._batches
        try:
            if batches.is_idle:
                await self._perform_unbatched()
                answer = self._outcome.unwrap()
            else:
                self._task = current_task()
                batches.add(self)
                answer = await wait_task_rescheduled(self._abort)
            try:
                result = self._finish(answer)
            except Postponed as postponed:
                result = await postponed.finish()
        except BaseException as error:
            batches.meter.record(self._latency_seconds, error)
            raise
        batches.meter.record(self._latency_seconds)
        return result

    def start(self, reply: Reply[R]) -> None:
        """Make the call. Unless it is cancelled, `reply` gets its result or its error."""
        if not self.is_done:
            self._reply = reply
            self._batches.add(self)

    def cancel(self) -> None:
        """Leave the call out of further attempts. If no call is left, cancel the batch's task."""
        batch = self.batch
        self.batch = None
        self.is_done = True
        if batch is not None:
            self._latency_seconds = batch.waited
            batch.has_cancelled_call = True
            batch.cancel_if_abandoned()
        elif (made_at := self._batches.throttle.waiting.get(self)) is not None:
            self._latency_seconds = trio.current_time() - made_at
            self._batches.throttle.withdraw(self)
        else:
            return
        if self._reply is not None:
            self._batches.meter.record(self._latency_seconds, CANCELLED)

    def succeed(self, answer: bytes, seconds: float) -> None:
        """Give the caller its result, if it still waits."""
        if self._reply is None or self.is_done:
            self._complete(Result(answer), seconds)
            return
        try:
            result = Context().run(self._finish, answer)
        except Postponed as postponed:
            self.batch = None
            Context().run(self._batches.nursery.start_soon, self._resume, postponed, seconds)
            return
        except BaseException as error:  # noqa: BLE001 - raised where the caller waits
            self.fail(error, seconds)
            return
        self.is_done = True
        self.batch = None
        self._batches.meter.record(seconds)
        self._reply(Result(result))

    async def _resume(self, postponed: Postponed, seconds: float) -> None:
        try:
            result = await postponed.finish()
        except trio.Cancelled:
            self.fail(self._batches.closed(False), seconds)
            raise
        except BaseException as error:  # noqa: BLE001 - raised where the caller waits
            self.fail(error, seconds)
        else:
            self._batches.meter.record(seconds)
            self._complete(Result(result), seconds)

    def fail(self, error: BaseException, seconds: float) -> None:
        """Give the caller an error, if it still waits."""
        if self._reply is not None and not self.is_done:
            self._batches.meter.record(seconds, error)
        self._complete(Error(error), seconds)

    def _complete(self, outcome: Any, seconds: float) -> None:
        if self.is_done:
            return
        self.is_done = True
        self._latency_seconds = seconds
        self.batch = None  # break the cycle, which would keep the batch until a garbage collection
        if self._task is not None:
            reschedule(self._task, outcome)
        elif self._reply is not None:
            self._reply(outcome)
        else:
            self._outcome = outcome

    async def _perform_unbatched(self) -> None:
        if self.command is not None:
            await trio.lowlevel.checkpoint_if_cancelled()
        batch = CallBatch(self._batches, self)
        try:
            await self._batches.perform(batch)
        except BaseException:
            self._latency_seconds = batch.waited
            raise

    def _abort(self, _: object) -> Abort:
        self.cancel()
        return Abort.SUCCEEDED


class CallBatch:
    """The calls that are sent together."""

    scope: trio.CancelScope | None = None
    """Cancels the task that sends this batch; None until that task has begun."""
    has_cancelled_call = False

    def __init__(self, batches: Batches, first: QueuedCall[Any]) -> None:
        self._batches = batches
        self.calls: list[QueuedCall[Any]] = []
        self.started_at: float = trio.current_time()
        """The time from which the timeout of its calls counts."""
        self.mark: Mark = batches.throttle.begin_batch(self.started_at)
        self.append(first)

    def append(self, call: QueuedCall[Any]) -> None:
        """Add a call, which counts as in flight from now on."""
        call.batch = self
        self.calls.append(call)
        self._batches.throttle.in_flight += 1

    @property
    def waited(self) -> float:
        """The seconds of the timeout that have passed."""
        return trio.current_time() - self.started_at

    def requests(self) -> list[bytes]:
        """Return the calls for the next attempt, with `OMITTED_CALL` for each finished one."""
        return [OMITTED_CALL if call.is_done else call.request for call in self.calls]

    def settle(self, answers: Iterable[Any]) -> None:
        """Complete each call with its answer, skipping the None that answers an `OMITTED_CALL`."""
        seconds = self.waited
        for call, answer in zip(self.calls, answers, strict=True):
            if type(answer) is bytes:
                call.succeed(answer, seconds)
            elif answer is not None:
                call.fail(_to_exception(answer), seconds)

    def cancel_if_abandoned(self) -> None:
        """Cancel the batch's task if a call was cancelled, and no other call still waits."""
        if self.scope and self.has_cancelled_call and all(c.is_done for c in reversed(self.calls)):
            self.scope.cancel()

    def fail(self, error: Exception) -> None:
        """Fail the remaining calls. Each gets a copy of the error, to keep tracebacks apart."""
        for call in self.calls:
            if not call.is_done:
                own_error = copy(error) if len(self.calls) > 1 else error
                own_error.__cause__ = error.__cause__
                call.fail(_to_exception(own_error), self.waited)


def _to_exception(answer: Exception | Failed | WithoutResult) -> Exception:
    error = answer if isinstance(answer, Exception) else error_of(answer)
    return as_original_type(error) if isinstance(error, CommandFailed) else error


class Batches:
    """Collects the calls of one kind, and performs their batches.

    Args:
        nursery: runs the tasks. Its end fails the remaining calls with the error of `closed`.
        perform: sends a batch until it has settled all its calls, or raises an error for them.
        closed: returns an error; its argument is True if the call may have taken effect.
        throttle: limits the calls in flight.
        meter: counts the calls when they end.
        writes: False if the calls change nothing.
        bytes_max: the size limit of a command, which may be below `BATCH_BYTES_MAX`.

    """

    def __init__(
        self,
        nursery: trio.Nursery,
        perform: Callable[[CallBatch], Awaitable[None]],
        closed: Callable[[bool], Exception],
        *,
        throttle: Throttle[QueuedCall[Any]],
        meter: CallMeter,
        writes: bool,
        bytes_max: float = inf,
    ) -> None:
        self.nursery: trio.Nursery = nursery
        self._perform = perform
        self.closed: Callable[[bool], Exception] = closed
        self.meter = meter
        self.throttle = throttle
        self.writes: bool = writes
        self._bytes_max = bytes_max
        self._open_batch: CallBatch | None = None
        """The batch that takes further calls."""
        self._bytes_left = 0.0
        self._calls_max = 0
        self._batch_ended: Wakeup | None = None
        """Wakes the task that serves the waiting calls, if there is one."""
        self._was_single_call = True

    @property
    def is_idle(self) -> bool:
        """True if calls come one at a time: none is in flight, and the last one ran alone."""
        return self._was_single_call and not self.throttle.in_flight and not self.throttle.waiting

    def add(self, call: QueuedCall[Any]) -> None:
        """Send a call with the next batch, or let it wait for room in the window."""
        if self.throttle.admits(1):
            self._add_to_batch(call)
            return
        if self._batch_ended is None:
            self._start(self._serve_waiting_calls, batch_ended := Wakeup())
            self._batch_ended = batch_ended
        self.throttle.add(call, trio.current_time())

    def _add_to_batch(self, call: QueuedCall[Any]) -> CallBatch:
        """Add a call to the open batch if it fits, or else to a new one."""
        batch = self._open_batch
        needs_own_batch = type(call.request) is not bytes
        size = inf if needs_own_batch else len(call.request) + CALL_OVERHEAD_BYTES
        if batch is not None and size <= self._bytes_left and len(batch.calls) < self._calls_max:
            batch.append(call)
            self._bytes_left -= size
            return batch
        self._start(self._run, batch := CallBatch(self, call))
        bytes_left = min(BATCH_BYTES_MAX, self._bytes_max) - size
        if bytes_left > 0:
            self._open_batch = batch
            self._bytes_left = bytes_left
            self._calls_max = min(BATCH_CALLS_MAX, self.throttle.batch_calls_max)
        return batch

    def _refuse_or_send(self, now: float) -> None:
        for call, made_at in self.throttle.take_overdue(now).items():
            waited = now - made_at
            refusal = self.throttle.refusal(now)
            outage = Unavailable("earlier calls have no answer yet: check that most servers are up")
            call.fail(refusal or unavailable(waited, outage, in_doubt=False), waited)
        while calls := self.throttle.take_batch():
            for call, made_at in calls.items():
                batch = self._add_to_batch(call)
                batch.started_at = min(batch.started_at, made_at)
            self._open_batch = None  # later calls have a later deadline

    async def _serve_waiting_calls(self, batch_ended: Wakeup) -> None:
        throttle = self.throttle
        due = inf
        try:
            while throttle.waiting and not self.nursery.cancel_scope.cancel_called:
                if (now := trio.current_time()) - due >= SUSPENDED_SECONDS:
                    throttle.extend_deadlines(now - due, now)
                self._refuse_or_send(now)
                if throttle.waiting:
                    with trio.move_on_at(due := min(throttle.deadline, now + SUSPENDED_SECONDS)):
                        await batch_ended.wait()
        finally:
            self._batch_ended = None
            while throttle.waiting:
                throttle.waiting.popitem()[0].fail(self.closed(False), 0.0)

    async def perform(self, batch: CallBatch) -> None:
        """Send a batch in this task, and end all its calls."""
        self._was_single_call = len(batch.calls) == 1
        throttle = self.throttle
        is_answered = False
        try:
            if batch.calls:
                await self._perform(batch)
                is_answered = True
        except Exception as error:  # noqa: BLE001 - raised where the callers wait
            is_answered = not isinstance(error, Unavailable | Indeterminate)
            batch.fail(error)
        finally:
            if is_answered:
                throttle.answered(len(batch.calls), batch.mark, trio.current_time())
            else:
                throttle.abandoned(len(batch.calls))
            if self._batch_ended is not None:
                self._batch_ended.wake()

    def _start(self, task: Callable[[R], Awaitable[None]], argument: R) -> None:
        if self.nursery.cancel_scope.cancel_called:
            raise self.closed(False)
        self.nursery.start_soon(task, argument)

    async def _run(self, batch: CallBatch) -> None:
        if batch is self._open_batch:
            self._open_batch = None
        remaining = [call for call in batch.calls if not call.is_done]
        self.throttle.in_flight -= len(batch.calls) - len(remaining)
        batch.calls = remaining
        try:
            with trio.CancelScope() as batch.scope:
                await self.perform(batch)
        except BaseException:
            batch.fail(self.closed(self.writes))
            raise
