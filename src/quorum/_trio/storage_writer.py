"""Passes the core's writes to the storage, and reports `Persisted` when they are durable.

Writes that arrive while another is in progress are merged into one (group commit). A write that the
storage can finish immediately runs within the loop's turn, so a single proposal costs no task
switch.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from itertools import count

import trio

from quorum._core.effects import Persist, Trim
from quorum._core.events import Persisted
from quorum.errors import DiskFull
from quorum.storage import Storage


class StorageWriter:
    """Performs the `Persist` and `Trim` effects for one storage."""

    def __init__(
        self,
        storage: Storage,
        deliver: Callable[[Sequence[Persisted]], None],
        make_room: Callable[[DiskFull, int], Awaitable[None]],
    ) -> None:
        self._make_room = make_room
        self._trimmed = trio.Event()
        """Set while no trim is ordered or under way."""
        self._trimmed.set()
        self._storage = storage
        self._deliver = deliver
        self._persists: list[Persist] = []
        self._trim: Trim | None = None
        self._is_writing = False
        self._persist_ordered = trio.Event()
        self._trim_ordered = trio.Event()

    def persist(self, order: Persist) -> Sequence[Persisted]:
        """Start a write. Return its `Persisted` event if it is done; otherwise deliver it later."""
        if not self._is_writing and self._storage.persist_nowait(order):
            return (Persisted(order.ticket),)
        self._persists.append(order)
        self._is_writing = True
        self._persist_ordered.set()
        return ()

    def trim(self, order: Trim) -> None:
        """Schedule the deletion of compacted data; a newer trim replaces a pending one."""
        self._trim = order
        if self._trimmed.is_set():
            self._trimmed = trio.Event()
        self._trim_ordered.set()

    @property
    def is_trimming(self) -> bool:
        """True while a trim is pending or in progress."""
        return not self._trimmed.is_set()

    async def run(self) -> None:
        """Perform writes until cancelled, or until the storage fails."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_trims)
            while True:
                await self._persist_ordered.wait()
                while self._persists:
                    batch, self._persists = self._persists, []
                    await self._persist(batch)
                    self._deliver((Persisted(batch[-1].ticket),))
                self._persist_ordered = trio.Event()
                self._is_writing = False

    async def _persist(self, batch: Sequence[Persist]) -> None:
        """Write a batch. If the disk is full, repeat it until there is room; see `full_disk`."""
        for attempt in count(1):
            try:
                await self._storage.persist(batch)
            except DiskFull as full:
                await self._make_room(full, attempt)
                await self._trimmed.wait()
            else:
                return

    async def _run_trims(self) -> None:
        """Perform trims in a separate task, so that deleting files does not delay writes."""
        while True:
            await self._trim_ordered.wait()
            self._trim_ordered = trio.Event()
            if self._trim is not None:
                order, self._trim = self._trim, None
                await self._storage.trim(order)
            if self._trim is None:
                self._trimmed.set()
