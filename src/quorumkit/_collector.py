"""Keeps garbage collection pauses short in dedicated server processes.

A full collection stops all threads while it visits every object. With a large state this takes
longer than an election timeout and frees nothing, because the state contains no cycles. Objects
that survive a slow collection are therefore *frozen*, and later collections skip them.

Reference counting still frees frozen objects, but frozen cycles leak. The library therefore never
does this in an application's process.
"""

from __future__ import annotations

import gc
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from time import thread_time
from typing import Final

COLLECTION_SECONDS_MAX: Final = 0.02
"""The survivors of a collection are frozen if it has used more CPU time than this."""

_OLDEST_GENERATION: Final = 0 if sysconfig.get_config_var("Py_GIL_DISABLED") else 2
"""Free-threaded Python has no generations: every collection is a full one."""


@contextmanager
def short_collections() -> Iterator[None]:
    """Shorten GC pauses within the block by freezing the survivors of each slow collection."""
    began = 0.0

    def on_collection(phase: str, details: dict[str, int]) -> None:
        nonlocal began
        if details["generation"] < _OLDEST_GENERATION:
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


@contextmanager
def importing() -> Iterator[None]:
    """Collect nothing within the block, and then freeze all objects, which also shortens the exit.

    Modules live as long as the process, so a collection during imports frees almost nothing.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
