"""A thread that runs blocking calls for trio tasks, in order.

`trio.to_thread.run_sync` adds about 75 µs to each call. A thread that waits for calls adds only 30
to 45 µs, which matters when the fsync itself takes 50 µs. A caller that expects a short call can
also block the event loop until the call returns, for a limited time; that adds only 10 to 20 µs.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Lock, Thread
from typing import Any, Generic, TypeVar

import trio

from quorumkit._tasks.wakeup import Wakeup

T = TypeVar("T")


class Job(Generic[T]):
    """A call that the thread has to run. One task waits for it."""

    def __init__(self, call: Callable[[], T], lock: Lock) -> None:
        self._call = call
        self._lock = lock  # it guards `_is_done` and `_token`
        self._is_done = False
        self._token: trio.lowlevel.TrioToken | None = None
        """The event loop in which the task sleeps, if it does."""
        self._wakeup = Wakeup()
        self._error: BaseException | None = None
        self._running = Lock()
        self._running.acquire()

    def run(self) -> None:
        """Run the call; the thread does this."""
        try:
            self._result = self._call()
        except BaseException as error:  # noqa: BLE001 - raised where the task waits
            self._error = error
        with self._lock:
            self._is_done = True
        self._running.release()
        if self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._wakeup.wake)

    def ends_within(self, seconds: float) -> bool:
        """Block until the call finishes or the timeout expires; return whether it finished."""
        return self._running.acquire(timeout=seconds)

    async def result(self) -> T:
        """Wait for the call; return its result, or raise its error.

        The call cannot be withdrawn: if the caller is cancelled, it is still carried out.
        """
        with self._lock:
            if not self._is_done:
                self._token = trio.lowlevel.current_trio_token()
        if self._token is not None:
            await self._wakeup.wait()
        return self.result_now()

    def result_now(self) -> T:
        """Return the result of a call that has finished, or raise its error."""
        assert self._is_done, "the call has ended"
        if self._error is not None:
            raise self._error
        return self._result


class WorkerThread:
    """Runs jobs one after the other. The thread starts with the first job."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = Lock()
        self._jobs: SimpleQueue[Job[Any] | None] = SimpleQueue()
        self._thread: Thread | None = None

    def start(self, call: Callable[[], T]) -> Job[T]:
        """Run this call after those that were started before."""
        if self._thread is None:
            self._thread = Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        job = Job(call, self._lock)
        self._jobs.put(job)
        return job

    def close(self) -> None:
        """Stop the thread once its queued jobs are done."""
        if self._thread is not None:
            self._jobs.put(None)
            self._thread = None

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job.run()
