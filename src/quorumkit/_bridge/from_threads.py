"""Blocking calls into the trio thread from other threads."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
    suppress,
)
from functools import partial, update_wrapper
from math import inf
from threading import get_ident, local, main_thread
from time import monotonic
from typing import Any, Concatenate, ParamSpec, TypeVar

import trio
from outcome import Outcome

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
from quorumkit._bridge.opening import Opening
from quorumkit._bridge.portal import Cancellable, Portal, Reply, Start, open_portal, with_portal
from quorumkit._bridge.user_functions import Adapt, adapted, call_adapted, in_thread
from quorumkit._bridge.wake_chain import Sleeper, WakeChain
from quorumkit._errors import IN_DOUBT, NOT_WRITTEN, with_outcome
from quorumkit._system import acquire, require_real_threads

A = TypeVar("A")
F = TypeVar("F")
P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")

SLEEPER_POOL_MAX = 1024
"""How many `Sleeper` objects are kept for reuse. New ones would keep the garbage collector busy."""


class _Deadline(local):
    """The deadline of this thread's calls.

    This is thread-local instead of a context variable, because on a free-threaded Python a new
    thread inherits context variables. A thread that was started inside `fail_after` would then keep
    the deadline for ever.
    """

    at = inf


_deadline = _Deadline()


@contextmanager
def fail_after(seconds: float) -> Iterator[None]:
    """Make this thread's calls in the block raise `TimeoutError` once `seconds` have elapsed.

    A call that times out is cancelled in the trio thread. The timeout never interrupts a context
    manager's exit.
    """
    outer = _deadline.at
    _deadline.at = min(outer, monotonic() + seconds)
    try:
        yield
    finally:
        _deadline.at = outer


def seconds_left() -> float:
    """Return the time that `fail_after` leaves for the calls of this thread; it may be `inf`."""
    return _deadline.at - monotonic()


def timed_out(*, writes: bool) -> TimeoutError:
    """Return the error for a call that timed out under `fail_after`."""
    outcome = IN_DOUBT if writes else NOT_WRITTEN
    return TimeoutError(with_outcome("there was no answer in time", outcome))


@contextmanager
def within(seconds: float, manager: AbstractContextManager[T]) -> Iterator[T]:
    """Enter a context manager, raising `TimeoutError` if that takes more than `seconds`.

    The timeout does not apply to the body of the block.
    """
    with ExitStack() as stack:
        with fail_after(seconds):
            value = stack.enter_context(manager)
        yield value


class ThreadCallers(Callers[Sleeper]):
    """Threads that wait for results."""

    def __init__(
        self, portal: Portal, make_error: MakeError, managers: Sequence[object] = ()
    ) -> None:
        super().__init__(portal, make_error, managers)
        self._wake_chain = WakeChain(portal)
        self._sleeper_pool: deque[Sleeper] = deque(maxlen=SLEEPER_POOL_MAX)

    def check_thread(self) -> None:
        """Raise `RuntimeError` if the current thread must not block."""
        if get_ident() == self.portal.thread:
            raise RuntimeError("this thread runs trio, and cannot wait for itself")
        require_real_threads()  # monkey patching after the start can freeze the trio thread

    def wait(self, start: Start[T], scope: Cancellable | None = None, *, writes: bool = True) -> T:
        """Start a call, and return or raise its result. If the caller gives up, cancel `scope`."""
        self.check_thread()
        try:
            sleeper = self._sleeper_pool.pop()
        except IndexError:
            sleeper = Sleeper(self._reply)
        sleeper.is_awake = get_ident() == main_thread().ident
        deadline = _deadline.at
        result: Outcome[T] | None = None
        try:
            self._post(start, sleeper.reply)
            self._wake_chain.before_sleep()
            was_woken = acquire(sleeper.asleep, deadline - monotonic())
            result = sleeper.result
        finally:  # even after KeyboardInterrupt
            self._wake_chain.after_sleep(sleeper)
            if result is None and scope is not None:
                self.portal.cancel(scope)
        if result is None:
            raise timed_out(writes=writes)
        # Reuse the sleeper only if it was woken. Otherwise the chain still has it, and will release
        # its lock later.
        if was_woken:
            sleeper.result = None
            self._sleeper_pool.append(sleeper)
        return self._unwrap(result)

    def run(self, function: Callable[[], Awaitable[T]], *, writes: bool = True) -> T:
        """Run an async function as a trio task, and return its result."""
        scope = trio.CancelScope()
        return self.wait(self._as_task(function, scope, writes=writes), scope, writes=writes)

    def submit(self, call: TasklessCall[T]) -> T:
        """Like `run`, for a call without a task."""

        def start(reply: Reply[T]) -> None:
            call.start(partial(self._end_call, reply, call.writes))

        return self.wait(start, call, writes=call.writes)

    @contextmanager
    def enter(self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Keep a trio context manager open for the duration of the `with` block."""
        task = ContextTask(manager, self.portal)
        try:
            value = self.run(task.enter)
            set_lease_in_use(value, is_used=True)
            try:
                yield value
            finally:
                set_lease_in_use(value, is_used=False)
        except BaseException as error:
            with suppress(Exception):
                self._exit(task)
            if task.exit_error is not None and isinstance(error, Exception):
                raise task.exit_error from error
            raise
        self._exit(task)

    def _exit(self, task: ContextTask[Any]) -> None:
        if self.portal.is_inherited:  # the parent process goes on using it
            return
        outer, _deadline.at = _deadline.at, inf
        try:
            self.run(task.exit)
        finally:
            _deadline.at = outer

    def _deliver(self) -> None:
        self._wake_chain.deliver(self._take_results())


