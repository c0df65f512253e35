"""Base classes for callers in threads and in asyncio."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial, update_wrapper
from inspect import signature
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeAlias, TypeVar

import trio
from outcome import Error, Outcome, Value

from quorumkit._bridge.portal import Cancellable, Ended, Portal, Reply, Start, interrupted
from quorumkit._tasks.leased import Leased

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
W = TypeVar("W")

MakeError: TypeAlias = Callable[[Ended], Exception]
"""Makes the package's own error for a call that failed because its context manager ended."""


class Callers(ABC, Generic[W]):
    """The threads or asyncio tasks that wait for results from the trio thread.

    Results from one turn of the trio loop are delivered as a batch.
    """

    def __init__(
        self, portal: Portal, make_error: MakeError, managers: Sequence[object] = ()
    ) -> None:
        """`managers` are the context managers that the caller's objects come from.

        Python finalizes a context manager when nothing refers to it. This reference keeps the
        managers open for as long as the program uses one of their objects, even if the program did
        not keep the manager itself.
        """
        self.portal = portal
        self._make_error = make_error
        self._managers = managers
        self._results: deque[tuple[W, Outcome[Any]]] = deque()
        self._delivery_pending = False

    @property
    def opening(self) -> Any:
        """The outermost context manager that these callers come from, if they have one."""
        return self._managers[0] if self._managers else None

    def opened_by(self, manager: Sequence[object]) -> Self:
        """Return callers of the same thread that keep this context manager open, too."""
        return type(self)(self.portal, self._make_error, (*self._managers, manager))

    @abstractmethod
    def _deliver(self) -> None:
        """Hand the results over; called in the trio thread."""

    def _post(self, start: Start[T], reply: Reply[T]) -> None:
        try:
            self.portal.post(start, reply)
        except Ended as error:
            raise self._make_error(error) from None

    def _reply(self, waiting: W, result: Outcome[Any]) -> None:
        self._results.append((waiting, result))
        if not self._delivery_pending:
            self._delivery_pending = True
            self.portal.call_soon(self._deliver)

    def _end_call(self, reply: Reply[T], writes: bool, result: Outcome[Any]) -> None:  # noqa: FBT001 - for `partial`
        """Pass on the result of a `TasklessCall`.

        If it fails after the portal's end, raise `Ended`.
        """
        if type(result) is Error and self.portal.ended:
            self.portal.refuse(interrupted(writes=writes), reply)
        else:
            reply(result)

    def _take_results(self) -> Iterator[tuple[W, Outcome[Any]]]:
        self._delivery_pending = False
        for _ in range(len(self._results)):
            try:
                result = self._results.popleft()
            except IndexError:  # the loop has ended, and another thread empties the queue, too
                return
            yield result

    def _unwrap(self, result: Outcome[T]) -> T:
        try:
            return result.unwrap()
        except Ended as error:
            raise self._make_error(error) from None

    def _as_task(
        self, function: Callable[[], Awaitable[T]], scope: trio.CancelScope, *, writes: bool
    ) -> Start[T]:
        """Return a call that runs an async function as a trio task."""
        run = partial(_run, self.portal, function, scope, writes)
        return lambda reply: self.portal.nursery.start_soon(run, reply)


async def _run(
    portal: Portal,
    function: Callable[[], Awaitable[T]],
    scope: trio.CancelScope,
    writes: bool,  # noqa: FBT001 - `start_soon` passes no keywords
    reply: Reply[T],
) -> None:
    result: Outcome[T] = Error(interrupted(writes=writes))
    try:
        with scope:
            try:
                result = Value(await function())
            except BaseException as error:  # noqa: BLE001 - raised where the caller waits
                result = _error_outcome(error)
    except BaseException:
        portal.refuse(interrupted(writes=writes), reply)
        raise
    reply(result)


def _error_outcome(error: BaseException) -> Error:
    """Return an error, even `SystemExit`, as the outcome for the caller.

    A cancellation or a `KeyboardInterrupt` is meant for the trio task itself, so it is raised.
    """
    if BaseExceptionGroup("", [error]).subgroup((trio.Cancelled, GeneratorExit, KeyboardInterrupt)):
        raise error
    return Error(error)


class TasklessCall(Cancellable, Protocol[T_co]):
    """A call that runs without a trio task, because a task would cost more than the call itself.

    The caller creates it in its own thread, and the trio thread starts it. It may be cancelled
    before it has started.
    """

    writes: bool

    def start(self, reply: Reply[T_co]) -> None:
        """Raise an error, or call `reply` later unless the call is cancelled."""


