"""Runs a loop of ours in the trio thread, and its job where the rest of the user's code runs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from inspect import iscoroutine
from math import inf
from threading import get_ident
from typing import Any, TypeAlias

import trio

from quorum.batteries.lock import LeaseLost
from quorumkit.bridge.from_asyncio import AsyncOpening
from quorumkit.bridge.opening import Opening
from quorumkit.bridge.user_functions import UserLoop

TrioJob: TypeAlias = Callable[[Any], Awaitable[object]]

OpenInTrio: TypeAlias = Callable[[Any, TrioJob], AbstractAsyncContextManager[None]]
"""Takes a replica or a client of trio and a job, and calls the job during its block."""


def open_with_thread_job(
    facade: Any, job: Callable[[Any], object], open_in_trio: OpenInTrio
) -> Opening[None]:
    """Open a block for a replica or a client of `quorum.blocking`. Each call gets a thread."""

    def enter(itself: Opening[None]) -> Any:
        awaited_by = [one for one in (itself, facade.callers.opening) if one]
        return facade.callers.enter(open_in_trio(facade.inner, _in_thread(job, awaited_by)))

    return Opening(enter)


def open_with_asyncio_job(
    facade: Any, job: Callable[[Any], Awaitable[object]], open_in_trio: OpenInTrio
) -> AsyncOpening[None]:
    """Open a block for a replica or a client of `quorum.aio`. Each call is a task of its loop."""

    @asynccontextmanager
    async def enter(_itself: object) -> AsyncIterator[None]:
        in_loop = UserLoop(cleanup_seconds=inf).adapt(job)  # the lock lasts until the job has ended
        async with facade.callers.enter(open_in_trio(facade.inner, in_loop)):
            yield

    return AsyncOpening(enter)


def call_plain_job(job: Callable[[Any], object], argument: object) -> None:
    """Call a job of `quorum.blocking`."""
    if iscoroutine(result := job(argument)):
        result.close()
        raise TypeError("the job is async, and did not run: take its lock from `quorum.aio`")


def _in_thread(job: Callable[[Any], object], awaited_by: Sequence[Opening[Any]]) -> TrioJob:
    """Wrap a job for trio. A cancellation ends the token, and waits for the thread."""

    def run(argument: object) -> None:
        for opening in awaited_by:
            opening.awaited_threads.add(get_ident())
        try:
            call_plain_job(job, argument)
        except LeaseLost:
            trio.from_thread.check_cancelled()  # the end of the block is no loss
            raise
        except Exception:
            raise
        except BaseException as error:  # `sys.exit` would end all servers of the process
            raise RuntimeError(f"the job's thread has ended with {error!r}") from error
        finally:
            for opening in awaited_by:
                opening.awaited_threads.remove(get_ident())

    return lambda argument: trio.to_thread.run_sync(run, argument, limiter=trio.CapacityLimiter(1))
