"""One server's database pages, both on disk and as readers see them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple
from weakref import WeakSet, finalize
from zlib import crc32

from quorum_sqlite.frames import DAMAGED, Frames, PageMap, checksum, write_all, write_records
from quorum_sqlite.protocol import PAGE, PAGES_MAX
from quorumkit import sync_file

ZEROS: Final = bytes(PAGE)

UNSYNCED_PAGES_MAX: Final = 32 * PAGES_MAX
"""The database file is synced this often, so that a sync of Raft's log never waits behind more."""

OVERLAYS_MAX: Final = 256
"""A view copies the pages of its overlays when it has more of them."""

SCHEMA_COOKIE: Final = slice(40, 44)
"""The place in the first page at which SQLite counts the changes of the schema."""

_CHECKSUM: Final = Struct("<I")

Patches = list[tuple[int, bytes]]
"""The changes of a page: each is an offset, and the bytes that go there."""

_BLOCK: Final = 64


def differences(old: bytes, new: bytes) -> Patches:
    """Return the runs of blocks that differ. For a small row they are a tenth of its pages."""
    if old in (DAMAGED, ZEROS):
        return [(0, new)]
    patches = []
    start = None
    for offset in range(0, PAGE + _BLOCK, _BLOCK):
        if old[offset : offset + _BLOCK] != new[offset : offset + _BLOCK]:
            start = offset if start is None else start
        elif start is not None:
            patches.append((start, new[start:offset]))
            start = None
    return patches


def patched(old: bytes, patches: Patches) -> bytes:
    """Return a page with these changes. A corrupt page stays corrupt unless fully replaced."""
    if patches and len(patches[0][1]) == PAGE:
        return patches[0][1]
    if old == DAMAGED:
        return DAMAGED
    page = bytearray(old)
    for offset, data in patches:
        page[offset : offset + len(data)] = data
    return bytes(page)


def with_new_schema_cookie(first_page: bytes, seed: bytes) -> bytes:
    """Set the schema cookie to a value that depends on the seed.

    A connection keeps its parsed schema while this counter is the same. If a restored or new
    cluster counted up to the same value with other tables, that connection would corrupt them.
    """
    cookie = 1 + (crc32(seed) >> 2)  # this leaves room to count in a signed integer
    return patched(first_page, [(SCHEMA_COOKIE.start, cookie.to_bytes(4))])


def packed_checksum(number: int, page: bytes) -> bytes:
    """Return the checksum of a page as it is stored."""
    return _CHECKSUM.pack(checksum(number, page))


class Changes(NamedTuple):
    """The frames by which one state differs from the database file. Later commits add none."""

    closed: tuple[Frames, ...]
    """Files that grow no more, and wait for the checkpoint. The oldest comes first."""
    recent: Frames
    """The file to which small commits are appended."""
    length: int
    """The number of its frames that belong to this state."""

    def find(self, number: int) -> tuple[Frames, int] | None:
        """Return the file and the position of a page, or None if the database file has it."""
        if (position := self.recent.find(number, self.length)) >= 0:
            return self.recent, position
        for frames in reversed(self.closed):
            if number in frames:
                return frames, frames.find(number, len(frames))
        return None


def _without_recent(closed: tuple[Frames, ...], directory: Path) -> Changes:
    recent = Frames(directory)
    recent.file.spills = False  # so a server can repeat its redo log although the disk is full
    return Changes(closed, recent, 0)


