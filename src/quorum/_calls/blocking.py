"""The code that `Client` and `Replica` of `quorum.blocking` share."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol, TypeVar

from quorum._calls.undo import UndoableCall
from quorumkit._bridge.from_threads import ThreadCallers

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Watch(Iterator[T_co], Protocol):
    """The iterator that `watch` returns. It resumes after an outage."""

    @property
    def connected(self) -> bool:
        """False during an outage, when the last result may be stale."""


def wait_undoable_call(callers: ThreadCallers, call: UndoableCall[T]) -> T:
    """Return the result of a claim. Undo it if the caller gives up.

    That includes a timeout while the result is crossing from the trio thread.
    """
    try:
        return callers.run(call.wait)
    except BaseException:
        if not callers.portal.ended:
            callers.portal.call_soon(call.abandon)
        raise
