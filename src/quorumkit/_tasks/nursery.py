"""Nurseries for background tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from quorumkit._errors import first_error


@asynccontextmanager
async def background_tasks() -> AsyncIterator[trio.Nursery]:
    """Open a nursery whose tasks are cancelled when the block exits.

    Errors propagate directly rather than in an exception group, so callers can catch them. The
    error raised is either the block's own or the first task failure, which cancels the block.
    """
    failure: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            try:
                yield nursery
            except Exception as error:  # noqa: BLE001 - raised below, outside the nursery
                failure = error
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # Drop cancellations, which trio raises again at the next checkpoint.
        _, errors = group.split(trio.Cancelled)
        if not isinstance(errors, ExceptionGroup):
            raise
        raise first_error(errors) from failure
    if failure is not None:
        raise failure


@asynccontextmanager
async def shielded_tasks() -> AsyncIterator[trio.Nursery]:
    """Like `background_tasks`, but the tasks outlive a cancellation until the block exits.

    So the block can use them to clean up.
    """
    opened: list[trio.Nursery] = []
    is_open = trio.Event()
    shield = trio.CancelScope(shield=True)

    async def host() -> None:
        with shield:
            async with trio.open_nursery() as nursery:
                opened.append(nursery)
                is_open.set()
                try:
                    await trio.sleep_forever()
                finally:
                    nursery.cancel_scope.cancel()

    async with background_tasks() as outer:
        try:
            outer.start_soon(host)
            await is_open.wait()
            yield opened[0]
        finally:
            shield.cancel()


@asynccontextmanager
async def background_task(
    nursery: trio.Nursery, task: Callable[[], Awaitable[None]]
) -> AsyncIterator[None]:
    """Run a task until the block ends; it is then cancelled.

    The task runs in an existing nursery. So an exception of the block reaches its caller as it is,
    and not in an exception group.
    """
    scope = trio.CancelScope()

    async def run() -> None:
        with scope:
            await task()

    nursery.start_soon(run)
    try:
        yield
    finally:
        scope.cancel()
