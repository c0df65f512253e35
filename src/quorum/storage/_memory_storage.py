"""In-memory storage for tests, simulations and clusters that can afford to lose their data.

Closing and reloading the same object simulates a restart. The state is lost when the process exits,
but the server can rejoin with a new object and receive the state from its peers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random

import trio
from attrs import define, field, frozen

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import Index, Members, SnapshotMark, Term
from quorum._machine.state_machine import SnapshotData
from quorum.errors import StorageError
from quorum.storage import SPARE_SNAPSHOTS_MAX, first_mark, new_server_id
from quorum.storage._replay import LogMetadata, Replay


@frozen
class MemorySnapshot:
    """A `StoredSnapshot` in memory."""

    data: bytes

    @property
    def size(self) -> int:
        """See `StoredSnapshot.size`."""
        return len(self.data)

    async def read(self, offset: int, size: int) -> bytes:
        """See `StoredSnapshot.read`; never waits."""
        return self.data[offset : offset + size]

    def close(self) -> None:
        """See `StoredSnapshot.close`."""


@define
class MemoryIncoming:
    """An `IncomingSnapshot` in memory; `keep` is called with all of it when it is saved."""

    keep: Callable[[bytes], None]
    data: bytearray = field(factory=bytearray)

    @property
    def size(self) -> int:
        """See `IncomingSnapshot.size`."""
        return len(self.data)

    async def write(self, data: bytes) -> None:
        """See `IncomingSnapshot.write`; never waits."""
        self.data += data

    async def save(self) -> None:
        """See `IncomingSnapshot.save`."""
        self.keep(bytes(self.data))

    def discard(self) -> None:
        """See `IncomingSnapshot.discard`."""
        self.data.clear()


class MemoryStorage:
    """Stores a server's state in memory, treating every write as immediately durable."""

    state_directory: Path | None = None
    """See `Storage.state_directory`."""
    is_full = False
    """See `Storage.is_full`."""

    def __init__(self, *, members: Members | None = None, random: Random | None = None) -> None:
        """Create an empty storage.

        `members` are the members to bootstrap the cluster with. Omit them on a server that will be
        added to a running cluster. `random` generates the server ID, and defaults to the operating
        system's random source.
        """
        self._replay = Replay(
            LogMetadata(mark=first_mark(members), server_id=new_server_id(random))
        )
        self._snapshots: dict[tuple[Index, Term], bytes] = {}
        self._applied_record = bytearray()

    async def load(self) -> Recovered:
        """See `Storage.load`."""
        return self._replay.recovered()

    def persist_nowait(self, order: Persist) -> bool:
        """See `Storage.persist_nowait`. In-memory writes always complete immediately."""
        self._persist(order)
        return True

    async def persist(self, batch: Sequence[Persist]) -> None:
        """See `Storage.persist`."""
        for effect in batch:
            self._persist(effect)

    async def save_snapshot(self, mark: SnapshotMark, data: SnapshotData) -> None:
        """See `Storage.save_snapshot`. The whole snapshot is held in memory."""
        whole = data if isinstance(data, bytes) else await trio.to_thread.run_sync(b"".join, data)
        self._store_snapshot(mark, whole)

    async def receive_snapshot(self, mark: SnapshotMark) -> MemoryIncoming:
        """See `Storage.receive_snapshot`."""
        return MemoryIncoming(partial(self._store_snapshot, mark))

    async def open_snapshot(self, mark: SnapshotMark) -> MemorySnapshot:
        """See `Storage.open_snapshot`."""
        try:
            return MemorySnapshot(self._snapshots[mark.index, mark.term])
        except KeyError:
            raise StorageError(f"no snapshot was saved at index {mark.index}") from None

    async def trim(self, order: Trim) -> None:
        """See `Storage.trim`."""
        if not self._replay.metadata.is_obsolete(order):
            self._check_saved(order.mark)
        self._replay.trim(order)
        self._delete_replaced()

    async def load_applied(self) -> bytes:
        """See `Storage.load_applied`."""
        return bytes(self._applied_record)

    async def save_applied(self, record: bytes) -> None:
        """See `Storage.save_applied`."""
        self._applied_record = bytearray(record)

    def note_applied(self, beginning: bytes) -> None:
        """See `Storage.note_applied`."""
        self._applied_record[: len(beginning)] = beginning

    async def sync_applied(self) -> None:
        """See `Storage.sync_applied`."""

    async def close(self) -> None:
        """See `Storage.close`; `load` opens it again."""

    def _persist(self, effect: Persist) -> None:
        if effect.reset is not None:
            self._check_saved(effect.reset)
        self._replay.persist(effect)
        if effect.reset is not None:
            self._delete_replaced()

    def _store_snapshot(self, mark: SnapshotMark, data: bytes) -> None:
        self._snapshots[mark.index, mark.term] = data
        active = self._replay.metadata.mark
        spare = sorted(self._snapshots.keys() - {(active.index, active.term)})
        for key in spare[:-SPARE_SNAPSHOTS_MAX]:
            del self._snapshots[key]

    def _delete_replaced(self) -> None:
        active = self._replay.metadata.mark.index
        for key in [key for key in self._snapshots if key[0] < active]:
            del self._snapshots[key]

    def _check_saved(self, mark: SnapshotMark) -> None:
        if mark.index > 0 and (mark.index, mark.term) not in self._snapshots:
            raise StorageError(f"the snapshot at index {mark.index} was not saved")
