"""Durable storage for a server's term, vote, log and latest snapshot.

`Storage` is the protocol, implemented on disk by `JournalStorage` and in memory by `MemoryStorage`.
A storage makes no decisions: it performs writes in the given order and returns once they are
durable.

The package also has the file formats of snapshots and backups.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from random import Random, SystemRandom
from typing import Protocol

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import Members, ServerId, SnapshotMark
from quorum._machine.state_machine import SnapshotData
from quorum.errors import ConfigError

__all__ = ["IncomingSnapshot", "SnapshotData", "Storage", "StoredSnapshot", "new_server_id"]

CHUNK_BYTES = 1 << 20
"""Snapshots are read from a storage in chunks of this many bytes."""

COMPACTIONS_MAX = 2
"""Snapshots that are taken to free space for a write. If it fails once more, the server refuses
further commands, so a storage may then give up any space that it has kept for a snapshot."""

SPARE_SNAPSHOTS_MAX = 2
"""The number of snapshots kept in addition to the current one: the newest local snapshot and a
received one. Either may become current soon."""


def new_server_id(random: Random | None = None) -> ServerId:
    """Generate a random ID for a new storage, using the OS's random source by default."""
    return f"{(random or SystemRandom()).getrandbits(64):016x}"


def first_mark(members: Members | None) -> SnapshotMark:
    """Return the beginning of a new log, with the members that bootstrap the cluster, if any."""
    return SnapshotMark(members=members or Members())


class StoredSnapshot(Protocol):
    """A durable snapshot opened for reading. It remains readable even if it is deleted."""

    @property
    def size(self) -> int:
        """The snapshot's size in bytes."""
        ...

    async def read(self, offset: int, size: int) -> bytes:
        """Return `size` bytes from `offset`, or fewer at the end. May raise `StorageError`."""
        ...

    def close(self) -> None:
        """Close the snapshot."""
        ...


class IncomingSnapshot(Protocol):
    """A snapshot being received in chunks. It is invisible until `save`, even after a crash."""

    @property
    def size(self) -> int:
        """The number of bytes written so far."""
        ...

    async def write(self, data: bytes) -> None:
        """Append bytes. Raise `SnapshotFailed` if they cannot be stored."""
        ...

    async def save(self) -> None:
        """Make the snapshot durable; see `Storage.save_snapshot`."""
        ...

    def discard(self) -> None:
        """Delete the snapshot unless it has been saved. Idempotent."""
        ...


class Storage(Protocol):
    """One server's storage. `trim` and snapshot methods may run concurrently with `persist`.

    A storage retains only what it needs. When a snapshot becomes current, older snapshots and the
    log entries that it replaces are deleted. At most `SPARE_SNAPSHOTS_MAX` other snapshots are
    kept, the newest ones.

    It also stores the *applied record*: about a kilobyte that lets a server detect, after a crash,
    that edited code would replay its log differently. The record carries its own checksums.
    """

    @property
    def state_directory(self) -> Path | None:
        """A subdirectory of the data directory, such as `data/state`. It need not exist yet.

        An `OnDisk` state machine keeps its files here. The server uses the parent directory to back
        up a diverged state before repairing it, and to look for the `quorum accept` file. None
        disables these features.
        """
        ...

    @property
    def is_full(self) -> bool:
        """True while space is low. The server then retains no entries for lagging followers."""
        ...

    async def load(self) -> Recovered:
        """Load the durable state. Raise `CorruptJournal` if it is corrupt; never guess.

        `Recovered.server_id` is generated when the storage is created (`new_server_id`) and never
        changes. Peers use it to detect that a server has lost its storage. Until the first
        snapshot, `Recovered.mark` holds index 0 and the initial members, if any.
        """
        ...

    def persist_nowait(self, order: Persist) -> bool:
        """Make a write durable if that takes less time than a task switch; else return False.

        This call blocks the event loop, so it must take bounded time even if the disk stalls. If it
        returns False, the driver calls `persist` with a batch that starts with this write.
        Returning False is always correct.
        """
        ...

    async def persist(self, batch: Sequence[Persist]) -> None:
        """Make a batch of `Persist` effects durable, with one write and one fsync.

        After an error, all later calls must fail: a failed fsync may have dropped data that a
        second fsync would report as written. The exception is `DiskFull`, which means that the
        batch can be retried after a trim or once space is available; see `COMPACTIONS_MAX`.
        """
        ...

    async def save_snapshot(self, mark: SnapshotMark, data: SnapshotData) -> None:
        """Make a snapshot durable, without changing the log.

        The snapshot becomes current on `trim` (if taken locally) or `Persist.reset` (if sent by the
        leader). Until then, `load` returns the previous one. Chunks are consumed in a worker thread
        and are never all in memory at once. Errors from the iterator propagate to the caller.

        Raise `SnapshotFailed` if the snapshot was not saved and nothing else has changed. Any other
        error stops the server.
        """
        ...

    async def receive_snapshot(self, mark: SnapshotMark) -> IncomingSnapshot:
        """Start storing a snapshot that another server is sending in chunks."""
        ...

    async def open_snapshot(self, mark: SnapshotMark) -> StoredSnapshot:
        """Verify and open the saved snapshot with this mark. May raise `StorageError`."""
        ...

    async def trim(self, order: Trim) -> None:
        """Make a local snapshot the current one; delete older snapshots and old log entries."""
        ...

    async def load_applied(self) -> bytes:
        """Return the applied record, or empty bytes if there is none."""
        ...

    async def save_applied(self, record: bytes) -> None:
        """Durably replace the applied record. May raise `OSError`.

        If the previous record was longer, its trailing bytes may remain.
        """
        ...

    def note_applied(self, beginning: bytes) -> None:
        """Overwrite the start of the applied record, keeping the rest. May raise `OSError`.

        This is called before each response and blocks the event loop. The bytes must survive a
        process crash but need not survive a power failure, so write them to the operating system
        without an fsync.
        """
        ...

    async def sync_applied(self) -> None:
        """Make the writes from `note_applied` durable. May raise `OSError`."""
        ...

    async def close(self) -> None:
        """Release all files. No other call may follow."""
        ...


def check_complete(storage: Storage) -> None:
    """Raise `ConfigError` if any `Storage` member is missing, even one that is needed later."""
    required = [name for name in vars(Storage) if not name.startswith("_")]
    if missing := [name for name in required if not hasattr(storage, name)]:
        raise ConfigError(
            f"{type(storage).__name__} lacks {', '.join(missing)}, so no server can start on it: "
            f"add them as `quorum.storage.Storage` describes, and run `STORAGE_CHECKS`"
        )
