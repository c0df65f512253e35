"""Calls into the trio thread from asyncio tasks."""

from __future__ import annotations

import asyncio
import warnings
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from copy import copy
from functools import partial, update_wrapper
from types import TracebackType
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, overload

import trio
from attrs import define
from outcome import Error, Outcome

from quorumkit._bridge.callers import (
    Callers,
    ContextTask,
    Facade,
    MakeError,
    NextItem,
    TasklessCall,
    Watch,
    set_lease_in_use,
    wrap_manager,
)
from quorumkit._bridge.opening import OPEN
from quorumkit._bridge.portal import Portal, Start, start_portal, with_portal
from quorumkit._bridge.user_functions import Adapt, UserLoop, adapted, call_adapted
from quorumkit._tasks.leased import Leased

A = TypeVar("A")
F = TypeVar("F")
P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")

BATCH_CALLERS_MIN: Final = 8
"""If this many callers resume at once, the trio thread is woken only after all have run.

With a server's short switch interval, it would interrupt them, and send their next calls in many
small batches.
"""

_OWNER: ContextVar[object] = ContextVar("owner", default=None)
"""The `AsyncOpening` that has started the current task, directly or through other tasks."""


class AsyncioCallers(Callers["asyncio.Future[Any]"]):
    """asyncio tasks that wait for results. Delivery is batched for the opening event loop."""

    def __init__(
        self, portal: Portal, make_error: MakeError, managers: Sequence[object] = ()
    ) -> None:
        super().__init__(portal, make_error, managers)
        self.loop: asyncio.AbstractEventLoop = asyncio.get_running_loop()
        self._submitted_calls: deque[tuple[TasklessCall[Any], asyncio.Future[Any]]] = deque()
        self._is_posted = False
        """True from the first of the `_submitted_calls` calls until the trio thread takes them."""
        self._is_batching = False
        """True while many callers resume; see `BATCH_CALLERS_MIN`."""

    async def wait(self, start: Start[T]) -> T:
        """Start a call, and return or raise its result."""
        return self._unwrap(await self._start(start))

    async def run(self, function: Callable[[], Awaitable[T]], *, writes: bool = True) -> T:
        """Run an async function as a trio task, which is cancelled when this task is."""
        scope = trio.CancelScope()
        try:
            return await self.wait(self._as_task(function, scope, writes=writes))
        except asyncio.CancelledError:
            self.portal.cancel(scope)
            raise

    async def submit(self, call: TasklessCall[T]) -> T:
        """Like `run`, for a `TasklessCall`. Calls made in the same loop turn are batched."""
        if asyncio.get_running_loop() is not self.loop:
            return await AsyncioCallers(self.portal, self._make_error).submit(call)
        future: asyncio.Future[Outcome[T]] = self.loop.create_future()
        self._submitted_calls.append((call, future))
        if not self._is_posted:
            # Set the flag before posting, because the trio thread may take the calls and clear it
            # at once.
            self._is_posted = True
            try:
                self._post(self._start_submitted, self._refuse_submitted)
            except Exception:  # posting fails in a forked process
                self._is_posted = False
                self._submitted_calls.clear()
                raise
            if not self._is_batching:
                self.portal.flush()
        try:
            return self._unwrap(await future)
        except asyncio.CancelledError:
            self.portal.cancel(call)
            raise

    def _take_submitted(self) -> Iterator[tuple[TasklessCall[Any], asyncio.Future[Any]]]:
        self._is_posted = False
        with suppress(IndexError):  # after the end of the portal, two threads may empty it at once
            while self._submitted_calls:
                yield self._submitted_calls.popleft()

    def _start_submitted(self, _reply: object) -> None:
        for call, future in self._take_submitted():
            if future.cancelled():
                continue  # `portal.cancel` may reach the call only after it has been sent
            try:
                call.start(_FutureReply(self, future, call.writes))
            except Exception as error:  # noqa: BLE001 - raised where the caller waits
                self._reply(future, Error(error))

    def settle(self, future: asyncio.Future[Any], result: Outcome[Any], *, writes: bool) -> None:
        """Pass on the result of a submitted call, from the trio thread."""
        if type(result) is Error:
            self._end_call(partial(self._reply, future), writes, result)
        else:
            self._reply(future, result)

    def _refuse_submitted(self, refusal: Any) -> None:
        for _, future in self._take_submitted():
            self._reply(future, Error(copy(refusal.error)))

    def enter(self, manager: AbstractAsyncContextManager[T]) -> AsyncioContext[T]:
        """Keep a trio context manager open for the duration of the `async with` block."""
        return AsyncioContext(self, manager)

    def _start(self, start: Start[T]) -> asyncio.Future[Outcome[T]]:
        loop = asyncio.get_running_loop()
        result: asyncio.Future[Outcome[T]] = loop.create_future()
        self._post(start, partial(self._reply if loop is self.loop else _reply_unbatched, result))
        self.portal.flush()
        return result

    async def run_to_end(self, function: Callable[[], Awaitable[T]]) -> T:
        """Run an async function as a trio task, and wait for it even if this task is cancelled.

        The cancellation is then raised in place of the function's result or error.
        """
        result = self._start(self._as_task(function, trio.CancelScope(), writes=True))
        try:
            await asyncio.wait([result])
        finally:
            await wait_shielded(result)
        return self._unwrap(result.result())

    def _deliver(self) -> None:
        _call_soon(self.loop, self._set_results)

    def _set_results(self) -> None:
        are_many = len(self._results) >= BATCH_CALLERS_MIN
        for future, result in self._take_results():
            if not future.done():
                future.set_result(result)
        if are_many:
            self._is_batching = True
            self.loop.call_soon(self._end_batching)  # this runs after the callers

    def _end_batching(self) -> None:
        self._is_batching = False
        self.portal.flush()


