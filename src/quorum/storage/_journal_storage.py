"""Disk storage consisting of a segmented journal and snapshot files.

Each batch of `Persist`s is one record, one write and one fsync, so term, vote, a truncation and new
entries become durable atomically. `quorum.storage._journal_files` does the work; this module runs
each call in a thread, so that a slow disk never blocks the event loop.

After a failed write or fsync, the storage rejects all further calls: Linux may have dropped the
data, and a second fsync would report success (Rebello et al., ATC 2020). A restart recovers.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from functools import partial
from logging import WARNING
from pathlib import Path
from random import Random
from time import perf_counter
from typing import Protocol, TypeVar

import trio

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import Members, NodeId, SnapshotMark
from quorum._log import log_event
from quorum._machine.state_machine import SnapshotData
from quorum._timing import WARNING_SECONDS, Histogram, WarningLimit
from quorum.errors import (
    AlreadyBootstrapped,
    ConfigError,
    CorruptJournal,
    DiskFull,
    SnapshotFailed,
    StorageError,
    UnsupportedFormat,
    WrongDirectory,
)
from quorum.storage import COMPACTIONS_MAX, first_mark, new_server_id
from quorum.storage._disk import Disk, RealDisk
from quorum.storage._journal_files import (
    FILL_BYTES,
    SEGMENT_BYTES,
    STATE_FOLDER,
    JournalFiles,
    Layout,
    Report,
)
from quorum.storage._replay import LogMetadata
from quorum.storage._segment_writer import NO_SPACE
from quorum.storage._snapshot_file import Draft, SnapshotFile
from quorum.storage._worker_thread import Job, WorkerThread

T = TypeVar("T")

FAST_WRITE_SECONDS = 1e-3
"""If a write and its sync are expected to be faster than this, the event loop blocks for them.

That is cheaper than a wake-up from the thread, which takes 100 to 400 µs on busy processors. The
loop blocks for at most twice this time.
"""

FAST_WRITE_ENTRIES_MAX = 32
"""The loop never blocks for a write of more entries, because it then has other work to do."""

WRITES_PER_PROBE = 64
"""While writes seem slow (up to ten times `FAST_WRITE_SECONDS`), the loop still blocks for one
write in this many.

