"""A background task that ends with a `with` block.

The task runs in an existing nursery. So an exception of the block reaches its caller as it is, and
not in an exception group.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def background_task(
    nursery: trio.Nursery, task: Callable[[], Awaitable[None]]
) -> AsyncIterator[None]:
    """Run a task until the block ends; it is then cancelled."""
    scope = trio.CancelScope()

    async def run() -> None:
        with scope:
            await task()

    nursery.start_soon(run)
    try:
        yield
    finally:
        scope.cancel()