@define
class _FutureReply:
    """The `Reply` of a submitted call. Nested `partial`s would keep the garbage collector busy."""

    callers: AsyncioCallers
    future: asyncio.Future[Any]
    writes: bool

    def __call__(self, result: Outcome[Any]) -> None:
        self.callers.settle(self.future, result, writes=self.writes)


def _reply_unbatched(future: asyncio.Future[Any], result: Outcome[Any]) -> None:
    _call_soon(future.get_loop(), partial(_set_result, future, result))


def _set_result(future: asyncio.Future[Any], result: Outcome[Any]) -> None:
    if not future.done():
        future.set_result(result)


def _call_soon(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Call a function in an asyncio loop, from any thread."""
    with suppress(RuntimeError):  # the loop is closed, so no task waits
        loop.call_soon_threadsafe(function)


class AsyncioContext(AbstractAsyncContextManager[T]):
    """Enters a trio context manager from asyncio. If it exits early, the block is cancelled.

    If its value is a lease, such as a lock, the asyncio loop has a timer for it too. So the block
    ends on time even if the trio thread is busy.
    """

    def __init__(self, callers: AsyncioCallers, manager: AbstractAsyncContextManager[T]) -> None:
        self._callers = callers
        self._task = ContextTask(manager, callers.portal, self._cancel_soon)
        self._was_entered = self._exiting = self._cancelled = False
        self._value: T | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> T:
        if self._was_entered:
            raise RuntimeError(
                "this context manager has been entered before, so the block did not run: make a "
                "new one for each block, as in `async with hold(lock)`"
            )
        self._was_entered = True
        body = asyncio.current_task()
        assert body is not None, "coroutines run in tasks"
        self._body_task = body
        self._initial_cancel_count = body.cancelling()
        try:
            value = self._value = await self._callers.run(self._task.enter)
            set_lease_in_use(value, is_used=True)
            if isinstance(value, Leased):
                self._cancel_on_expiry(value)
                body.add_done_callback(_warn_of_ended_task)
            if self._cancelled:
                # This raises the pending cancellation, so the block does not begin.
                await asyncio.sleep(0)
        except BaseException as error:
            await self.__aexit__(type(error), error, error.__traceback__)
            raise
        return value

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        self._exiting = True
        self._body_task.remove_done_callback(_warn_of_ended_task)
        set_lease_in_use(self._value, is_used=False)
        if self._timer is not None:
            self._timer.cancel()
        if self._cancelled and self._body_task.uncancel() == self._initial_cancel_count:
            # Only this object has cancelled the block, so the cancellation ends here.
            error = None if isinstance(error, asyncio.CancelledError) else error
        try:
            await self._callers.run_to_end(self._task.exit)
        except Exception:
            if error is None:
                raise
        if self._task.exit_error is not None and isinstance(error, Exception):
            raise self._task.exit_error from error
        return error is None

    def _cancel_on_expiry(self, lease: Leased) -> None:
        if seconds := lease.seconds_left():
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(seconds, self._cancel_on_expiry, lease)
        else:
            self._cancel()

    def _cancel_soon(self) -> None:
        _call_soon(self._body_task.get_loop(), self._cancel)

    def _cancel(self) -> None:
        if not self._exiting and not self._cancelled:
            self._cancelled = self._body_task.cancel()


def _warn_of_ended_task(_task: object) -> None:
    """Report a lease that outlives its task. asyncio cannot tell which task does the work now."""
    warnings.warn(
        "the task that acquired a lock or a lease has ended, so the block will not be cancelled if "
        "the lease is lost: enter the block in the task that does the work, and not through "
        "`wait_for`, `gather` or a framework's dependency, or call `check()` before each step",
        RuntimeWarning,
        stacklevel=1,
    )


class AsyncOpening(AbstractAsyncContextManager[T]):
    """An async context manager that also has `open` and `close`, for code without a block."""

    def __init__(self, make: Callable[[AsyncOpening[T]], AbstractAsyncContextManager[T]]) -> None:
        self._manager = make(self)
        self._closing = asyncio.Event()
        self._owner_task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> T:
        value = await self._manager.__aenter__()
        OPEN[self] = True
        return value

    async def __aexit__(self, *error: Any) -> bool | None:  # noqa: PYI036 - passed on as it is
        return OPEN.pop(self, False) and await self._manager.__aexit__(*error)

    @overload
    async def open(self: AsyncOpening[None]) -> AsyncOpening[None]: ...
    @overload
    async def open(self) -> T: ...
    async def open(self) -> object:
        """Enter the context manager, and return its value, or this object if it has none.

        It stays open until `close`. The block runs in its own task, so a failure does not cancel
        any application task.
        """
        opened: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def hold() -> None:
            _OWNER.set(self)
            async with self as value:
                opened.set_result(value)
                await self._closing.wait()

        owner_task = self._owner_task = asyncio.create_task(hold())
        either: list[asyncio.Future[Any]] = [opened, owner_task]
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            owner_task.cancel()
            await wait_shielded(owner_task)
            raise
        if not opened.done():
            owner_task.result()
        return self if opened.result() is None else opened.result()

    async def close(self) -> None:
        """Stop what `open` started, and raise its error if it failed. Idempotent."""
        if self._owner_task is None:
            raise RuntimeError("`close` belongs to `open`: leave the `async with` block instead")
        # It was cancelled with its loop, as at the end of `asyncio.run`.
        if self._owner_task.cancelled():
            return
        is_first = not self._closing.is_set()
        self._closing.set()
        try:
            await asyncio.wait([self._owner_task])
        # Wait even after a cancellation, as `async with` does, so that files and ports are free
        # afterwards.
        finally:
            # Do not wait in a task that the opening has started: the opening waits for that task,
            # so this would deadlock.
            if _OWNER.get() is not self:
                await wait_shielded(self._owner_task)
        if is_first:
            self._owner_task.result()


async def wait_shielded(future: asyncio.Future[Any]) -> None:
    """Wait until a future is done, even if this task is cancelled."""
    while not future.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([future])


class AsyncioIterator(AsyncIterator[T]):
    """Exposes a trio async iterator to asyncio. Cancellation never loses an item."""

    def __init__(self, callers: AsyncioCallers, iterator: AsyncIterator[T]) -> None:
        self._callers = callers
        self._next = NextItem(iterator)

    async def __anext__(self) -> T:
        while (item := self._next.take()) is None:
            await self._callers.run(self._next.fetch, writes=False)
        return item.unwrap()


class AsyncioWatch(AsyncioIterator[T]):
    """An async iterator over a watch's results, which resumes after an outage."""

    def __init__(self, callers: AsyncioCallers, watch: Watch[T]) -> None:
        super().__init__(callers, watch)
        self._watch = watch

    @property
    def connected(self) -> bool:
        """False during an outage, when the last result may be stale."""
        return self._watch.connected


def awaited(
    method: Callable[Concatenate[S, P], Awaitable[T]], *, writes: bool = True
) -> Callable[Concatenate[Facade[AsyncioCallers, S], P], Coroutine[Any, Any, T]]:
    """Wrap a trio method for asyncio. `writes=False` declares it read-only."""

    async def call(self: Facade[AsyncioCallers, S], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.callers.run(lambda: method(self.inner, *args, **kwargs), writes=writes)

    return update_wrapper(call, method)


def context(
    method: Callable[Concatenate[S, P], AbstractAsyncContextManager[T]],
    facade: Callable[[AsyncioCallers, T], F],
) -> Callable[Concatenate[Facade[AsyncioCallers, S], P], AbstractAsyncContextManager[F]]:
    """Wrap a method that returns a trio context manager, for asyncio."""

    @asynccontextmanager
    async def enter(
        callers: AsyncioCallers, manager: AbstractAsyncContextManager[T], owner: list[object]
    ) -> AsyncIterator[F]:
        async with callers.enter(manager) as inner:
            yield facade(callers.opened_by(owner), inner)

    def call(
        self: Facade[AsyncioCallers, S], /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractAsyncContextManager[F]:
        owner: list[object] = []
        manager = enter(self.callers, method(self.inner, *args, **kwargs), owner)
        owner.append(manager)
        return manager

    return wrap_manager(call, method, AbstractAsyncContextManager, facade)


def open_facade(
    manager: AbstractAsyncContextManager[S],
    facade: Callable[[AsyncioCallers, S], F],
    make_error: MakeError,
) -> AsyncOpening[F]:
    """Wrap a trio context manager for asyncio; the block gets a facade of its value."""
    return AsyncOpening(lambda owner: _open_facade(manager, facade, make_error, [owner]))


@asynccontextmanager
async def _open_facade(
    manager: AbstractAsyncContextManager[S],
    facade: Callable[[AsyncioCallers, S], F],
    make_error: MakeError,
    owner: list[object],
) -> AsyncIterator[F]:
    with start_portal() as started:
        callers = AsyncioCallers(await asyncio.wrap_future(started), make_error)
        async with callers.enter(with_portal(manager)) as (portal, inner):
            yield facade(AsyncioCallers(portal, make_error, owner), inner)


def opener(
    open: Callable[P, AbstractAsyncContextManager[S]],
    facade: Callable[[AsyncioCallers, S], F],
    make_error: MakeError,
) -> Callable[P, AsyncOpening[F]]:
    """Wrap a function that returns a trio context manager, for asyncio."""

    def call(*args: P.args, **kwargs: P.kwargs) -> AsyncOpening[F]:
        return open_facade(open(*args, **kwargs), facade, make_error)

    return wrap_manager(call, open, AsyncOpening, facade)


def opener_with_functions(
    open: Callable[P, AbstractAsyncContextManager[S]],
    facade: Callable[[AsyncioCallers, S], F],
    make_error: MakeError,
    convert: Callable[[Any, Adapt], Any] = adapted,
) -> Callable[P, AsyncOpening[F]]:
    """Like `opener`, but the functions among the arguments run in the loop that enters the block.

    `convert` gets each argument, and finds the functions in it.
    """

    @asynccontextmanager
    async def enter(args: Any, kwargs: Any, owner: object) -> AsyncIterator[F]:
        manager = call_adapted(open, args, kwargs, convert, UserLoop().adapt)
        async with _open_facade(manager, facade, make_error, [owner]) as value:
            yield value

    def call(*args: P.args, **kwargs: P.kwargs) -> AsyncOpening[F]:
        return AsyncOpening(partial(enter, args, kwargs))

    return wrap_manager(call, open, AsyncOpening, facade)
