"""Rejects commits before they fill the disks, so that the servers can keep serving reads.

A commit cannot be rejected once it is in the log, so the writer's server first checks that it and a
majority have enough disk space. Servers report their free space through the log whenever it changes
significantly. A minority with full disks delays nobody: it falls behind and catches up once space
is freed.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Event
from typing import Any, Final

import cbor2
import trio
from attrs import evolve

import quorum
from quorum_sqlite.frames import MEMORY_PAGES_MAX
from quorum_sqlite.machine import RECENT_FRAMES_MAX, Step
from quorum_sqlite.protocol import PAGE, NoRoom
from quorum_sqlite.schedules import PagesAndSchedules, is_call
from quorum_sqlite.writer import Writer, log

FLOOR_BYTES: Final = 16 << 20
"""Commits leave this much space free, besides that for the next checkpoint."""

LOG_BYTES_MAX: Final = 48 << 20
"""The logs grow by no more than this during a commit, because checkpoints shorten them."""

HEADER_BYTES: Final = 1 << 20
"""The space that is assumed for a checkpoint besides its pages."""

WATCH_SECONDS: Final = 0.5
"""A server checks its free space this often."""

REPORT_RATIO: Final = 1.25
"""A server reports its free space again when it has grown or shrunk by this factor."""

_WAITING: Final = (
    "The disk of this server is full, so it is behind the others. Free some space, and it goes on."
)


def _free_bytes(directory: Path) -> int:
    return shutil.disk_usage(directory).free


class DiskAwareMachine(PagesAndSchedules):
    """Waits for the disk space that committed entries need, and so does not stop its server."""

    def __init__(self) -> None:
        super().__init__()
        self.is_waiting = False
        self.stopping = Event()
        """Set this to end the wait."""

    def apply(self, entries: quorum.lowlevel.Entries) -> list[Any]:
        """See `StateMachine.apply`."""
        # Counting the pages means to decode the entries twice, so do it only if space is short.
        if _free_bytes(self.directory) < self._bytes_to_apply(RECENT_FRAMES_MAX):
            pages = sum(map(_count_pages, entries.payloads))
            if _free_bytes(self.directory) < self._bytes_to_apply(pages):
                with suppress(quorum.errors.DiskFull):
                    self.sync(entries.first - 1)  # the server cannot order this during the wait
                self._wait_for_free_bytes(lambda: self._bytes_to_apply(pages))
        return super().apply(entries)

    def _bytes_to_apply(self, pages: int) -> int:
        """Return the space for this many further pages. Those of small commits stay in memory."""
        staged = len(self._staged) + pages
        recent = self.file.changes.length
        is_small = staged <= MEMORY_PAGES_MAX and staged + recent < RECENT_FRAMES_MAX
        if not pages or (is_small and not self.redo_log.has_skipped):
            return 0
        return self.checkpoint_bytes() + 3 * pages * PAGE + FLOOR_BYTES // 4

    def checkpoint_bytes(self) -> int:
        """Return the space that is needed until all frames are in the database file."""
        growth = max(0, self.state.count - self.file.stored_count())
        return self._sync_bytes() + PAGE * (growth + len(self._staged))

    def _sync_bytes(self) -> int:
        changes = self.file.changes
        waiting = sum(
            frames.file.unwritten for frames in (*changes.closed, changes.recent, self._staged)
        )
        return PAGE * waiting + HEADER_BYTES

    def sync(self, index: int) -> None:
        """See `OnDisk.sync`. On a full disk the checkpoint is deferred, and the log is kept."""
        if _free_bytes(self.directory) < self._sync_bytes():
            raise quorum.errors.DiskFull(
                f"{self.directory} has no room for a checkpoint: free some space"
            )
        super().sync(index)

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `StateMachine.restore_chunks`."""

        def when_space_is_free() -> Iterator[bytes]:
            for chunk in chunks:
                self._wait_for_free_bytes(lambda: FLOOR_BYTES // 4)
                yield chunk

        return super().restore_chunks(when_space_is_free())

    def _wait_for_free_bytes(self, needed: Callable[[], int]) -> None:
        """Wait for `needed()` free bytes. That number shrinks while frames are being copied."""
        while _free_bytes(self.directory) < (size := needed()):
            if not self.is_waiting:
                self.is_waiting = True
                log.error("%s It needs %d MB in %s", _WAITING, 1 + size // 10**6, self.directory)
            if self.stopping.wait(WATCH_SECONDS):
                raise quorum.errors.DiskFull(_WAITING)
        self.is_waiting = False


def _count_pages(payload: bytes) -> int:
    steps = [] if is_call(payload) else cbor2.loads(payload)[1]
    return sum(len(step[-1]) for step in steps if step[0] == Step.WRITE)


class DiskSpace:
    """Knows how many bytes each server can store before its free space is down to the floor."""

    def __init__(self, machine: DiskAwareMachine, writer: Writer, name: str) -> None:
        self._machine = machine
        self._writer = writer
        self._name = name
        self._voters: Sequence[str] = ()
        self._had_free_space = True
        self._compacted_id = b""
        """The state for which this server has last taken a checkpoint to free space."""

    def _local_free_bytes(self) -> int:
        machine = self._machine
        return max(0, _free_bytes(machine.directory) - machine.checkpoint_bytes() - FLOOR_BYTES)

    def why_behind(self) -> str:
        """Explain why a transaction waits for the earlier commits."""
        return _WAITING if self._machine.is_waiting else self._writer.why_behind()

    def amend(self, statistics: quorum.lowlevel.Statistics) -> quorum.lowlevel.Statistics:
        """Report a server that is waiting for disk space as stalled, and therefore not ready."""
        return evolve(statistics, stalled=True) if self._machine.is_waiting else statistics

    def check(self, size: int) -> None:
        """Raise `NoRoom` unless this server and a majority can store a commit of this size."""
        # It goes into frames and into the database file, and passes through the two logs.
        needed = 2 * size + min(2 * size, LOG_BYTES_MAX)
        voters = self._voters
        written = max(0, size - MEMORY_PAGES_MAX * PAGE)  # this server has these frames already
        free_by_server = self._machine.state.room | {self._name: self._local_free_bytes() + written}
        full = [name for name in voters if free_by_server.get(name, needed) < needed]
        if free_by_server[self._name] < needed or (full and 2 * len(full) >= len(voters)):
            raise NoRoom(
                f"The commit needs over {(FLOOR_BYTES + needed) // 10**6} MB of free space, and "
                f"there is less at {', '.join(full or [self._name])}. It has changed nothing. "
                "Free some space, or write in smaller transactions."
            )

    async def watch(self, server: quorum.Server) -> None:
        """Poll the free space and act on it, until cancelled."""
        try:
            while True:
                self._voters = server.statistics().members.voters
                free_bytes = await trio.to_thread.run_sync(
                    self._local_free_bytes, abandon_on_cancel=True
                )
                if self._had_free_space and not free_bytes:
                    text = "This server refuses commits until the disk of %s has more free space"
                    log.warning(text, self._machine.directory)
                self._had_free_space = free_bytes > 0
                with suppress(quorum.ProposalError, quorum.errors.SnapshotFailed):
                    await self._handle_low_space(server, free_bytes)
                await trio.sleep(WATCH_SECONDS)
        finally:
            self._machine.stopping.set()

    async def _handle_low_space(self, server: quorum.Server, free_bytes: int) -> None:
        state = self._machine.state
        has_peers = len(self._voters) > 1
        if self._machine.is_waiting and server.is_leader and has_peers:
            await server.transfer_leadership()  # or its backlog would stop all writers
        reported = state.room.get(self._name)
        should_report = reported is None or max(free_bytes, reported) > REPORT_RATIO * min(
            free_bytes, reported
        )
        if should_report and has_peers:
            await server.propose(self._writer.entry(Step.ROOM, free_bytes))
        if free_bytes < FLOOR_BYTES and state.id != self._compacted_id:
            self._compacted_id = state.id
            with trio.move_on_after(WATCH_SECONDS):
                await server.take_snapshot(keep_tail=False)  # this frees the space of the logs
