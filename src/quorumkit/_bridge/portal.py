"""The thread that runs trio, and the portal through which other threads call into it."""

from __future__ import annotations

import atexit
import os
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from threading import Event, Lock, Thread, get_ident
from typing import Any, Final, Protocol, TypeAlias, TypeVar

import trio
from outcome import Error, Outcome

from quorumkit._errors import InterruptedRequest
from quorumkit._exit_delays import is_exit_delayed
from quorumkit._system import PerProcess, explain_failed_start, require_real_threads

T = TypeVar("T")

Reply: TypeAlias = Callable[[Outcome[T]], None]
"""Takes the result or the error of a call, in the trio thread."""
Start: TypeAlias = Callable[[Reply[T]], object]
"""Starts a call in the trio thread without waiting. It raises, or calls the reply exactly once."""

EXIT_SECONDS: Final = 10.0
"""The time that an exiting interpreter waits for context managers that are still open.

It waits longer while a server saves its state, because that time grows with the state.
"""

PROBE_SECONDS: Final = 0.05
"""If a cached worker thread of trio has not begun a job after this time, it counts as lost."""

FORK_SECONDS_MAX: Final = 2.0
"""How long a fork waits for the trio thread to pause, and that thread waits for the fork."""

_INITIAL_PID: Final = os.getpid()


class Cancellable(Protocol):
    """A trio cancel scope, or a call without a task."""

    def cancel(self) -> None:
        """Cancel the call, because its caller has given up."""


class Ended(InterruptedRequest):
    """A call failed because its context manager has exited or belongs to another process.

    `in_doubt` is True if the call was a write that had already started, and so may have taken
    effect.
    """


def not_started() -> Ended:
    """Return the error of a call that came too late."""
    reason = "its context manager has ended, or the event loop that opened it: open another one"
    return Ended(reason, in_doubt=False)


def interrupted(*, writes: bool) -> Ended:
    """Return the error of a call that was running when its context manager exited."""
    return Ended("its context manager ended during the call", in_doubt=writes)


