"""Leader election: runs a job in whichever single process holds a lock.

async with leading(lock, job): ...   # in the background, until the block exits

The holder need not be the Raft leader, so the job keeps running across Raft elections.

With trio and asyncio, the job runs in the caller's event loop and can be cancelled. With
`quorum.blocking`, it is a plain function that should call `token.check()` before each step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import partial
from logging import ERROR, INFO, WARNING
from math import inf
from typing import Any, Final, TypeAlias, overload

import trio

from quorum import ClusterRecovered
from quorum._log import log_event
from quorum.batteries._lock import (
    EXPIRY_MARGIN,
    TTL,
    AsyncioLock,
    LeaseLost,
    LostBeforeRelease,
    ThreadLock,
    Token,
    TrioLock,
    check_ttl,
    hold,
)
from quorum.batteries._scheduling.adapters import open_with_thread_job
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncOpening, wait_shielded
from quorumkit._bridge.from_threads import is_blocking
from quorumkit._bridge.opening import Opening
from quorumkit._tasks.nursery import background_tasks

AsyncJob: TypeAlias = Callable[[Token], Awaitable[object]]
ThreadJob: TypeAlias = Callable[[Token], object]
HoldLock: TypeAlias = Callable[[], AbstractAsyncContextManager[Token]]
"""Calls `hold` with the arguments of an election."""

RESTART_SECONDS: Final = 5.0
"""The pause after a job of `leading` has failed, in which other processes get their turn."""


@overload
def leading(
    lock: TrioLock,
    job: AsyncJob,
    *,
    name: str | None = None,
    holder: str = "",
    ttl: float = TTL,
) -> AbstractAsyncContextManager[None]: ...
@overload
def leading(
    lock: AsyncioLock,
    job: AsyncJob,
    *,
    name: str | None = None,
    holder: str = "",
    ttl: float = TTL,
) -> AsyncOpening[None]: ...
@overload
def leading(
    lock: ThreadLock,
    job: ThreadJob,
    *,
    name: str | None = None,
    holder: str = "",
    ttl: float = TTL,
) -> Opening[None]: ...
def leading(
    lock: Any, job: Any, *, name: str | None = None, holder: str = "", ttl: float = TTL
) -> Any:
    """Campaign for the lock in the background, and run `job(token)` whenever elected.

    The block is entered immediately. On exit, the job is cancelled and awaited, and the lock is
    released. With asyncio and threads, you can use `open()` and `close()` instead of a `with`
    block. If the job itself calls `close()`, it is cancelled in that call under asyncio, and gets a
    `RuntimeError` in a thread.

    If the job raises, the traceback is logged and another process takes over; this process rejoins
    the election after five seconds. If the job returns, the process keeps the lock, so the job runs
    once per holder. See `hold` for the arguments.
    """
    check_ttl(ttl)
    if is_blocking(lock):
        return open_with_thread_job(lock, job, partial(leading, name=name, holder=holder, ttl=ttl))
    hold_lock = partial(hold, lock, name=name, holder=holder, ttl=ttl)
    if isinstance(lock, Facade):
        keep_leading = partial(_keep_leading, hold_lock, _in_task(job), name)
        return AsyncOpening(lambda _: _asyncio_task(keep_leading))
    return _trio_task(partial(_keep_leading, hold_lock, job, name))


async def _keep_leading(hold_lock: HoldLock, job: AsyncJob, name: str | None) -> None:
    while True:
        pause = EXPIRY_MARGIN
        try:
            with _preferring_job_error():
                async with hold_lock() as token:
                    with _logging_leadership(name, token):
                        await job(token)
                        await _sleep(inf)
        except (LeaseLost, ClusterRecovered) as lost:
            log_event(WARNING, "lease_lost", "%(error)s", error=str(lost))
        except Exception as error:  # noqa: BLE001 - the job is the user's code
            text = "the job of a lock's holder has failed: %(error)s"
            log_event(ERROR, "job_failed", text, error=repr(error), exc_info=error)
            pause = RESTART_SECONDS
        await _sleep(pause)


@contextmanager
def _logging_leadership(name: str | None, token: Token) -> Iterator[None]:
    """Log when this process gains and loses leadership."""
    lock = "the lock" if name is None else f"the lock {name!r}"
    text = "this process now leads: it holds %(lock)s with the token %(token)s"
    log_event(INFO, "leading_began", text, lock=lock, token=int(token))
    try:
        yield
    finally:
        text = "this process no longer leads: it held %(lock)s with the token %(token)s"
        log_event(INFO, "leading_ended", text, lock=lock, token=int(token))


@contextmanager
def _preferring_job_error() -> Iterator[None]:
    """Raise a job's own error, even if the lock was already gone when the job failed."""
    try:
        yield
    except LostBeforeRelease as lost:
        log_event(WARNING, "lease_lost", "%(error)s", error=str(lost))
        if lost.__cause__ is not None:  # the job has raised, under asyncio or in a thread
            raise lost.__cause__ from None


async def _sleep(seconds: float) -> None:
    """Sleep in trio or asyncio. Re-raise an asyncio cancellation that the job has swallowed."""
    if trio.lowlevel.in_trio_task():
        await trio.sleep(seconds)
    elif (task := asyncio.current_task()) and task.cancelling():
        raise asyncio.CancelledError
    elif seconds == inf:
        await asyncio.Event().wait()
    else:
        await asyncio.sleep(seconds)


def _in_task(job: AsyncJob) -> AsyncJob:
    """Give an asyncio job a task of its own, so that its cancellations do not end the election.

    Before Python 3.13, a `TaskGroup` whose task fails leaves its parent marked as cancelled.
    """

    async def run(token: Token) -> None:
        token.check()  # another task may have blocked the loop meanwhile
        await job(token)

    async def run_and_wait(token: Token) -> None:
        try:
            await asyncio.create_task(run(token))
        except asyncio.CancelledError as error:
            await _sleep(0)  # raises if this task is the one that was cancelled
            raise RuntimeError("the job has awaited something that was cancelled") from error
        await _sleep(0)

    return run_and_wait


@asynccontextmanager
async def _trio_task(run: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    async with background_tasks() as nursery:
        nursery.start_soon(run)
        yield


@asynccontextmanager
async def _asyncio_task(run: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    task = asyncio.create_task(run())
    try:
        yield
    finally:
        task.cancel()
        try:
            await asyncio.wait([task])
        finally:  # the job needs its server until it has ended, to renew and release the lock
            await wait_shielded(task)
