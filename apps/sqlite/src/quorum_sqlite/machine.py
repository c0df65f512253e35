"""The replicated state: the pages of one SQLite file, and the queue for the right to write.

This module runs no SQL. A write says "on state X, change these bytes, which gives state Y", and is
applied only to X. So a write that is late, repeated or in conflict changes nothing, whoever leads.
It is also applied only within the turn in which it was made. So the parts of two large writes never
mix, and a server that has lost its turn knows that its write has failed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from functools import partial
from itertools import chain, islice
from pathlib import Path
from threading import Condition
from typing import Any, Final
from zlib import crc32

import cbor2
from attrs import asdict, define, field

from quorum import Entries, OnDisk, StateMachine, StorageError, UnsupportedFormat
from quorum.errors import how_to_rejoin
from quorum_sqlite.pages import (
    DAMAGED,
    ZEROS,
    PageFile,
    Patches,
    StagedPages,
    View,
    patched,
    with_new_schema_cookie,
)
from quorum_sqlite.protocol import PAGE, PAGES_MAX
from quorum_sqlite.redo_log import RedoLog
from quorum_sqlite.shared import SharedPages, seal_leftover
from quorumkit.system import sync_directory, sync_file

MAGIC: Final = b"quorum.sqlite.pages/1\n"
"""The beginning of snapshots and checkpoints, with the version of their format."""


class Step(IntEnum):
    """An entry of the log has its sender's name, steps with their arguments, and `State.turns`.

    Entries of 0.4 lack the last field, and count in any turn. A server of 0.4 stops at an entry
    that has it, and so does not apply it by other rules.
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
    """The bytes that each server can still store, roughly; see `quorum_sqlite.room`."""
    schedules: bytes = b""
    """`quorum_sqlite.schedules` fills this before the state is saved."""


