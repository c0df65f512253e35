"""The replicated state: the pages of one SQLite file, and the queue of writers.

This module runs no SQL. A write says "on state X, change these bytes, which gives state Y", and is
applied only to X. A late, duplicate or conflicting write therefore changes nothing, whichever
server leads. A write is also applied only within the turn in which it was made, so the parts of two
large writes never interleave, and a server that has lost its turn knows that its write has failed.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from functools import partial
from itertools import chain
from pathlib import Path
from threading import Condition
from typing import Any, BinaryIO, Final
from weakref import WeakValueDictionary

import cbor2
from attrs import asdict, define, field

from quorum.errors import DiskFull
from quorum.lowlevel import Entries, OnDisk, StateMachine
from quorum_sqlite.checkpoints import Checkpoints
from quorum_sqlite.frames import Frames, PageMap
from quorum_sqlite.pages import ZEROS, PageFile, Patches, View, patched, with_new_schema_cookie
from quorum_sqlite.protocol import PAGE, PAGES_MAX
from quorum_sqlite.redo_log import RedoLog
from quorum_sqlite.shared import SharedPages, seal_leftover
from quorum_sqlite.snapshots import Digests, open_snapshot, read_snapshot

RECENT_FRAMES_MAX = 4096
"""A checkpoint is taken when small commits have appended this many frames."""

SMALL_PAGES_MAX = 1024
SMALL_PARTS_MAX = 8
"""Up to this size, a commit joins the recent frames and the redo log, and needs no checkpoint."""

PROGRESS_PARTS: Final = 200
"""The number of parts between two progress messages of a huge write."""

log = logging.getLogger("quorum.sqlite")


class Step(IntEnum):
    """An entry of the log has its sender's name, steps with their arguments, and `State.turns`.

    An entry without the last field counts in any turn; `schedules.py` wraps its calls in such.
    """

    WRITE = 0
    JOIN = 1
    """Put the sender at the end of the queue, unless it is in the queue."""
    LEAVE = 2
    """Remove the named server from the queue."""
    WANT = 3
    """Ask for pages that are damaged at the sender."""
    REPAIR = 4
    """Supply such pages, each with the ID that `State.wanted` had for it."""
    EVICT = 5
    """Remove the first server from the queue, if `State.signs_of_life` still has this value."""
    ALIVE = 6
    """Change nothing. Like any step of the first server in the queue, it is a sign of life."""
    ROOM = 7
    """Tell the others how many bytes the sender can still store."""


@define
class State:
    """All that is replicated besides the pages."""

    id: bytes = b""
    """Names the content of the database: the random ID of the last transaction."""
    count: int = 0
    """The number of pages."""
    last_writes: dict[str, bytes] = field(factory=dict)
    """The ID of the last write of each server, from which that server learns the outcome."""
    staged_id: bytes = b""
    """The ID of a large write whose first parts have arrived."""
    staged_parts: int = 0
    queue: list[str] = field(factory=list)
    """The servers that want to write. It is the turn of the first."""
    turns: int = 0
    """Counts how often another server has become the first."""
    signs_of_life: int = 0
    """Counts the changes of the queue, and the entries of its first server."""
    wanted: dict[int, bytes] = field(factory=dict)
    """Pages that are damaged at some server, each with the ID of a state since which it has not
    changed. So a late repair is ignored, but writes to other pages cannot hold a repair up."""
    room: dict[str, int] = field(factory=dict)
    """The bytes that each server can still store, roughly; see `quorum_sqlite.disk_space`."""
    schedules: bytes = b""
    """`quorum_sqlite.schedules` fills this before the state is saved."""


class PageMachine(StateMachine, OnDisk):
    """Applies changes of pages. `lock` guards the state, the file and its views."""

    digest_format = b"checksums"

    def __init__(self) -> None:
        self.lock = Condition()
        self.on_change: Callable[[], None] = lambda: None
        """Is called under the lock, after each change of the state."""
        self.shared = SharedPages()
        self.own_writes: WeakValueDictionary[bytes, PageMap] = WeakValueDictionary()
        """The pages of this server's commit, by its ID. They need not be written a second time."""
        self._digests = Digests(self.lock)
        self._staged: Frames
        """The pages of the write whose first parts have arrived."""
        self._is_open = self._is_checkpoint_due = False

    def view(self) -> View:
        """Return the database as it is now."""
        with self.lock:
            return View(self.file, self.state.id, self.state.count)

    def stop_sharing(self) -> bool:
        """Make all new transactions ask. Return whether some that have not asked are still open."""
        with self.lock:
            return self.shared.stop()

    def page(self, number: int) -> bytes:
        """Return the page that a write changes. Pages beyond the end count as zeros."""
        return self.file.read(number) if number < self.state.count else ZEROS

    def apply(self, entries: Entries) -> list[None]:
        """See `StateMachine.apply`."""
        decoded = list(map(cbor2.loads, entries.payloads))
        self._add_to_redo_log(entries, decoded)
        with self.lock:
            self._apply_all(decoded)
            self.on_change()
        self._sync_if_due()
        return [None] * len(entries)

    def _sync_if_due(self) -> None:
        if self._is_checkpoint_due:
            with suppress(DiskFull):  # it stays due, and the redo log has the entries
                self.sync(self.redo_log.index)

    def _add_to_redo_log(self, entries: Entries, decoded: list[Any]) -> None:
        """Make sure that a restart restores each commit that these entries may show."""
        writes = [step[4:6] for entry in decoded for step in entry[1] if step[0] == Step.WRITE]
        may_commit = any(part + 1 == parts for part, parts in writes)
        is_large = any(parts > SMALL_PARTS_MAX for _, parts in writes)
        if not may_commit and (is_large or self.redo_log.has_skipped):
            return self.redo_log.skip(entries.last)
        if self.redo_log.has_skipped:
            self.sync(self.redo_log.index)
        return self.redo_log.append(entries.last, entries.payloads)

    def _apply_all(self, decoded: Iterable[Any]) -> None:
        for sender, steps, *turn in decoded:
            for kind, *arguments in steps:
                needs_turn = turn and kind in (Step.WRITE, Step.LEAVE)
                if not needs_turn or self._has_turn(sender, *turn):
                    self._apply(sender, kind, arguments)

    def _has_turn(self, sender: str, turn: int) -> bool:
        return self.state.queue[:1] == [sender] and self.state.turns == turn

    def _apply(self, sender: str, kind: Step, arguments: list[Any]) -> None:
        state = self.state
        queue = self.state.queue
        before = list(self.state.queue)
        match kind, arguments:
            case Step.WRITE, [base, *write] if self._is_current_state(base):
                self._write(sender, *write)
            case Step.JOIN, [] if sender not in queue:
                queue.append(sender)
            case Step.LEAVE, [name] if name in queue:
                queue.remove(name)
            case Step.EVICT, [state.signs_of_life]:
                del queue[:1]
            case Step.ROOM, [size]:
                state.room[sender] = size
            case Step.WANT, [numbers]:
                state.wanted = dict.fromkeys(numbers, state.id) | state.wanted
            case Step.REPAIR, [pages]:
                for number, since, page in pages:
                    if state.wanted.get(number) == since:
                        self.file.repair(number, page)
                        self.shared.publish(self.file, state.id, state.count)
                        del state.wanted[number]
                        self._is_checkpoint_due = True  # the last one may record the damaged page
        state.wanted = {page: since for page, since in state.wanted.items() if page < state.count}
        state.turns += queue[:1] != before[:1]
        state.signs_of_life += queue != before or queue[:1] == [sender]

    def _is_current_state(self, state_id: bytes) -> bool:
        return state_id == self.state.id

    def _write(  # noqa: PLR0917 - the fields of the step
        self, sender: str, id: bytes, count: int, part: int, parts: int, changes: dict[int, Patches]
    ) -> None:
        """Stage one part of a write. The last part makes all of them visible."""
        state = self.state
        if part != (state.staged_parts if id == state.staged_id else 0):
            return
        if part == 0:
            self._replace_staged(self.own_writes.pop(id, None))
            self._staged.file.spills = parts > SMALL_PARTS_MAX
        for number, patches in changes.items():
            self._staged.add(number, patched(self.page(number), patches))
        state.staged_id = id
        state.staged_parts = part + 1
        if state.staged_parts % PROGRESS_PARTS == 0:
            log.info("%d %% of a large commit have arrived", 100 * state.staged_parts // parts)
        if state.staged_parts < parts:
            return
        staged = self._replace_staged()
        self._commit(staged, id, count)
        state.wanted |= {number: id for number in state.wanted if number in staged}
        state.id = id
        state.count = count
        state.last_writes[sender] = id
        state.staged_id = b""
        state.staged_parts = 0

    def _replace_staged(self, adopted: PageMap | None = None) -> Frames:
        old, self._staged = self._staged, Frames(self.directory, adopted)
        self._is_checkpoint_due |= old.saved is not None  # only that frees its file
        return old

    def _commit(self, staged: Frames, id: bytes, count: int) -> None:
        """Make staged pages visible. Those of a large write stay where they are."""
        for number in range(self.state.count, count):
            if number not in staged:  # SQLite does not write new pages that are free
                staged.add(number, ZEROS)
        if len(staged) > SMALL_PAGES_MAX:
            self._close_recent(staged)
        else:
            self.file.append((number, staged[number]) for number in staged)
            self.shared.publish(self.file, id, count)
            self._is_checkpoint_due |= self.file.changes.length >= RECENT_FRAMES_MAX

    def _close_recent(self, *large_commit: Frames) -> None:
        self.shared.seal()  # a checkpoint will overwrite pages that its readers may need
        self.file.close_recent(*large_commit)
        self._is_checkpoint_due = True

    def after_recovery(self, index: int, stamp: int) -> None:  # noqa: ARG002 - see the base class
        """Forget the servers of the old cluster, and make open connections read the schema."""
        with self.lock:
            self.shared.seal()
            self.state.queue.clear()
            self.state.last_writes.clear()
            if self.state.count:
                self.state.id = index.to_bytes(12)
                self.file.append([(0, with_new_schema_cookie(self.page(0), self.state.id))])

    # The files; see `checkpoints.py`.

    def open(self, directory: Path | None) -> int:
        """See `OnDisk.open`."""
        assert directory is not None, "the server always has a data directory"
        self.directory = directory
        seal_leftover(directory)
        for path in chain(directory.glob("incoming*"), directory.glob("journal-*")):
            path.unlink(missing_ok=True)
        self.checkpoints = Checkpoints(directory, self.lock, self.shared.drop_unpinned)
        index, state, self.file, self._staged = self.checkpoints.load()
        self.state = State(**state)
        self.redo_log = RedoLog(directory, index)
        for payloads in self.redo_log.replay():
            self._apply_all(map(cbor2.loads, payloads))
        self._is_open = True
        self._sync_if_due()
        self.checkpoints.copy_in_background()
        return self.redo_log.index

    def sync(self, index: int) -> None:
        """See `OnDisk.sync`. The pages are copied into the database file afterwards."""
        with self.lock:
            if self.file.changes.length:
                self._close_recent()
        self.checkpoints.save(index, asdict(self.state), self.file, self._staged)
        self.redo_log.clear(index)
        self._is_checkpoint_due = False
        self.checkpoints.copy_in_background()

    def close(self) -> None:
        """See `OnDisk.close`. The database file is closed when its last view is released."""
        self.stop_sharing()
        if self._is_open:
            self.redo_log.close()
            self.checkpoints.close()

    # Snapshots and digests; see `snapshots.py`. Both raise `OSError` at a damaged page.

    def export(self) -> BinaryIO:
        """See `OnDisk.export`."""
        return open_snapshot(asdict(self.state), self._staged, self.view(), self.lock)

    def snapshot(self) -> Iterator[bytes]:
        """See `StateMachine.snapshot`."""
        return iter(partial(self.export().read, PAGES_MAX * PAGE), b"")

    def state_digest(self) -> Iterator[bytes]:
        """See `StateMachine.state_digest`. Staged pages are compared once they are committed."""
        return chain([cbor2.dumps(asdict(self.state))], self._digests.checksums(self.view()))

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.restore_chunks(iter([snapshot]))()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `StateMachine.restore_chunks`. Open transactions continue with the old file."""
        state, staged = read_snapshot(chunks, self.directory / "incoming")

        def install() -> None:
            path = self.directory / f"database-{os.urandom(8).hex()}"
            for suffix in ("", ".checksums"):
                (self.directory / f"incoming{suffix}").rename(path.with_suffix(suffix))
            with self.lock:
                self.shared.seal()
                self.state = State(**state)
                self._staged = staged
                self.file = PageFile(path)
                self.on_change()

        return install