def immediate(function: Callable[[], T]) -> Start[T]:
    """Return a call of a function that does not wait."""
    return lambda reply: reply(Value(function()))


class ContextTask(Generic[T]):
    """A trio task that enters a context manager, and exits it when a caller elsewhere is done."""

    def __init__(
        self,
        manager: AbstractAsyncContextManager[T],
        portal: Portal,
        on_end: Callable[[], object] = lambda: None,
    ) -> None:
        self._manager = manager
        self._portal = portal
        self._on_end = on_end
        """Called when the block has to end, before the context manager cleans up."""
        self._exit_requested = trio.Event()
        self._exited = trio.Event()
        self._interrupted = False
        self.exit_error: Exception | None = None
        """The error with which the context manager exited.

        It takes precedence over the caller's.
        """

    async def enter(self) -> T:
        """Enter the context manager and return its value."""
        value: T = await self._portal.nursery.start(self._run)
        return value

    async def exit(self) -> None:
        """Exit the context manager and raise its error, if any, even if it exited earlier."""
        self._exit_requested.set()
        await self._exited.wait()
        if self.exit_error is not None:
            raise self.exit_error
        if self._interrupted:
            raise interrupted(writes=True)

    async def _run(self, *, task_status: trio.TaskStatus[T]) -> None:
        has_entered = False
        self._portal.open_blocks[self._exit_requested] = self._exited
        try:
            async with self._manager as value:
                has_entered = True
                task_status.started(value)
                try:
                    await self._exit_requested.wait()
                finally:
                    self._on_end()
        except Exception as error:
            if not has_entered:
                raise
            self.exit_error = error
        except BaseException:
            self._interrupted = True
            raise
        finally:
            del self._portal.open_blocks[self._exit_requested]
            self._exited.set()


def set_lease_in_use(value: object, *, is_used: bool) -> None:
    """Tell a lease, such as a lock, whether a block outside the trio thread relies on it."""
    if isinstance(value, Leased):
        value.is_used_elsewhere = is_used


class Watch(Protocol[T_co]):
    """The async iterator that `watch` returns in trio and asyncio. It resumes after an outage."""

    @property
    def connected(self) -> bool:
        """False during an outage, when the last result may be stale. Any thread may read it."""

    def __aiter__(self) -> AsyncIterator[T_co]: ...

    async def __anext__(self) -> T_co: ...


class NextItem(Generic[T]):
    """The next item or error of an iterator in the trio thread, kept until a caller takes it.

    So if a caller is cancelled while the item is crossing between the threads, its next call still
    gets that item.
    """

    def __init__(self, iterator: AsyncIterator[T]) -> None:
        self._iterator = iterator
        self._lock = trio.Lock()
        self._fetched: deque[Outcome[T]] = deque()

    async def fetch(self) -> None:
        """Wait until there is something to take."""
        async with self._lock:  # the `fetch` of a cancelled caller may still be running
            if not self._fetched:
                try:
                    self._fetched.append(Value(await anext(self._iterator)))
                except BaseException as error:  # noqa: BLE001 - raised where the caller takes it
                    self._fetched.append(_error_outcome(error))

    def take(self) -> Outcome[T] | None:
        """Return what was fetched, or `None`. Any thread may call this."""
        try:
            return self._fetched.popleft()
        except IndexError:
            return None


C = TypeVar("C", bound=Callers[Any])
S_co = TypeVar("S_co", covariant=True)


class Facade(Generic[C, S_co]):
    """Exposes an object in the trio thread to other threads or to asyncio."""

    def __init__(self, callers: C, inner: S_co) -> None:
        self.callers = callers
        self.inner = inner
        """The wrapped object, which only the trio thread may use."""


def as_async(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], Awaitable[T]]:
    """Wrap a synchronous method as an async one, so that it can be called through the bridge."""

    async def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return method(self, *args, **kwargs)

    return update_wrapper(call, method)


def wrap_manager(
    call: Callable[P, T], original: Callable[..., object], returns: type, facade: object
) -> Callable[P, T]:
    """Make `help` show the original's parameters and docstring, but the wrapper's return type."""
    shown = returns.__name__ + (f"[{facade.__name__}]" if isinstance(facade, type) else "")
    vars(call)["__signature__"] = signature(original).replace(return_annotation=shown)
    return update_wrapper(call, original)


def no_facade(_: object, value: T) -> T:
    """Return the value itself: for values that any thread may use."""
    return value
