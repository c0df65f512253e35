"""Storage of the state that a server must not lose: term, vote, log and the newest snapshot.

`Storage` is the protocol. `JournalStorage` stores on disk, `MemoryStorage` in memory. A storage
makes no decisions: it performs writes in the given order, and returns when they are durable.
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
"""Snapshots that are taken to make room for one write. If it fails once more, the server refuses
further commands, so a storage may then give up any space that it has kept for a snapshot."""

SPARE_SNAPSHOTS_MAX = 2
"""The number of snapshots kept in addition to the current one: the newest local snapshot and a
received one. Either may become current soon."""


def new_server_id(random: Random | None = None) -> ServerId:
    """Draw the ID of a new storage; by default from the operating system's randomness."""
    return f"{(random or SystemRandom()).getrandbits(64):016x}"


def first_mark(members: Members | None) -> SnapshotMark:
    """Return the beginning of a new log, with the members that bootstrap the cluster, if any."""
    return SnapshotMark(members=members or Members())


class StoredSnapshot(Protocol):
    """A durable snapshot that is open for reading. It stays readable after it was deleted."""

    @property
    def size(self) -> int:
        """Its size in bytes."""
        ...

    async def read(self, offset: int, size: int) -> bytes:
        """Return `size` bytes from this offset, or fewer at the end. Raise `StorageError`."""
        ...

    def close(self) -> None:
        """Close the snapshot."""
        ...


class IncomingSnapshot(Protocol):
    """A snapshot that arrives in pieces. Until `save` it is not visible, even after a crash."""

    @property
    def size(self) -> int:
        """The number of bytes that were written."""
        ...

    async def write(self, data: bytes) -> None:
        """Add the next bytes. Raise `SnapshotFailed` if they could not be stored."""
        ...

    async def save(self) -> None:
        """Make the snapshot durable; see `Storage.save_snapshot`."""
        ...

    def discard(self) -> None:
        """Delete the snapshot if it was not saved. Further calls do nothing."""
        ...


class Storage(Protocol):
    """The storage of one server. `trim` and the methods for snapshots may overlap with `persist`.

    A storage keeps no more than it needs: when a snapshot becomes current, older snapshots are
    deleted, and so is the part of the log that it has replaced. Of the other snapshots it keeps the
    newest `SPARE_SNAPSHOTS_MAX`.

    It also keeps the *applied record*, about a kilobyte with which a server finds out after a crash
    that edited code would replay its log differently. The record has its own checksums.
    """

    @property
    def state_directory(self) -> Path | None:
        """A folder within this server's own directory, such as `data/state`; it need not exist.

        A machine that is `OnDisk` keeps its files in it. Beside it, the server saves a differing
        state before its repair, and looks for the file of `quorum accept`. None does without these.
        """
        ...

    @property
    def is_full(self) -> bool:
        """True while room is short. The server then keeps no old entries for lagging followers."""
        ...

    async def load(self) -> Recovered:
        """Read back the durable state. Raise `CorruptJournal` if it is damaged; never guess.

        `Recovered.server_id` is drawn when the storage is created (`new_server_id`), and never
        changes. By this ID the other servers notice that a server has lost its storage. Until the
        first snapshot, `Recovered.mark` has the index 0 and the founding members, if any.
        """
        ...

    def persist_nowait(self, order: Persist) -> bool:
        """Make a write durable if that takes less time than a task switch; else return False.

        The event loop is blocked meanwhile, so a storage must limit this time, also when its disk
        stalls. After False the driver calls `persist` with a batch that begins with this write.
        False is always a correct answer.
        """
        ...

    async def persist(self, batch: Sequence[Persist]) -> None:
        """Make a batch of `Persist` effects durable before returning, with one write and one sync.

        After an error no later call may succeed: a failed sync may have dropped data that a second
        sync would report as written. The exception is `DiskFull`, which says that the batch can be
        repeated after a trim, or when space has become free; see `COMPACTIONS_MAX`.
        """
        ...

    async def save_snapshot(self, mark: SnapshotMark, data: SnapshotData) -> None:
        """Make a snapshot durable, without changing the log.

        It becomes current by `trim` (a snapshot of this server) or by `Persist.reset` (one that the
        leader sent); until then `load` returns the older one. Chunks are consumed in a worker
        thread, and are never in memory all at once. An error that they raise is raised here. Raise
        `SnapshotFailed` if the snapshot was not saved and nothing else has changed; any other error
        stops the server.
        """
        ...

    async def receive_snapshot(self, mark: SnapshotMark) -> IncomingSnapshot:
        """Begin to store a snapshot that another server sends in pieces."""
        ...

    async def open_snapshot(self, mark: SnapshotMark) -> StoredSnapshot:
        """Check the saved snapshot with this mark, and open it. Raise `StorageError`."""
        ...

    async def trim(self, order: Trim) -> None:
        """Make a local snapshot the current one; delete older snapshots and old log entries."""
        ...

    async def load_applied(self) -> bytes:
        """Return the applied record, or no bytes if there is none."""
        ...

    async def save_applied(self, record: bytes) -> None:
        """Replace the applied record durably; the end of a longer one may stay. Raise `OSError`."""
        ...

    def note_applied(self, beginning: bytes) -> None:
        """Overwrite the beginning of the saved record, and keep its rest. Raise `OSError`.

        It is called before each answer, and blocks the event loop. The bytes must survive a kill of
        the process, but not a power cut: write them to the operating system, without a sync.
        """
        ...

    async def sync_applied(self) -> None:
        """Make durable what `note_applied` has written. Raise `OSError`."""
        ...

    async def close(self) -> None:
        """Release all files. No other call may follow."""
        ...


def check_complete(storage: Storage) -> None:
    """Raise `ConfigError` if a part of `Storage` is missing, which a server may need only later."""
    required = [name for name in vars(Storage) if not name.startswith("_")]
    if missing := [name for name in required if not hasattr(storage, name)]:
        raise ConfigError(
            f"{type(storage).__name__} lacks {', '.join(missing)}, so no server can start on it: "
            f"add them as `quorum.storage.Storage` describes, and run `STORAGE_CHECKS`"
        )
