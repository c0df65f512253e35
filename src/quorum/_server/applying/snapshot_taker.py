"""Takes snapshots of the state machine and saves them, while commands are applied.

`StateMachine.snapshot` is called between two batches of commands, and the event loop is blocked
meanwhile. A state machine that returns chunks produces them in a storage thread, and a large state
is read by the `Offloader`. A snapshot that cannot be taken or saved is not fatal: the log keeps
everything since the last one, the error is logged, and the server retries after a delay.

For an on-disk state machine a checkpoint is saved instead (see
`quorum._server.applying.machine_host`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from logging import ERROR, WARNING
from math import inf
from time import perf_counter

import trio
from attrs import frozen

from quorum._core.events import Compacted, NotCompacted, SnapshotRequested
from quorum._core.messages import Index, SnapshotMark
from quorum._log import log_event
from quorum._machine.child_process import ChildLost
from quorum._machine.state_machine import SnapshotData, snapshot_bytes
from quorum._server.applying.machine_host import CHECKPOINT, MachineHost
from quorum._server.applying.offloader import Offloader
from quorum._server.applying.snapshot_schedule import SnapshotSchedule
from quorum._server.counters import Counters
from quorum._server.futures import Waiter
from quorum._server.inbox import Inbox
from quorum._timing import DISK_BYTES_PER_SECOND
from quorum.errors import DiskFull, SnapshotFailed, StorageError
from quorum.pending._futures import MakeError
from quorum.storage import Storage

RETRY_SECONDS_MIN = 10.0
RETRY_SECONDS_MAX = 600.0
"""The delay before a failed snapshot is retried. It doubles with each consecutive failure."""

SLOW_SECONDS = 0.1
"""If a snapshot blocks the event loop for longer, a warning is logged: it delays heartbeats."""

DISK_GRACE_FACTOR = 5
"""The disk counts as stalled if a snapshot takes longer than this multiple of `Config.disk_grace`,
plus the time for its bytes at `DISK_BYTES_PER_SECOND`.
"""

TAIL_BYTES_MIN = 256 << 10
"""A tail of this size is kept even if the snapshot is smaller: a restore interrupts service."""

CHECKPOINT_BYTES = 64 << 20
"""The size that is assumed for the sync of an on-disk state machine, whose real size is unknown."""


@frozen(eq=False)
class DiskWork:
    """One step of a snapshot that waits only for the disk, not for the state machine."""

    size: int
    """The bytes that the disk may have to write and read back."""

    def seconds_max(self, disk_grace: float) -> float:
        """Return the time after which the disk counts as stalled."""
        return DISK_GRACE_FACTOR * disk_grace + self.size / DISK_BYTES_PER_SECOND


class SnapshotTaker:
    """Takes and saves the snapshots of one state machine, one at a time."""

    def __init__(
        self,
        host: MachineHost,
        storage: Storage,
        offloader: Offloader,
        inbox: Inbox,
        counters: Counters,
        *,
        stagger_rank: Callable[[], int] = lambda: 0,
        wait_for_trims: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
    ) -> None:
        self._host = host
        self._machine = host.machine
        self._storage = storage
        self._wait_for_trims = wait_for_trims
        self._offloader = offloader
        self._inbox = inbox
        self._counters = counters
        self.schedule: SnapshotSchedule = SnapshotSchedule(inbox, stagger_rank)
        self._bytes_on_disk = 0
        """The size of an on-disk state at its last checkpoint."""
        self._closed = False
        self.why_not_saved: str = ""
        """See `Statistics.why_not_saved`."""
        self._backoff_seconds = RETRY_SECONDS_MIN
        """Seconds to wait after the next failure."""
        self._retry_at = -inf
        """The end of the present pause, on trio's clock."""
        self._current_waiters: list[Waiter] = []
        """Callers of `request` whose snapshot is being saved."""
        self._next_waiters: list[Waiter] = []
        """Callers of `request` for whom no snapshot has begun."""
        self._request_event = trio.Event()
        self.compact_through_index: Index | None = None
        """If set, snapshots keep no tail of the log, until one of them covers this index."""
        self.disk_work: DiskWork | None = None
        """The disk's current work for the present snapshot, if there is any.

        Worker threads set it too.
        """

    def request(self) -> Waiter:
        """Ask for a snapshot of everything applied so far; the result is its index.

        The waiter gets `SnapshotFailed` if it cannot be taken or saved.
        """
        waiter = Waiter()
        self._next_waiters.append(waiter)
        self._request_event.set()
        self._inbox.put(SnapshotRequested())
        return waiter

    def close(self, error: MakeError) -> None:
        """Abort the snapshot in progress; all callers get this error."""
        self._closed = True
        for waiter in (*self._current_waiters, *self._next_waiters):
            waiter.fail(error())
        self._current_waiters = []
        self._next_waiters = []

    async def take(self, mark: SnapshotMark, nursery: trio.Nursery) -> None:
        """Take a snapshot, and save it in the background. Apply nothing until this returns."""
        self._current_waiters, self._next_waiters = self._next_waiters, []
        self._request_event = trio.Event()
        self.schedule.begun()
        if self._host.directory is not None:
            try:  # any other error of a sync must stop the server
                await self._host.call(partial(self._sync, mark))
            except DiskFull as full:
                self.disk_work = None
                nursery.start_soon(self._fail, mark, SnapshotFailed(*full.args))
            else:
                nursery.start_soon(self._save, mark, CHECKPOINT)
            return
        try:
            if self._host.thread is not None:
                snapshot = await self._host.call(self._machine.snapshot)
            elif self._machine.is_large():
                snapshot = await self._offloader.read_machine(snapshot_bytes, self._machine)
            else:
                snapshot = self._take_inline()
            data = snapshot if isinstance(snapshot, bytes) else self._chunks(iter(snapshot))
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            nursery.start_soon(self._fail, mark, _snapshot_error(error))
            return
        nursery.start_soon(self._save, mark, data)

    def _sync(self, mark: SnapshotMark) -> None:
        """Make an on-disk state machine durable up to this snapshot, and record its size."""
        self.disk_work = DiskWork(CHECKPOINT_BYTES)
        self._host.sync(mark.index)
        self._bytes_on_disk = self._host.bytes_on_disk()

    def _take_inline(self) -> SnapshotData:
        started_at = perf_counter()
        snapshot = self._machine.snapshot()
        seconds = perf_counter() - started_at
        if seconds > SLOW_SECONDS:
            log_event(
                WARNING,
                "slow_snapshot",
                "the state machine took %(seconds).1f s for a snapshot, and this server did "
                "nothing else meanwhile, heartbeats included: return it in chunks, which are made "
                "in a thread (see quorum.lowlevel.StateMachine), or keep less in it",
                seconds=seconds,
            )
        return snapshot

    def skip(self, mark: SnapshotMark) -> None:
        """Do not take this snapshot; callers that wait get the next one."""
        self.schedule.ended(is_saved=False)
        self._inbox.put(NotCompacted(mark))
        if self._next_waiters:
            self._inbox.put(SnapshotRequested())

    def _chunks(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the state machine's chunks until the server stops; runs in a storage thread."""
        size = 0
        while not self._closed:
            self.disk_work = None
            try:
                chunk = next(chunks)
                if not isinstance(chunk, bytes):
                    raise TypeError(f"a chunk is bytes, not {type(chunk).__name__}")  # noqa: TRY301 - an error of the machine like any other
            except StopIteration:
                self.disk_work = DiskWork(size)
                return
            except ChildLost:
                raise
            except Exception as error:
                raise _snapshot_error(error) from error
            size += len(chunk)
            self.disk_work = DiskWork(size)
            yield chunk
        raise _SnapshotAborted

    async def _save(self, mark: SnapshotMark, data: SnapshotData) -> None:
        try:
            size = await self._write(mark, data)
        except _SnapshotAborted:
            return
        except ChildLost as error:
            self._offloader.stop_forking(error)
            self._next_waiters = self._current_waiters + self._next_waiters
            self._current_waiters = []
            self.skip(mark)
            # Without a request, the core would try again only after another entry.
            if not self._next_waiters:
                self._inbox.put(SnapshotRequested())
            return
        except SnapshotFailed as error:
            await self._fail(mark, error)
            return
        self._backoff_seconds = RETRY_SECONDS_MIN
        self._retry_at = -inf
        self.why_not_saved = ""
        self.schedule.ended(is_saved=True)
        self._counters.snapshots_taken += 1
        keep_tail = self.compact_through_index is None and not self._storage.is_full
        self._inbox.put(Compacted(mark, keep_tail, max(size, TAIL_BYTES_MIN)))
        if mark.index >= (self.compact_through_index or 0):
            self.compact_through_index = None
        while self._current_waiters:
            self._current_waiters.pop().settle(mark.index)

    async def _write(self, mark: SnapshotMark, data: SnapshotData) -> int:
        """Save a snapshot, and return about how many bytes a follower would receive for it."""
        self.disk_work = DiskWork(len(data) if isinstance(data, bytes) else 0)
        try:
            # Until its trim, the previous snapshot is a spare one, which newer ones may displace.
            await self._wait_for_trims()
            await self._storage.save_snapshot(mark, data)
            return await self._read_back(mark) + self._bytes_on_disk
        finally:
            self.disk_work = None

    async def _read_back(self, mark: SnapshotMark) -> int:
        """Check the saved snapshot before it replaces the log, and return its size."""
        try:
            with closing(await self._storage.open_snapshot(mark)) as snapshot:
                return snapshot.size
        except StorageError as error:
            raise SnapshotFailed(
                f"the snapshot at index {mark.index} cannot be read back, so the log is kept: "
                f"{error}"
            ) from error

    async def _fail(self, mark: SnapshotMark, error: SnapshotFailed) -> None:
        """Report a failure; after a pause, or on request, the core orders the next snapshot."""
        self._counters.snapshots_not_saved += 1
        self.why_not_saved = str(error)
        # An attempt that was requested during a pause is not logged, and does not lengthen it.
        if trio.current_time() >= self._retry_at:
            self._retry_at = trio.current_time() + self._backoff_seconds
            pause = self._backoff_seconds
            self._backoff_seconds = min(2 * self._backoff_seconds, RETRY_SECONDS_MAX)
            log_event(
                ERROR,
                "snapshot_not_saved",
                "%(error)s; the next attempt is in %(pause)d s at the latest",
                index=mark.index,
                error=str(error),
                pause=pause,
            )
        while self._current_waiters:
            self._current_waiters.pop().fail(SnapshotFailed(*error.args))
        with trio.move_on_at(self._retry_at):
            await self._request_event.wait()
        self.schedule.ended(is_saved=False)
        # Without a request, the core would try again only after another entry.
        self._inbox.put(SnapshotRequested())
        self._inbox.put(NotCompacted(mark))


class _SnapshotAborted(Exception):
    """The server is stopping, so the snapshot in progress is no longer needed."""


def _snapshot_error(error: Exception) -> SnapshotFailed:
    return SnapshotFailed(
        f"the state machine raised {error!r:.400} while taking a snapshot. This server goes on, "
        f"and its log grows until a snapshot succeeds. If a stored value is the cause, keep the "
        f"servers running, and replace or delete it with a command. If that needs new code, stop "
        f"all servers, add a command without changing the others, run `quorum accept` for each, "
        f"and start them again"
    )
