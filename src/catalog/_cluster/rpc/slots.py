"""A connection limit under which agents take precedence over programs.

Programs may use every free slot. If none is left, an agent evicts the newest program, whose client
reconnects to another server. So programs never keep a machine from registering its services.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from catalog.errors import Overloaded


class Slots:
    """At most `limit` connections. Further ones are refused with the message `refusal`."""

    def __init__(self, limit: int, refusal: str) -> None:
        self._free = trio.Semaphore(limit)
        self._refusal = refusal
        self._evictable: dict[trio.CancelScope, None] = {}
        """The connections that can be evicted, oldest first."""

    @asynccontextmanager
    async def occupy(self, *, for_program: bool) -> AsyncIterator[None]:
        """Hold a slot during the block, or raise `Overloaded`.

        `for_program` is true for a program, and false for an agent. If no slot is free, an agent
        evicts the program that connected last, whose block is cancelled and ends without an error.
        """
        is_full = self._free.value == 0
        if is_full:
            if for_program or not self._evictable:
                raise Overloaded(self._refusal)
            newest_program, _ = self._evictable.popitem()
            newest_program.cancel()
        await self._free.acquire()
        with trio.CancelScope() as scope:
            if for_program:
                self._evictable[scope] = None
            try:
                yield
            finally:
                self._evictable.pop(scope, None)
                self._free.release()