class ThreadIterator(Iterator[T]):
    """Exposes a trio async iterator to threads. A timeout never loses an item."""

    def __init__(self, callers: ThreadCallers, iterator: AsyncIterator[T]) -> None:
        self._callers = callers
        self._next = NextItem(iterator)

    def __next__(self) -> T:
        while (item := self._next.take()) is None:
            self._callers.run(self._next.fetch, writes=False)
        try:
            return item.unwrap()
        except StopAsyncIteration:
            raise StopIteration from None


class ThreadWatch(ThreadIterator[T]):
    """An iterator over a watch's results, which resumes after an outage."""

    def __init__(self, callers: ThreadCallers, watch: Watch[T]) -> None:
        super().__init__(callers, watch)
        self._watch = watch

    @property
    def connected(self) -> bool:
        """False during an outage, when the last result may be stale."""
        return self._watch.connected


def is_blocking(value: object) -> bool:
    """Return True for a facade whose methods block, such as a replica of `quorum.blocking`."""
    return isinstance(value, Facade) and isinstance(value.callers, ThreadCallers)


def blocking(
    method: Callable[Concatenate[S, P], Awaitable[T]], *, writes: bool = True
) -> Callable[Concatenate[Facade[ThreadCallers, S], P], T]:
    """Wrap an async method as a blocking one. `writes=False` declares it read-only."""

    def call(self: Facade[ThreadCallers, S], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.callers.run(lambda: method(self.inner, *args, **kwargs), writes=writes)

    return update_wrapper(call, method)


def context(
    method: Callable[Concatenate[S, P], AbstractAsyncContextManager[T]],
    facade: Callable[[ThreadCallers, T], F],
) -> Callable[Concatenate[Facade[ThreadCallers, S], P], AbstractContextManager[F]]:
    """Wrap a method that returns an async context manager, for threads."""

    @contextmanager
    def enter(
        callers: ThreadCallers, manager: AbstractAsyncContextManager[T], owner: list[object]
    ) -> Iterator[F]:
        with callers.enter(manager) as inner:
            yield facade(callers.opened_by(owner), inner)

    def call(
        self: Facade[ThreadCallers, S], /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractContextManager[F]:
        owner: list[object] = []
        manager = enter(self.callers, method(self.inner, *args, **kwargs), owner)
        owner.append(manager)
        return manager

    return wrap_manager(call, method, AbstractContextManager, facade)


def open_facade(
    manager: AbstractAsyncContextManager[S],
    facade: Callable[[ThreadCallers, S], F],
    make_error: MakeError,
) -> Opening[F]:
    """Wrap a trio context manager for threads; the block gets a facade of its value."""
    return Opening(lambda owner: _open_facade(manager, facade, make_error, [owner]))


@contextmanager
def _open_facade(
    manager: AbstractAsyncContextManager[S],
    facade: Callable[[ThreadCallers, S], F],
    make_error: MakeError,
    owner: list[object],
) -> Iterator[F]:
    with (
        open_portal() as thread,
        ThreadCallers(thread, make_error).enter(with_portal(manager)) as (portal, inner),
    ):
        yield facade(ThreadCallers(portal, make_error, owner), inner)


def opener(
    open: Callable[P, AbstractAsyncContextManager[S]],
    facade: Callable[[ThreadCallers, S], F],
    make_error: MakeError,
) -> Callable[P, Opening[F]]:
    """Wrap a function that returns an async context manager, for threads."""

    def call(*args: P.args, **kwargs: P.kwargs) -> Opening[F]:
        return open_facade(open(*args, **kwargs), facade, make_error)

    return wrap_manager(call, open, Opening, facade)


def opener_with_functions(
    open: Callable[P, AbstractAsyncContextManager[S]],
    facade: Callable[[ThreadCallers, S], F],
    make_error: MakeError,
    convert: Callable[[Any, Adapt], Any] = adapted,
) -> Callable[P, Opening[F]]:
    """Like `opener`, but the functions among the arguments run in threads, so they may block.

    `convert` gets each argument, and finds the functions in it.
    """

    def call(*args: P.args, **kwargs: P.kwargs) -> Opening[F]:
        return open_facade(call_adapted(open, args, kwargs, convert, in_thread), facade, make_error)

    return wrap_manager(call, open, Opening, facade)