class Portal:
    """A running trio loop, as seen by other threads."""

    nursery: trio.Nursery
    """Runs the tasks that other threads start."""

    def __init__(self) -> None:
        self._ending = self._ended = False
        self._exit_error: Exception | None = None
        """The error that ended the loop, if any; known once `_ended` is set."""
        self._refused_calls: deque[tuple[Ended, Reply[Any]]] = deque()
        """Calls that fail as soon as `_exit_error` is known."""
        self._pid = os.getpid()
        self.thread: int = get_ident()
        """The identifier of the thread that runs trio."""
        self.open_blocks: dict[trio.Event, trio.Event] = {}
        """Context managers that other threads entered.

        Setting the first event makes one exit; the second event is set when it has exited.
        """
        self._token = trio.lowlevel.current_trio_token()
        self._calls: deque[tuple[Start[Any], Reply[Any]]] = deque()
        self._wakeup_pending = False

    @property
    def ended(self) -> bool:
        """True if the portal accepts no more calls, or this is a forked process."""
        return self._ending or self.is_inherited

    @property
    def is_inherited(self) -> bool:
        """True if this is a forked process, and the loop runs in its parent."""
        return self._pid != os.getpid()

    def post(self, start: Start[T], reply: Reply[T]) -> None:
        """Queue a call until `flush`. `reply` always receives its result or error."""
        if self.is_inherited:
            raise Ended(
                "this process was forked, and its context manager is in the parent process: open "
                "another one here",
                in_doubt=False,
            )
        self._calls.append((start, reply))

    def flush(self) -> None:
        """Have the trio thread start the queued calls."""
        if self._calls and not self._wakeup_pending:
            self._wakeup_pending = True
            self.call_soon(self._start_calls)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in the trio thread after everything that is ready to run there.

        If the trio thread has exited, the function runs in the current thread.
        """
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            self.end()
            self.close(None)
            function()

    def cancel(self, scope: Cancellable) -> None:
        """Cancel a scope in the trio thread, even if it has not been entered yet."""
        if not self.ended:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(scope.cancel)

    def end(self) -> None:
        """Cancel all calls and stop accepting new ones."""
        self.cancel(self.nursery.cancel_scope)
        self._ending = True

    def refuse(self, error: Ended, reply: Reply[Any]) -> None:
        """Fail a call, deferring until `close` supplies the reason for the shutdown."""
        self._refused_calls.append((error, reply))
        if self._ended:
            self.close(self._exit_error)

    def close(self, problem: Exception | None) -> None:
        """Fail the refused calls, citing `problem` as the cause if there is one."""
        self._ended = True
        self._exit_error = self._exit_error or problem
        while self._refused_calls:
            try:
                error, reply = self._refused_calls.popleft()
            except IndexError:  # another thread empties the queue, too
                return
            if self._exit_error is not None:
                text = f"{error.reason}. The cause: {self._exit_error!r}"
                error = Ended(text, in_doubt=error.in_doubt)
            reply(Error(error))

    async def exit_blocks(self) -> None:
        """Exit all context managers that other threads left open, then shut down."""
        blocks = dict(self.open_blocks)
        for exit_requested in blocks:
            exit_requested.set()
        for exited in blocks.values():
            await exited.wait()
        self.end()

    def _start_calls(self) -> None:
        self._wakeup_pending = False
        for _ in range(len(self._calls)):
            try:
                start, reply = self._calls.popleft()
            except IndexError:  # the loop has ended, and another thread empties the queue, too
                return
            if self._ending:
                self.refuse(not_started(), reply)
                continue
            try:
                start(reply)
            except BaseException as error:  # noqa: BLE001 - raised where the caller waits
                reply(Error(error))


@asynccontextmanager
async def with_portal(
    manager: AbstractAsyncContextManager[T],
) -> AsyncIterator[tuple[Portal, T]]:
    """Enter a context manager together with a portal for calls to its value.

    On exit, the portal shuts down first, so no call reaches the value while it is being closed.
    """
    portal = Portal()
    problem = None
    try:
        async with manager as value, trio.open_nursery() as portal.nursery:
            try:
                yield portal, value
            finally:
                portal.end()
    except Exception as error:
        problem = error
        raise
    finally:
        portal.close(problem)


class TrioThread:
    """The one thread of this process that runs trio while anything needs it."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._portal_future: Future[Portal] | None = None
        self._thread: Thread | None = None
        self._portal: Portal | None = None
        self._reference_count = 0
        self._fork_done_events: dict[int, Event] = {}
        """For each forking thread, the event that lets the trio thread resume."""
        atexit.register(self._exit_blocks)
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(
                before=self._pause_for_fork, after_in_parent=self._resume_after_fork
            )

    @contextmanager
    def open(self) -> Iterator[Future[Portal]]:
        """Keep the thread running until the `with` block exits; do not wait for its start."""
        require_real_threads()
        process = os.getpid()
        with self._lock:
            if self._portal_future is None or _has_ended(self._portal_future):
                self._portal_future = self._start()
                self._reference_count = 0
            started = self._portal_future
            self._reference_count += 1
        try:
            yield started
        finally:
            # A forked process must not take the lock, because another thread may have held it at
            # the fork.
            if process == os.getpid():
                self._release(started)

    def _release(self, started: Future[Portal]) -> None:
        with self._lock:
            if started is self._portal_future:
                self._reference_count -= 1
                if self._reference_count == 0:
                    self._portal_future = None
                    started.add_done_callback(_end_if_running)

    def _start(self) -> Future[Portal]:
        started: Future[Portal] = Future()
        started.set_running_or_notify_cancel()  # now a waiter that gives up cannot cancel it

        async def main() -> None:
            async with with_portal(nullcontext()) as (portal, _):
                self._portal = portal
                started.set_result(portal)
                await trio.sleep_forever()

        def run() -> None:
            try:
                if os.getpid() != _INITIAL_PID:
                    _discard_lost_threads()
                trio.run(main)
            except BaseException as error:
                if started.done():
                    raise
                started.set_exception(explain_failed_start(error))

        self._thread = Thread(target=run, name="trio", daemon=True)
        self._thread.start()
        return started

    def _pause_for_fork(self) -> None:
        """Hold the thread between two tasks, where it has no lock that a child would inherit.

        A task may hold an import lock, or a lock in OpenSSL or Python 3.11's `cached_property`.
        """
        portal = self._portal
        if portal is None or portal.ended or portal.thread == get_ident():
            return
        paused = Event()
        forked = Event()

        def pause() -> None:
            paused.set()
            if portal.thread == get_ident():  # otherwise the loop has just ended
                forked.wait(FORK_SECONDS_MAX)

        self._fork_done_events[get_ident()] = forked
        portal.call_soon(pause)
        paused.wait(FORK_SECONDS_MAX)

    def _resume_after_fork(self) -> None:
        if forked := self._fork_done_events.pop(get_ident(), None):
            forked.set()

    def _exit_blocks(self) -> None:
        """Exit the context managers that are still open when the interpreter exits."""
        portal = self._portal
        thread = self._thread
        if portal and thread and not portal.ended:
            portal.call_soon(lambda: portal.nursery.start_soon(portal.exit_blocks))
            thread.join(EXIT_SECONDS)
            while thread.is_alive() and is_exit_delayed():
                thread.join(EXIT_SECONDS)


def _end_if_running(started: Future[Portal]) -> None:
    if not _has_ended(started):
        started.result().end()


def _has_ended(started: Future[Portal]) -> bool:
    """Return whether the thread has failed to start, or accepts no more calls."""
    return started.done() and (started.exception() is not None or started.result().ended)


def _discard_lost_threads() -> None:
    """Empty trio's cache of idle worker threads, after a fork that ran no fork handlers.

    These threads exist only in the parent, so a job that is given to one of them never runs. Each
    test job here uses up one of them. When none is left, trio starts a new thread.
    """
    while True:
        probe_done = Event()
        trio.lowlevel.start_thread_soon(probe_done.set, lambda _: None)
        if probe_done.wait(PROBE_SECONDS):
            return


_THREAD: Final = PerProcess(TrioThread)


def start_portal() -> AbstractContextManager[Future[Portal]]:
    """Keep the trio thread of this process running until the `with` block exits.

    The thread may still be starting. An event loop must not block on that, so it gets a future.
    """
    return _THREAD.get().open()


@contextmanager
def open_portal() -> Iterator[Portal]:
    """Do the same as `start_portal`, but block until the thread runs."""
    with start_portal() as started:
        yield started.result()