class PageFile:
    """The database file, and the frames that it lacks. Use it under the lock of the machine.

    A second file has a checksum for each page. Without it, the next transaction that changes a
    corrupt page would spread the corruption to all servers.
    """

    def __init__(self, path: Path, closed: tuple[Frames, ...] = ()) -> None:
        self.path = path
        self._pages = self._open(path)
        self._checksums = self._open(path.with_suffix(".checksums"))
        self.changes = _without_recent(closed, path.parent)
        """The changes of the current state."""
        self.views: WeakSet[View] = WeakSet()
        self.damaged: set[int] = set()
        """The pages that were found to be damaged, and wait for their repair."""

    def _open(self, path: Path) -> int:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        finalize(self, os.close, descriptor)  # a view may outlive the machine's use of this file
        return descriptor

    def read(self, number: int) -> bytes:
        """Return the current content of a page, or `DAMAGED`."""
        found = self.changes.find(number)
        page = found[0].read(found[1]) if found else self.read_stored(range(number, number + 1))[0]
        (self.damaged.add if page == DAMAGED else self.damaged.discard)(number)
        return page

    # Commits.

    def append(self, pages: Iterable[tuple[int, bytes]]) -> None:
        """Add a small commit to the recent frames."""
        closed, recent, _ = self.changes
        for number, page in pages:
            recent.add(number, page)
            (self.damaged.add if page == DAMAGED else self.damaged.discard)(number)
        with suppress(OSError):  # on a full disk, they wait in memory
            recent.file.flush()
        self.changes = Changes(closed, recent, len(recent))

    def close_recent(self, *large_commit: Frames) -> None:
        """Begin a new file for recent frames. The file of a large commit comes before that one."""
        closed, recent, length = self.changes
        closed += (recent, *large_commit) if length else large_commit
        self.changes = _without_recent(closed, self.path.parent)
        for number in list(self.damaged):
            self.read(number)  # the commit may have replaced it

    def repair(self, number: int, page: bytes) -> None:
        """Overwrite a corrupt page with the correct contents. Views see it, too."""
        if self.read(number) != DAMAGED:
            return
        if found := self.changes.find(number):
            found[0].repaired[found[1]] = page
        else:
            with suppress(OSError):  # then only the open transactions fail
                self._write({number: page})
        self.append([(number, page)])

    # The database file alone. A checkpoint writes only pages that have frames, so it needs no lock.

    def read_stored(self, numbers: range) -> list[bytes]:
        """Return consecutive pages, with two system calls. Some may be `DAMAGED`."""
        data = _read(self._pages, numbers, PAGE)
        checksums = self.stored_checksums(numbers)
        return [
            page if page and stored == packed_checksum(number, page) else DAMAGED
            for number, page, stored in zip(numbers, data, checksums, strict=True)
        ]

    def stored_count(self) -> int:
        """Return the size of the file in pages."""
        return os.fstat(self._pages).st_size // PAGE

    def stored_checksums(self, numbers: range) -> list[bytes]:
        """Return the checksums of consecutive pages."""
        return _read(self._checksums, numbers, _CHECKSUM.size)

    def fingerprint(
        self, closed: tuple[Frames, ...], count: int, *, reads_pages: bool = False
    ) -> int:
        """Return a CRC-32 of the checksums of `count` pages, in this file or else in these frames.

        Copying the frames into the file does not change it. With `reads_pages`, the checksums are
        computed from the pages, which reads a thousand times as much.
        """
        size = _CHECKSUM.size
        if reads_pages:
            checksums = bytearray().join(self._compute_checksums(count))
        else:
            stored = _read(self._checksums, range(1), count * size)[0] if count else b""
            checksums = bytearray(stored.ljust(count * size, b"\0"))
        for frames in closed:
            for number in (number for number in frames if number < count):
                if reads_pages:
                    page_checksum = checksum(number, frames[number])
                else:
                    _, _, page_checksum = frames.entry(frames.find(number, len(frames)))
                _CHECKSUM.pack_into(checksums, number * size, page_checksum)
        return crc32(checksums)

    def rewrite_checksums(self) -> None:
        """Replace the stored checksums. Call this only if the pages are known to be right."""
        write_all(self._checksums, b"".join(self._compute_checksums(self.stored_count())), 0)
        sync_file(self._checksums)

    def _compute_checksums(self, count: int) -> Iterator[bytes]:
        for first in range(0, count, PAGES_MAX):
            numbers = range(first, min(first + PAGES_MAX, count))
            yield b"".join(map(packed_checksum, numbers, _read(self._pages, numbers, PAGE)))

    def keep_for_views(self, numbers: Iterable[int]) -> None:
        """Give each view the old content of these pages, if it would notice their change."""
        views = list(self.views)
        for number in numbers:
            if readers := [view for view in views if view.reads_from_file(number)]:
                (old,) = self.read_stored(range(number, number + 1))
                for view in readers:
                    view.kept[number] = old

    def _write(self, pages: Mapping[int, bytes]) -> None:
        checksums = {number: packed_checksum(number, page) for number, page in pages.items()}
        write_records(self._pages, pages, PAGE)
        write_records(self._checksums, checksums, _CHECKSUM.size)

    def write_durably(self, pages: Iterator[tuple[int, bytes]], count: int) -> None:
        """Write any number of pages, cut off those beyond `count`, and sync them."""
        written = 0
        while batch := dict(islice(pages, PAGES_MAX)):
            self._write(batch)
            written += len(batch)
            if written % UNSYNCED_PAGES_MAX == 0:
                sync_file(self._pages)
        for descriptor, size in ((self._pages, PAGE), (self._checksums, _CHECKSUM.size)):
            if os.fstat(descriptor).st_size > count * size:
                os.ftruncate(descriptor, count * size)
            sync_file(descriptor)

    def forget(self, copied: Frames) -> None:
        """Read these pages from the database file from now on. Older views keep the frames."""
        closed = tuple(other for other in self.changes.closed if other is not copied)
        self.changes = self.changes._replace(closed=closed)


