"""Decides where a state machine runs, and where it keeps its state.

An ordinary state machine runs in the event loop, and its snapshots are in the storage. A state
machine that sets `in_thread` has a dedicated thread, which runs all calls to it in order.

A state machine that is `OnDisk` has a thread too, and keeps its state in a subdirectory of the data
directory. In place of a snapshot the storage gets a *checkpoint*: a few bytes recording that the
machine's own files durably contain the state up to this entry. Two rules make this crash-safe:

1. The state machine is synced before a checkpoint is saved, so the log retains every entry that the
   machine could lose.
2. The state machine gets entries and snapshots only when they are durable in the storage, so it is
   never ahead of the log.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from threading import Thread
from typing import BinaryIO, Final, TypeVar

import trio
from attrs import evolve

from quorum._config import Config
from quorum._core.events import Recovered
from quorum._core.log import Log
from quorum._core.messages import Index, SnapshotMark
from quorum._machine.sessions import Sessions
from quorum._machine.state_machine import OnDisk, StateMachine
from quorum._server.applying.observer import OBSERVER, Observer
from quorum._server.applying.watchdog import Watchdog
from quorum._server.busy_clock import busy_clock
from quorum.errors import (
    ConfigError,
    DiskFull,
    MachineFailed,
    QuorumError,
    SnapshotFailed,
    StorageError,
    how_to_rejoin,
)
from quorum.storage import Storage, StoredSnapshot
from quorum.storage._disk import RealDisk
from quorum.storage._worker_thread import Job, WorkerThread
from quorumkit._system import open_file

T = TypeVar("T")

CHECKPOINT: Final = b"quorum.checkpoint/1\n"
"""The data of the snapshot that stands for the state of an on-disk state machine."""

ON_DISK_SNAPSHOT_BYTES: Final = 16 << 20
"""The default `Config.snapshot_bytes` for on-disk state machines, whose checkpoints are cheap."""

BLOCKING_SECONDS_MAX: Final = 0.005
"""How long the event loop blocks for a call in the state machine's thread before awaiting it.

Blocking saves a wake-up of the loop, and the thread need not compete for the GIL.
"""

CLOSE_SECONDS_MAX: Final = 10.0
"""Seconds that a stopping server waits for its state machine's thread."""

READERS_MAX: Final = 8
"""Reads that may be queued in the state machine's thread, ahead of a command. Other reads wait."""

BYTES_PER_SECOND: Final = 1 << 20
"""Commands count as work at the bandwidth of a slow disk or link, which no clock here can measure.

That does not slow down fast ones, because a caller counts no more than the latency of its call.
"""

_REPAIR: Final = how_to_rejoin("its data directory")


