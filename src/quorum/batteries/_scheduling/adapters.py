"""Runs a library loop in the trio thread, and its job alongside the rest of the user's code."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from contextvars import copy_context
from functools import partial
from inspect import isawaitable, iscoroutine
from math import inf
from threading import Thread, get_ident
from typing import Any, TypeAlias

import trio
from outcome import Outcome, capture

from quorum.batteries._job_records import Run
from quorum.batteries._lock import LeaseLost
from quorumkit._bridge.from_asyncio import AsyncOpening
from quorumkit._bridge.opening import Opening
from quorumkit._bridge.user_functions import UserLoop, is_async

TrioJob: TypeAlias = Callable[[Any], Awaitable[Any]]

OpenInTrio: TypeAlias = Callable[[Any, TrioJob], AbstractAsyncContextManager[None]]
"""Takes a replica or a client of trio and a job, and calls the job during its block."""


def open_with_thread_job(
    facade: Any, job: Callable[[Any], object], open_in_trio: OpenInTrio
) -> Opening[None]:
    """Open a block for a replica or a client of `quorum.blocking`. Each call gets a thread."""

    def enter(block: Opening[None]) -> Any:
        awaited_by = [opening for opening in (block, facade.callers.opening) if opening]
        in_thread = _in_thread(partial(_call_plain_job, job), awaited_by)
        return facade.callers.enter(open_in_trio(facade.inner, in_thread))

    return Opening(enter)


def open_with_asyncio_job(
    facade: Any, job: Callable[[Run], object], open_in_trio: OpenInTrio
) -> AsyncOpening[None]:
    """Open a block of `every` for a replica or a client of `quorum.aio`.

    An async job is a task of the caller's loop. A plain function would block that loop, so it gets
    a thread. If it returns a coroutine, as `lambda run: send(run, "daily")` does, the loop runs it.
    """

    @asynccontextmanager
    async def enter(_itself: object) -> AsyncIterator[None]:
        # The lock lasts until the job finishes, however long it takes to clean up.
        in_loop = UserLoop(cleanup_seconds=inf).adapt(_call_in_asyncio)

        async def call(run: Run) -> None:
            if is_async(job):
                await in_loop(job, run)
                return
            # Trio refuses a coroutine as the result of a thread, so it comes in a list.
            [result] = await _in_thread(lambda _: [job(run)], ())(run)
            if isawaitable(result):
                await in_loop(lambda _: result, run)

        async with facade.callers.enter(open_in_trio(facade.inner, call)):
            yield

    return AsyncOpening(enter)


async def _call_in_asyncio(job: Callable[[Run], object], run: Run) -> None:
    run.token.check()  # another task may have blocked the loop meanwhile
    try:
        if isawaitable(result := job(run)):
            await result
    except asyncio.CancelledError:
        # The end of `asyncio.run` cancels all tasks. That interrupts the run, and is not a failure.
        if (task := asyncio.current_task()) and task.cancelling():
            run.token.end()
        raise


def _call_plain_job(job: Callable[[Any], object], argument: object) -> None:
    """Call a job of `quorum.blocking`."""
    if iscoroutine(result := job(argument)):
        result.close()
        raise TypeError("the job is async, and did not run: take its lock from `quorum.aio`")


def _in_thread(job: Callable[[Any], object], awaited_by: Sequence[Opening[Any]]) -> TrioJob:
    """Wrap a job for trio. A cancellation ends the token, and waits for the thread."""

    def run(argument: object) -> object:
        for opening in awaited_by:
            opening.awaited_threads.add(get_ident())
        try:
            return job(argument)
        except Exception:
            raise
        except BaseException as error:  # `sys.exit` would end all servers of the process
            raise RuntimeError(f"the job's thread has ended with {error!r}") from error
        finally:
            for opening in awaited_by:
                opening.awaited_threads.remove(get_ident())

    def run_in_new_thread(argument: object) -> object:
        # Trio reuses its threads. A run would inherit what libraries keep for each thread, such as
        # the broken connection of Django that has made the previous run fail.
        results: list[Outcome[object]] = []
        in_context = partial(copy_context().run, run, argument)
        thread = Thread(target=lambda: results.append(capture(in_context)), name="quorum job")
        thread.start()
        thread.join()
        try:
            return results[0].unwrap()
        except LeaseLost:
            trio.from_thread.check_cancelled()  # leaving the block is not a lost lease
            raise

    return lambda argument: trio.to_thread.run_sync(
        run_in_new_thread, argument, limiter=trio.CapacityLimiter(1)
    )
