"""The code that `Client` and `Replica` of `quorum.aio` share."""

from __future__ import annotations

from typing import TypeVar

from quorum._calls.undo import UndoableCall
from quorumkit._bridge.from_asyncio import AsyncioCallers

T = TypeVar("T")


async def wait_undoable_call(callers: AsyncioCallers, call: UndoableCall[T]) -> T:
    """Return the result of a claim. Undo it if the caller is cancelled.

    That includes a cancellation while the result is crossing from the trio thread.
    """
    try:
        return await callers.run(call.wait)
    except BaseException:
        if not callers.portal.ended:
            callers.portal.call_soon(call.abandon)
        raise