That corrects the estimate. While the loop runs, the measured time includes the thread's wait for
the GIL, so writes seem slower than they are.
"""

CLOSE_SECONDS_MAX = 10.0
"""Seconds that `close` waits for a pending write. After that the thread closes the files itself."""

# Each write moves the estimated duration up or down by this factor, so the estimate follows the
# median.
_ESTIMATE_FACTOR = 1.25


class _InThread(Protocol):
    """Runs a blocking call."""

    async def __call__(self, call: Callable[[], T], /) -> T: ...


class JournalSnapshot:
    """A `StoredSnapshot` in a file, read in threads."""

    def __init__(self, file: SnapshotFile, in_thread: _InThread) -> None:
        self.size = file.size
        self._file = file
        self._in_thread = in_thread

    async def read(self, offset: int, size: int) -> bytes:
        """See `StoredSnapshot.read`."""
        try:
            return await self._in_thread(partial(self._file.read, offset, size))
        except OSError as error:
            raise StorageError(f"a snapshot cannot be read: {_describe(error)}") from error

    def close(self) -> None:
        """See `StoredSnapshot.close`."""
        self._file.close()


class JournalIncoming:
    """An `IncomingSnapshot` in a file, written in threads."""

    def __init__(self, draft: Draft, save: Callable[[Draft], None], in_thread: _InThread) -> None:
        self._draft = draft
        self._save = save
        self._in_thread = in_thread

    @property
    def size(self) -> int:
        """See `IncomingSnapshot.size`."""
        return self._draft.size

    async def write(self, data: bytes) -> None:
        """See `IncomingSnapshot.write`."""
        await self._in_thread(partial(self._draft.write, data))

    async def save(self) -> None:
        """See `IncomingSnapshot.save`."""
        await self._in_thread(partial(self._save, self._draft))

    def discard(self) -> None:
        """See `IncomingSnapshot.discard`."""
        self._draft.discard()


class JournalStorage:
    """Stores a server's state in a directory. Each instance is used once, from load to close.

    Failures raise `StorageError`. They are fatal, except for `DiskFull`, `SnapshotFailed` and
    errors from `open_snapshot`.
    """

    def __init__(
        self,
        data_dir: str | Path,
        *,
        name: NodeId,
        cluster: str,
        members: Members | None = None,
        sync: bool = True,
        segment_bytes: int = SEGMENT_BYTES,
        fill_bytes: int = FILL_BYTES,
        disk: Disk | None = None,
        in_thread: bool = True,
        random: Random | None = None,
    ) -> None:
        """Prepare to use a directory; nothing is changed before `load`.

        Args:
            data_dir: this server's exclusive data directory, created if necessary.
            name: the server's name.
            cluster: the cluster's name.
            members: the members to bootstrap the cluster with, used only if the directory is empty.
                On later starts, different names are rejected or, once the membership has changed,
                ignored with a warning. Omit this, or leave it empty, on a server that will be added
                to a running cluster.
            sync: False skips fsync. Writes are faster, but a power failure may lose or corrupt the
                journal.
            segment_bytes: the size at which the journal starts a new segment file.
            fill_bytes: how much disk space to preallocate for the log at a time. Four times this
                amount, plus the size of a snapshot, is reserved for compaction on a full disk.
            disk: a simulated disk, for tests.
            in_thread: False makes all calls block the event loop, for tests with a simulated disk.
            random: generates the server ID for an empty directory. Defaults to the operating
                system's random source.

        Raises:
            ConfigError: the path is empty, or the members do not include this server.

        """
        if data_dir == "":  # as from an unset variable; `Path` would take the working directory
            raise ConfigError("data_dir is empty: give the path of a directory")
        mark = first_mark(members)
        if members is not None and members.everyone and name not in members.everyone:
            raise ConfigError(
                f"the cluster is to be bootstrapped with {', '.join(members.everyone)}, without "
                f"this server, {name}: correct the names, or leave the members out on a server "
                f"that is to be added later"
            )
        # The application may change its working directory later.
        path = Path(data_dir).absolute() if disk is None else Path(data_dir)
        layout = Layout(path, name, cluster, sync, segment_bytes, fill_bytes)
        metadata = LogMetadata(mark=mark, server_id=new_server_id(random))
        self.report: Report | None = None
        self.name: NodeId = name
        self.cluster: str = cluster
        self.state_directory: Path | None = (
            layout.directory / STATE_FOLDER if disk is None else None
        )
        """The directory for an `OnDisk` state machine; None on a simulated disk."""
        self._write_times = Histogram()
        self._slow_write_warnings = WarningLimit()
        self._layout = layout
        disk = disk if disk is not None else RealDisk()
        self._files = JournalFiles(layout, metadata, disk, bootstrap_members=members)
        self._closed_reason = "the journal is not open: load it first"
        """The reason why no call is accepted; empty while the storage is open."""
        self._is_threaded = in_thread
        self._thread = WorkerThread(f"journal of {name}")
        self._pending_job_count = 0
        """Calls that the thread has not finished."""
        self._pending_write: Job[None] | None = None
        """A write that `persist_nowait` began and did not wait for."""
        self._disk_full_count = 0
        """How often in a row `persist` has found the disk full."""
        self._write_seconds = 2 * FAST_WRITE_SECONDS
        self._write_count = 0

    @property
    def is_full(self) -> bool:
        """True if a write has found the disk full since the last trim; see `Storage.is_full`."""
        return self._files.reserve.is_disk_full

    async def load(self) -> Recovered:
        """Lock the directory and recover its durable state; see `Storage.load`.

        Also raises `WrongDirectory`, `UnsupportedFormat`, or `StorageError` if the directory is in
        use.
        """
        recovered, self.report = await self._call(self._files.load)
        self._closed_reason = ""
        if self.report.dropped_bytes:
            log_event(
                WARNING,
                "journal_cut",
                "%(server)s has cut %(bytes)d bytes of an incomplete write off its journal, which "
                "now ends at entry %(index)d. After a crash that is normal. Otherwise check the "
                "disk: it has damaged the last write, which only the other servers have now",
                server=self.name,
                bytes=self.report.dropped_bytes,
                index=recovered.entries.last,
            )
        return recovered

    def persist_nowait(self, order: Persist) -> bool:
        """See `Storage.persist_nowait`. Blocks only for writes that are expected to be fast."""
        if self._pending_job_count or self._pending_write is not None:
            return False
        self._check_open()
        try:
            return self._write_now(order)
        except DiskFull:
            return False  # `persist` reports it

    def _write_now(self, effect: Persist) -> bool:
        call = partial(self._close_on_error, lambda: self._persist((effect,)))
        if not self._is_threaded:
            call()
            return True
        is_fast = self._is_fast_write(effect)
        job = self._thread.start(call)
        if is_fast and job.ends_within(2 * FAST_WRITE_SECONDS):
            job.result_now()
            return True
        self._pending_write = job
        return False

    async def persist(self, batch: Sequence[Persist]) -> None:
        """See `Storage.persist`."""
        try:
            # `persist_nowait` has already started the first write of this batch.
            if self._pending_write is not None:
                job, self._pending_write = self._pending_write, None
                await self._wait(job)
                batch = batch[1:]
            if batch:
                self._check_open()
                await self._call(partial(self._persist, batch))
        except DiskFull:
            self._disk_full_count += 1
            if self._disk_full_count > COMPACTIONS_MAX:
                await self._call(self._files.reserve.release_for_log)
            raise
        self._disk_full_count = 0

    async def trim(self, order: Trim) -> None:
        """See `Storage.trim`."""
        self._check_open()
        if await self._call(partial(self._files.trim, order)):
            await self._call_in_other_thread(
                partial(self._close_on_error, self._files.delete_unneeded)
            )

    async def save_snapshot(self, mark: SnapshotMark, data: SnapshotData) -> None:
        """See `Storage.save_snapshot`."""
        self._check_open()
        chunks = (data,) if isinstance(data, bytes) else data
        await self._try_snapshot(mark, partial(self._files.save_snapshot, mark, chunks))

    async def receive_snapshot(self, mark: SnapshotMark) -> JournalIncoming:
        """See `Storage.receive_snapshot`."""
        self._check_open()
        draft = await self._try_snapshot(mark, partial(self._files.draft_snapshot, mark))
        return JournalIncoming(draft, self._files.save_draft, partial(self._try_snapshot, mark))

    async def open_snapshot(self, mark: SnapshotMark) -> JournalSnapshot:
        """See `Storage.open_snapshot`."""
        file = await self._call_in_other_thread(partial(self._files.open_snapshot, mark))
        return JournalSnapshot(file, self._call_in_other_thread)

    async def load_applied(self) -> bytes:
        """See `Storage.load_applied`."""
        return await self._call(self._files.load_applied)

    async def save_applied(self, record: bytes) -> None:
        """See `Storage.save_applied`."""
        await self._call_in_other_thread(partial(self._files.save_applied, record))

    def note_applied(self, beginning: bytes) -> None:
        """See `Storage.note_applied`. Writes only to the page cache."""
        self._files.note_applied(beginning)

    async def sync_applied(self) -> None:
        """See `Storage.sync_applied`."""
        await self._call_in_other_thread(self._files.sync_applied)

    async def close(self) -> None:
        """See `Storage.close`."""
        self._closed_reason = self._closed_reason or "the journal is closed"
        if not self._is_threaded:
            self._files.close()
            return
        closing = self._thread.start(self._files.close)
        self._thread.close()
        with trio.move_on_after(CLOSE_SECONDS_MAX, shield=True) as timeout_scope:
            await closing.result()
        if timeout_scope.cancelled_caught:
            log_event(
                WARNING,
                "storage_stalled",
                "the disk of %(directory)s has not answered for %(seconds)d s; the directory stays "
                "locked until it does, or until this process ends",
                directory=str(self._layout.directory),
                seconds=CLOSE_SECONDS_MAX,
            )

    # Threads.

    async def _call(self, call: Callable[[], T]) -> T:
        """Run a call after all earlier ones. If it fails, this storage becomes unusable."""
        guarded = partial(self._close_on_error, call)
        if not self._is_threaded:
            return guarded()
        return await self._wait(self._thread.start(guarded))

    async def _wait(self, job: Job[T]) -> T:
        self._pending_job_count += 1
        try:
            return await job.result()
        finally:
            self._pending_job_count -= 1

    async def _call_in_other_thread(self, call: Callable[[], T]) -> T:
        """Run a call in another thread: work on snapshots takes long, and must not delay writes."""
        return await trio.to_thread.run_sync(call) if self._is_threaded else call()

    async def _try_snapshot(self, mark: SnapshotMark, call: Callable[[], T]) -> T:
        try:
            return await self._call_in_other_thread(call)
        except OSError as error:
            raise SnapshotFailed(
                f"the snapshot at index {mark.index} was not saved: {_describe(error)} "
                f"({self._layout.directory}). The one before it and the log are as they were; "
                f"the log grows until one can be saved"
            ) from error

    def _is_fast_write(self, effect: Persist) -> bool:
        """Return whether the event loop should wait for this write."""
        if effect.reset is not None or (
            effect.entries is not None and len(effect.entries.terms) > FAST_WRITE_ENTRIES_MAX
        ):
            return False
        bound = (
            FAST_WRITE_SECONDS if self._write_count % WRITES_PER_PROBE else 10 * FAST_WRITE_SECONDS
        )
        return self._write_seconds < bound or not self._layout.sync

    def _persist(self, batch: Sequence[Persist]) -> None:
        started_at = perf_counter()
        seconds = self._files.persist(batch)
        self._report_write(perf_counter() - started_at)
        if self._write_count % WRITES_PER_PROBE == 0:
            self._write_seconds = seconds
        else:
            self._write_seconds *= (
                _ESTIMATE_FACTOR if seconds > self._write_seconds else 1 / _ESTIMATE_FACTOR
            )
        self._write_count += 1

    def _report_write(self, seconds: float) -> None:
        """Count a write. It is timed in its thread, where a busy event loop adds nothing to it."""
        self._write_times.observe(seconds)
        if seconds > WARNING_SECONDS and self._slow_write_warnings.allows():
            text = (
                "a write to the journal in %(directory)s took %(seconds).1f s: check the disk, "
                "and what else uses it"
            )
            directory = str(self._layout.directory)
            log_event(WARNING, "slow_write", text, directory=directory, seconds=seconds)

    # Errors.

    def _close_on_error(self, call: Callable[[], T]) -> T:
        """Run a call; after an error that may have changed something, accept no more calls."""
        try:
            return call()
        except (AlreadyBootstrapped, CorruptJournal, DiskFull, UnsupportedFormat, WrongDirectory):
            raise  # nothing was changed
        except Exception as error:
            raise self._fail(error) from error
        except BaseException:
            self._closed_reason = "a write was interrupted: restart this server"
            raise

    def _check_open(self) -> None:
        if self._closed_reason:
            raise StorageError(self._closed_reason)

    def _fail(self, error: Exception) -> StorageError:
        """Close this storage for calls, and return the error that says why."""
        path = self._layout.directory
        match error:
            case StorageError():
                self._closed_reason = str(error)
            case OSError(errno=errno.ENOSPC | errno.EDQUOT):
                self._closed_reason = (
                    f"{_describe(error)} for {path}. This server acknowledges nothing more; what "
                    "it acknowledged is safe. Free some space, then restart it"
                )
            case PermissionError():
                self._closed_reason = (
                    f"{path} cannot be used: {_describe(error)}. What this server acknowledged is "
                    "safe. Give the directory and its files to the server's user, then restart it"
                )
            case _:
                self._closed_reason = (
                    f"{path} failed: {_describe(error)}. This server acknowledges nothing more; "
                    "what it acknowledged is safe. Repair the disk, then restart it"
                )
        return StorageError(self._closed_reason)


def _describe(error: Exception) -> str:
    """Describe an error. An `OSError` is shown as text, because its `repr` lacks the file name."""
    if not isinstance(error, OSError):
        return f"{error!r}"
    return "no space is left" if error.errno in NO_SPACE else f"{error}"


def write_times_of(storage: object) -> Histogram | None:
    """Return the durations of a journal's writes; None for any other storage."""
    if not isinstance(storage, JournalStorage):
        return None
    return storage._write_times  # noqa: SLF001 - not a part of the public interface
