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
        reclaim_space: Callable[[DiskFull, int], Awaitable[None]],
    ) -> None:
        self._reclaim_space = reclaim_space
        self._trims_done = trio.Event()
        """Set while no trim is ordered or under way."""
        self._trims_done.set()
        self._storage = storage
        self._deliver = deliver
        self._queued_writes: list[Persist] = []
        self._pending_trim: Trim | None = None
        self._is_writing = False
        self._persist_requested = trio.Event()
        self._trim_requested = trio.Event()

    def persist(self, effect: Persist) -> Sequence[Persisted]:
        """Start a write. Return its `Persisted` event if it is done; otherwise deliver it later."""
        if not self._is_writing and self._storage.persist_nowait(effect):
            return (Persisted(effect.ticket),)
        self._queued_writes.append(effect)
        self._is_writing = True
        self._persist_requested.set()
        return ()

    def trim(self, effect: Trim) -> None:
        """Schedule the deletion of compacted data; a newer trim replaces a pending one."""
        self._pending_trim = effect
        if self._trims_done.is_set():
            self._trims_done = trio.Event()
        self._trim_requested.set()

    @property
    def is_trimming(self) -> bool:
        """True while a trim is pending or in progress."""
        return not self._trims_done.is_set()

    async def wait_for_trims(self) -> None:
        """Wait until no trim is pending or in progress."""
        if self.is_trimming:
            await self._trims_done.wait()

    async def run(self) -> None:
        """Perform writes until cancelled, or until the storage fails."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_trims)
            while True:
                await self._persist_requested.wait()
                while self._queued_writes:
                    batch, self._queued_writes = self._queued_writes, []
                    await self._persist(batch)
                    self._deliver((Persisted(batch[-1].ticket),))
                self._persist_requested = trio.Event()
                self._is_writing = False

    async def _persist(self, batch: Sequence[Persist]) -> None:
        """Write a batch. If the disk is full, retry until space is free; see `full_disk`."""
        for attempt in count(1):
            try:
                await self._storage.persist(batch)
            except DiskFull as error:
                await self._reclaim_space(error, attempt)
                await self._trims_done.wait()
            else:
                return

    async def _run_trims(self) -> None:
        """Perform trims in a separate task, so that deleting files does not delay writes."""
        while True:
            await self._trim_requested.wait()
            self._trim_requested = trio.Event()
            if self._pending_trim is not None:
                effect, self._pending_trim = self._pending_trim, None
                await self._storage.trim(effect)
            if self._pending_trim is None:
                self._trims_done.set()
