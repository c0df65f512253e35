"""Keeps the pauses of Python's garbage collector short, in the processes that only run a server.

A full collection visits each object, and stops all threads meanwhile. With a large state that takes
longer than an election timeout, and frees nothing, because a state cannot contain itself. So the
objects that survive a slow collection are *frozen*: later collections skip them.

A frozen object is still freed with its last reference, but a frozen cycle never is. That is why the
library does not do this in the process of an application.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from time import thread_time
from typing import Final

COLLECTION_SECONDS_MAX: Final = 0.02
"""The survivors of a collection are frozen if it has used more CPU time than this."""

_OLDEST_GENERATION: Final = 2


@contextmanager
def short_collections() -> Iterator[None]:
    """Within the block, freeze the survivors of each slow collection."""
    began = 0.0

    def on_collection(phase: str, details: dict[str, int]) -> None:
        nonlocal began
        if details["generation"] != _OLDEST_GENERATION:
            return  # the garbage that this collection does not look at must not be frozen
        if phase == "start":
            began = thread_time()
        elif thread_time() - began > COLLECTION_SECONDS_MAX:
            gc.freeze()

    gc.callbacks.append(on_collection)
    try:
        yield
    finally:
        gc.callbacks.remove(on_collection)