def _read(descriptor: int, positions: range, size: int) -> list[bytes]:
    """Return consecutive records. Those that cannot be read are short."""
    try:
        data = os.pread(descriptor, len(positions) * size, positions.start * size)
    except OSError:  # a bad sector is repaired like any other damage
        data = b""
    return [data[offset : offset + size] for offset in range(0, len(positions) * size, size)]


class View:
    """The database as one transaction sees it. Use it only under the lock of the machine.

    A view delays neither commits nor checkpoints. It holds on to its frames, and keeps the old
    content of each page that a checkpoint overwrites. Overlays are the pages that its own
    connection has committed since, while a cursor stayed open.
    """

    def __init__(self, file: PageFile, state_id: bytes, count: int) -> None:
        self.state_id = state_id
        self.count = count
        self.count_in_file = count
        self.kept = PageMap(file.path.parent)
        """Pages that the database file has had when this view began."""
        self._file = file
        self._changes = file.changes
        self._overlays: list[PageMap] = []
        self._ahead: dict[range, list[bytes]] = {}
        file.views.add(self)

    def later(self, length: int, state_id: bytes, count: int) -> View:
        """Return the view of a later state, given its number of recent frames."""
        view = View(self._file, state_id, count)
        view.kept = self.kept
        view._changes = self._changes._replace(length=length)
        return view

    def reads_from_file(self, number: int) -> bool:
        """Return whether this view would notice a change of this page in the database file."""
        is_elsewhere = number in self.kept or self._changes.find(number)
        return number < self.count_in_file and not is_elsewhere

    def advance(self, pages: PageMap, state_id: bytes, count: int) -> None:
        """Include a transaction."""
        if len(self._overlays) == OVERLAYS_MAX:
            merged = PageMap(self._file.path.parent)
            for overlay in self._overlays:
                for number in overlay:
                    merged[number] = overlay[number]
            self._overlays = [merged]
        self._overlays.append(pages)
        self._ahead.clear()
        self.state_id = state_id
        self.count = count

    def read(self, number: int) -> bytes:
        """Return a page, or `DAMAGED`."""
        return self.read_many(range(number, number + 1))[0]

    def read_ahead(self, numbers: range) -> None:
        """Read the pages now that the next call of `read_many` will probably ask for."""
        self._ahead = {numbers: self.read_many(numbers)}

    def read_many(self, numbers: range) -> list[bytes]:
        """Return consecutive pages."""
        if numbers in self._ahead:
            return self._ahead.pop(numbers)
        pages = list(map(self._read_overlay, numbers))
        if not all(pages):
            stored = self._file.read_stored(numbers)
            pages = [page or other for page, other in zip(pages, stored, strict=True)]
        for number, page in zip(numbers, pages, strict=True):
            if page == DAMAGED:
                self._file.read(number)  # this asks for a repair, unless the page has changed since
        return pages

    def _read_overlay(self, number: int) -> bytes:
        """Return a page, or nothing if the database file has it."""
        for overlay in reversed(self._overlays):
            if number in overlay:
                return overlay[number]
        if number >= self.count_in_file:
            return ZEROS
        if found := self._changes.find(number):
            return found[0].read(found[1])
        return self.kept[number] if number in self.kept else b""  # noqa: SIM401 - not a dict

    def checksums(self, numbers: range) -> bytes:
        """Return the recorded checksums of consecutive pages, for a view without overlays."""
        checksums = self._file.stored_checksums(numbers)
        for place, number in enumerate(numbers):
            if found := self._changes.find(number):
                checksums[place] = _CHECKSUM.pack(found[0].entry(found[1])[2])
            elif number in self.kept:
                checksums[place] = packed_checksum(number, self.kept[number])
        return b"".join(checksums)
