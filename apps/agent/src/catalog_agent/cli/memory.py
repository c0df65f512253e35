"""Returning free memory to the operating system.

Taking, sending or restoring a snapshot briefly allocates many blocks of about 100 kB. The C
allocator retains them once freed: up to 50 MB for a registry of 100,000 instances. A standalone
agent releases this memory periodically. An embedded agent leaves that to its host program.
"""

from __future__ import annotations

import gc
from typing import Final

import trio

from catalog_agent.system import trim_memory

PAUSE_SECONDS: Final = 10.0
YOUNG_OBJECTS_MAX: Final = 10_000
"""Python's default of 700 starts the garbage collector every few requests."""


def tune_collector() -> None:
    """Make the garbage collector run less often, and skip the modules that are loaded by now."""
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)


async def keep_trimming() -> None:
    """Return free memory every ten seconds until cancelled; each time takes some milliseconds."""
    while True:
        await trio.sleep(PAUSE_SECONDS)
        trim_memory()