class MachineHost:
    """Makes the calls to one state machine."""

    def __init__(self, machine: StateMachine) -> None:
        if isinstance(machine, Sessions) and isinstance(machine.machine, OnDisk):
            raise ConfigError(
                "`Sessions` are kept in memory, so a restart would lose those of a machine on "
                "disk: store request IDs in the machine"
            )
        self.machine = machine
        self.index: Index = 0
        """The last entry that an on-disk state machine has applied.

        Only the state machine's thread sets this.
        """
        self.directory: Path | None = None
        """The directory of an on-disk state machine; None if its snapshots are in the storage."""
        self.observer: Observer | None = OBSERVER.get()
        self.watchdog: Watchdog = Watchdog()
        is_threaded = machine.in_thread and self.observer is None
        self.thread = WorkerThread("state machine") if is_threaded else None
        self._on_disk = machine if isinstance(machine, OnDisk) else None
        self._readers = trio.CapacityLimiter(READERS_MAX)
        self._export_ids = count()
        self._node = "NAME"
        self._busy_clock = busy_clock()
        self.applied_bytes: int = 0

    # Start and stop.

    async def open(self, storage: Storage) -> None:
        """Open an on-disk state machine. Load the storage first, to lock the data directory."""
        if self._on_disk is None:
            return
        self.directory = storage.state_directory
        self._node = getattr(storage, "name", self._node)
        if self.directory is not None:
            self.thread = self.thread or WorkerThread("state machine")
        try:
            await self.call(self._open)
        except QuorumError:
            raise
        except Exception as error:
            raise MachineFailed(
                f"the state machine raised {error!r:.300} while opening {self.directory}. {_REPAIR}"
            ) from error

    def _open(self) -> None:
        assert self._on_disk is not None
        if self.directory is not None:
            RealDisk().make_directory(self.directory)
            for path in self.directory.glob("export-*"):
                path.unlink()
        self.index = self._on_disk.open(self.directory)

    def adapt(self, config: Config) -> Config:
        """Return the settings, with a shorter log if the state machine is on disk."""
        if self.directory is None or config.snapshot_bytes != Config().snapshot_bytes:
            return config
        return evolve(config, snapshot_bytes=ON_DISK_SNAPSHOT_BYTES)

    def bytes_on_disk(self) -> int:
        """Return the size of an on-disk state machine's files. Call this in its thread."""
        assert self.directory is not None
        size = 0
        for folder, _, names in os.walk(self.directory):
            for name in names:
                with suppress(OSError):  # a temporary file may be gone by now
                    size += Path(folder, name).stat().st_size
        return size

    def applied_mark(self, recovered: Recovered) -> SnapshotMark | None:
        """Return the mark of the last entry that an on-disk state machine has applied.

        Return None if the state machine is in memory, is empty, or is older than the storage's
        snapshot.
        """
        if self.directory is None:
            return None
        if self.index > recovered.entries.last:
            raise StorageError(
                f"the state in {self.directory} has entry {self.index}, but the log ends at "
                f"{recovered.entries.last}, so they do not belong together. "
                f"{self._recovery_advice()}"
            )
        if self.index < max(1, recovered.mark.index):
            return None
        return Log(recovered.mark, recovered.entries, recovered.base_term).mark_at(self.index)

    def _recovery_advice(self) -> str:
        """Return the steps for an intact state that does not fit the log."""
        assert self.directory is not None
        data_directory = self.directory.parent
        return (
            f"That happens in a file-level copy of a running server. If the other servers are a "
            f"healthy majority, move everything out of {data_directory}, and start this server "
            f"again. If this is the best copy that is left, make it a new cluster with "
            f"`quorum recover {data_directory} --members {self._node} --yes`"
        )

    async def close(self) -> None:
        """Wait for the call in progress, and close an on-disk state machine."""
        if self.thread is None:
            return self._close()
        closing = self.thread.start(self._close)
        self.thread.close()
        with trio.move_on_after(CLOSE_SECONDS_MAX, shield=True):
            await closing.result()
        return None

    def _close(self) -> None:
        if self._on_disk is not None:
            self._on_disk.close()

    # Calls.

    async def call(self, function: Callable[[], T], *, is_awaited: bool = True) -> T:
        """Call a function where the state machine runs, after all calls that were made before.

        With `is_awaited`, the event loop blocks for up to `BLOCKING_SECONDS_MAX`, to cut latency.
        Pass False if no caller waits for it, so that a follower's replies are not delayed.
        """
        if self.thread is None:
            return function()
        job = self.start(function)
        if is_awaited and job.ends_within(BLOCKING_SECONDS_MAX):
            return job.result_now()
        return await self.result_of(job)

    async def call_on_whole_state(self, function: Callable[[], T]) -> T:
        """Like `call`, but keep a large state out of the event loop. Apply nothing meanwhile."""
        if self.thread is None and self.machine.is_large():
            return await trio.to_thread.run_sync(function)
        return await self.call(function)

    def start(self, function: Callable[[], T]) -> Job[T]:
        """Queue a call in the state machine's thread."""
        assert self.thread is not None
        return self.thread.start(partial(self.watchdog.run, function))

    def result_of(self, job: Job[T]) -> Awaitable[T]:
        """Wait for a call in the state machine's thread."""
        return self._busy_clock.wait_for(job.result())

    def busy_seconds(self) -> float:
        """Return the server's work so far. Only the difference between two readings has meaning."""
        return self._busy_clock.read() + self.applied_bytes / BYTES_PER_SECOND

    async def read_stale(self, function: Callable[[], T]) -> T:
        """Call a function that only reads a state machine that has a thread."""
        async with self._readers:  # so that commands wait for a bounded number of reads
            return await self.result_of(self.start(function))

    # Machines on disk.

    def sync(self, index: Index) -> None:
        """Make an on-disk state machine durable as of this entry. Call this in its thread."""
        if self._on_disk is None or self.directory is None:
            return
        try:
            self._on_disk.sync(index)
        except DiskFull:
            raise
        except Exception as error:
            raise MachineFailed(
                f"the state machine raised {error!r:.300} while syncing {self.directory}. The "
                "server stops, and the log has all that it acknowledged: free some space or repair "
                "the disk, then restart"
            ) from error
        self.index = index

    async def check_restorable(self, mark: SnapshotMark, snapshot: StoredSnapshot) -> None:
        """Raise `StorageError` if a snapshot that is to be restored is only a checkpoint."""
        if await is_checkpoint(snapshot):
            raise StorageError(
                f"the log begins after entry {mark.index}, but the state machine's own files have "
                f"only entry {self.index}: they were lost or replaced, and this server stops. "
                f"{self._recovery_advice() if self.index else _REPAIR}"
            )

    async def begin_export(self) -> tuple[Index, Callable[[], Awaitable[StoredSnapshot]]]:
        """Freeze a view of an on-disk state machine; return its index and an opener function."""
        machine = self._on_disk
        directory = self.directory
        assert machine is not None
        assert directory is not None

        def begin() -> tuple[Index, BinaryIO | Callable[[Path], None]]:
            return self.index, machine.export()

        async def open_export() -> StoredSnapshot:
            with _translate_export_errors(directory):
                if not callable(export):
                    return _ExportedSnapshot(export)
                path = directory / f"export-{next(self._export_ids)}"
                return _ExportedSnapshot(
                    await trio.to_thread.run_sync(_write_temporary_file, export, path)
                )

        with _translate_export_errors(directory):
            index, export = await self.call(begin)
        return index, open_export