class PageMachine(StateMachine, OnDisk):
    """Applies changes of pages. `lock` guards the state, the file and its views."""

    def __init__(self) -> None:
        self.lock = Condition()
        self.on_change: Callable[[], None] = lambda: None
        """Is called under the lock, after each change of the state."""
        self.shared = SharedPages()
        self._is_open = False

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
        self.redo_log.append(entries.last, entries.payloads)
        with self.lock:
            self._apply_all(entries.payloads)
            self.on_change()
        if len(self.file.recent) >= self.file.RECENT_PAGES_MAX:
            self.sync(entries.last)
        return [None] * len(entries)

    def _apply_all(self, payloads: Iterable[bytes]) -> None:
        for payload in payloads:
            sender, steps, *turn = cbor2.loads(payload)
            for kind, *arguments in steps:
                needs_turn = turn and kind in (Step.WRITE, Step.LEAVE)
                if not needs_turn or self._has_turn(sender, *turn):
                    self._apply(sender, kind, arguments)

    def _has_turn(self, sender: str, turn: int) -> bool:
        return self.state.queue[:1] == [sender] and self.state.turns == turn

    def _apply(self, sender: str, kind: Step, arguments: list[Any]) -> None:
        state, queue, before = self.state, self.state.queue, list(self.state.queue)
        match kind, arguments:
            case Step.WRITE, [base, *write] if self._is_present(base):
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
                        self.shared.seal()
                        self.file.repair(number, page)
                        del state.wanted[number]
        state.wanted = {page: since for page, since in state.wanted.items() if page < state.count}
        state.turns += queue[:1] != before[:1]
        state.signs_of_life += queue != before or queue[:1] == [sender]

    def _is_present(self, state_id: bytes) -> bool:
        return state_id == self.state.id

    def _write(  # noqa: PLR0917 - the fields of the step
        self, sender: str, id: bytes, count: int, part: int, parts: int, changes: dict[int, Patches]
    ) -> None:
        """Stage one part of a write. The last part makes all of them visible."""
        state = self.state
        if part != (state.staged_parts if id == state.staged_id else 0):
            return
        if part == 0:
            self._staged = StagedPages(self.directory)
        for number, patches in changes.items():
            self._staged[number] = patched(self.page(number), patches)
        state.staged_id, state.staged_parts = id, part + 1
        if state.staged_parts < parts:
            return
        staged, self._staged = self._staged, StagedPages(self.directory)
        self.shared.add(_changed_pages(staged, range(state.count, count)), id, count)
        for number, page in _changed_pages(staged, range(state.count, count)):
            self.file.change(number, page)
        state.wanted |= {number: id for number in state.wanted if number in staged}
        state.id, state.count, state.last_writes[sender] = id, count, id
        state.staged_id, state.staged_parts = b"", 0

    def after_recovery(self, index: int, stamp: int) -> None:  # noqa: ARG002 - see the base class
        """Forget the servers of the old cluster, and make open connections read the schema."""
        with self.lock:
            self.shared.seal()
            self.state.queue.clear()
            self.state.last_writes.clear()
            if self.state.count:
                self.state.id = index.to_bytes(12)
                self.file.change(0, with_new_schema_cookie(self.page(0), self.state.id))

    # The files. A checkpoint has the state, and the pages that the database file may still lack. It
    # is replaced atomically before that file is changed, so a torn write there does no harm.

    def open(self, directory: Path | None) -> int:
        """See `OnDisk.open`."""
        assert directory is not None, "the server always has a data directory"
        self.directory = directory
        seal_leftover(directory)
        for path in chain(directory.glob("incoming*"), directory.glob("journal-*")):
            path.unlink(missing_ok=True)
        self.redo_log = RedoLog(directory, self._load_checkpoint())
        for payloads in self.redo_log.replay():
            self._apply_all(payloads)
        self._is_open = True
        return self.redo_log.index

    def _load_checkpoint(self) -> int:
        directory, checkpoint = self.directory, self.directory / "checkpoint"
        if not checkpoint.exists():
            self.state, self._staged = State(), StagedPages(directory)
            self.file = PageFile(directory / "database")
            return 0
        _verify(checkpoint)
        pages = _split(_chunks_of(checkpoint))
        header, self._staged = _read_header(pages), StagedPages(directory)
        self.state = State(**header["state"])
        if header["staged"]:
            self._staged.load(header["staged_file"], header["staged"])
        self.file = PageFile(directory / header["file"])
        self.file.write(zip(header["recent"], pages, strict=False), self.state.count)
        return int(header["index"])

    def sync(self, index: int) -> None:
        """See `OnDisk.sync`. Only this thread changes pages, so it reads them without the lock."""
        file, recent, numbers = self.file, self.file.recent, sorted(self.file.recent)
        self._staged.save()
        staged_file = self._staged.saved_as
        header = self._header(
            index=index, file=file.path.name, recent=numbers, staged_file=staged_file
        )
        _save(self.directory / "checkpoint", chain([header], (recent[each] for each in numbers)))
        self.redo_log.clear(index)
        with self.lock:
            # A shared file that begins after this has a frame for each page that is written here.
            self.shared.seal()
            # A view may still read pages beyond the end.
            count = max([self.state.count, *(view.count_in_file for view in file.views)])
        file.write(((number, recent[number]) for number in numbers), count)
        with self.lock:
            file.forget_recent()
        for path in chain(self.directory.glob("database*"), self.directory.glob("staged-*")):
            if path.stem not in (file.path.name, staged_file):
                path.unlink()

    def close(self) -> None:
        """See `OnDisk.close`. The database file is closed when its last view ends."""
        self.stop_sharing()
        if self._is_open:
            self.redo_log.close()

    def _header(self, **more: Any) -> bytes:
        """Return the state and the numbers of the staged pages, padded to whole pages."""
        state = asdict(self.state)
        if not self.state.schedules:
            del state["schedules"]  # so the digests of 0.4 still match
        data = cbor2.dumps({"state": state, "staged": list(self._staged), **more})
        data = MAGIC + len(data).to_bytes(8) + data
        return data + bytes(-len(data) % PAGE)

    # Snapshots: the header, the pages of a staged write, and then all pages of the database.

    def snapshot(self) -> Iterator[bytes]:
        """See `StateMachine.snapshot`. The iterator raises `OSError` at a damaged page."""
        staged = map(self._staged.__getitem__, list(self._staged))
        return map(_undamaged, chain([self._header()], staged, self._all_pages(self.view())))

    state_digest = snapshot

    def _all_pages(self, view: View) -> Iterator[bytes]:
        for first in range(0, view.count, PAGES_MAX):
            with self.lock:
                pages = view.read_many(range(first, min(first + PAGES_MAX, view.count)))
            yield DAMAGED if DAMAGED in pages else b"".join(pages)

    def export(self) -> Callable[[Path], None]:
        """See `OnDisk.export`."""
        return partial(_write_file, chunks=self.snapshot())

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.restore_chunks(iter([snapshot]))()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `StateMachine.restore_chunks`. Open transactions go on with the old file."""
        pages = _split(chunks)
        header, staged = _read_header(pages), StagedPages(self.directory)
        state = State(**header["state"])
        for number in header["staged"]:
            staged[number] = next(pages)
        PageFile(self.directory / "incoming").write(enumerate(pages), state.count)

        def install() -> None:
            path = self.directory / f"database-{os.urandom(8).hex()}"
            for suffix in ("", ".checksums"):
                (self.directory / f"incoming{suffix}").rename(path.with_suffix(suffix))
            with self.lock:
                self.shared.seal()
                self.state, self._staged, self.file = state, staged, PageFile(path)
                self.on_change()

        return install


def _changed_pages(staged: StagedPages, added: range) -> Iterator[tuple[int, bytes]]:
    for number in staged:
        yield number, staged[number]
    for number in added:
        if number not in staged:  # SQLite does not write new pages that are free
            yield number, ZEROS


def _read_header(pages: Iterator[bytes]) -> dict[str, Any]:
    data, start = next(pages), len(MAGIC) + 8
    if not data.startswith(MAGIC):
        raise UnsupportedFormat(
            "this state is not of this release of quorumkit-sqlite: export it with the release "
            "that wrote it, and use `quorum-sqlite import`"
        )
    end = start + int.from_bytes(data[len(MAGIC) : start])
    data += b"".join(islice(pages, (end - 1) // PAGE))
    return dict(cbor2.loads(data[start:end]))


def _undamaged(chunk: bytes) -> bytes:
    if chunk == DAMAGED:
        raise OSError("a page of the database is damaged, and waits for its repair")
    return chunk


def _split(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the whole pages in a stream."""
    rest = b""
    for chunk in chunks:
        data = rest + chunk
        end = len(data) - len(data) % PAGE
        yield from (data[offset : offset + PAGE] for offset in range(0, end, PAGE))
        rest = data[end:]


def _chunks_of(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from iter(partial(file.read, PAGES_MAX * PAGE), b"")


def _write_file(path: Path, chunks: Iterable[bytes]) -> None:
    with path.open("wb") as file:
        file.writelines(chunks)


def _save(path: Path, chunks: Iterable[bytes]) -> None:
    """Replace a file atomically and durably. It ends with a checksum."""
    unfinished, checksum = path.with_suffix(".new"), 0
    try:
        with unfinished.open("wb") as file:
            for chunk in chunks:
                file.write(chunk)
                checksum = crc32(chunk, checksum)
            file.write(checksum.to_bytes(4, "little"))
            file.flush()
            sync_file(file.fileno())
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)
    sync_directory(path.parent)


_CHECKSUM_OF_INTACT_FILE: Final = crc32(bytes(4))
"""Any data, followed by its own CRC-32, has this CRC-32."""


def _verify(path: Path) -> None:
    checksum = 0
    for chunk in _chunks_of(path):
        checksum = crc32(chunk, checksum)
    if checksum != _CHECKSUM_OF_INTACT_FILE:
        raise StorageError(f"{path} is damaged. {how_to_rejoin(path.parents[1])}")