async def is_checkpoint(snapshot: StoredSnapshot) -> bool:
    """Return whether a snapshot is only a reference to a state machine's on-disk state."""
    return snapshot.size == len(CHECKPOINT) and await snapshot.read(0, snapshot.size) == CHECKPOINT


@contextmanager
def _translate_export_errors(directory: Path) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise SnapshotFailed(
            f"no snapshot could be made in {directory}: {error!r:.300}. This server goes on; a "
            f"machine that copies its state for that needs as much free space"
        ) from error


def _write_temporary_file(write: Callable[[Path], None], path: Path) -> BinaryIO:
    """Return a copy that is open but deleted, so closing it frees its space."""
    try:
        write(path)
        return os.fdopen(open_file(path, os.O_RDONLY), "rb")
    finally:
        with suppress(FileNotFoundError):
            path.unlink()


class _ExportedSnapshot:
    """A `StoredSnapshot` that an on-disk state machine has opened. It has one reader at a time."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.size = file.seek(0, os.SEEK_END)

    async def read(self, offset: int, size: int) -> bytes:
        try:
            return await trio.to_thread.run_sync(self._read, offset, size)
        except Exception as error:
            raise StorageError(f"a snapshot cannot be read: {error}") from error

    def _read(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)

    def close(self) -> None:
        Thread(target=self._file.close, daemon=True).start()  # freeing gigabytes takes a while
