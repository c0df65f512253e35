"""The pages of the database at one server: in its file, in memory, and as readers see them."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from struct import Struct
from typing import Final
from weakref import WeakSet, finalize
from zlib import crc32

from quorum_sqlite.protocol import PAGE
from quorumkit.system import sync_directory, sync_file

ZEROS: Final = bytes(PAGE)

DAMAGED: Final = b"\xff" * 16 + b"This page is damaged".ljust(PAGE - 16)
"""Stands for a page whose content this server has lost. No page of SQLite begins like this."""

MEMORY_PAGES_MAX: Final = 256
"""A `PageMap` keeps so many pages in memory by default."""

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
    patches, start = [], None
    for offset in range(0, PAGE + _BLOCK, _BLOCK):
        if old[offset : offset + _BLOCK] != new[offset : offset + _BLOCK]:
            start = offset if start is None else start
        elif start is not None:
            patches.append((start, new[start:offset]))
            start = None
    return patches


def patched(old: bytes, patches: Patches) -> bytes:
    """Return a page with these changes. A damaged page stays so, unless it is replaced whole."""
    if patches and len(patches[0][1]) == PAGE:
        return patches[0][1]
    if old == DAMAGED:
        return DAMAGED
    page = bytearray(old)
    for offset, data in patches:
        page[offset : offset + len(data)] = data
    return bytes(page)


def with_new_schema_cookie(first_page: bytes, seed: bytes) -> bytes:
    """Let the schema cookie leap to a value that depends on the seed.

    A connection keeps its parsed schema while this counter is the same. If a restored or new
    cluster counted up to the same value with other tables, that connection would corrupt them.
    """
    cookie = 1 + (crc32(seed) >> 2)  # this leaves room to count in a signed integer
    return patched(first_page, [(SCHEMA_COOKIE.start, cookie.to_bytes(4))])


def write_all(descriptor: int, data: bytes, offset: int) -> None:
    """Write all of the data at this offset, or raise `OSError`."""
    while data:  # on a full disk the first write is short, and the second one raises the error
        count = os.pwrite(descriptor, data, offset)
        data, offset = data[count:], offset + count


class PageMap:
    """Pages by number. Those that exceed a limit are kept in a file without a name."""

    def __init__(self, directory: Path, memory_pages_max: int = MEMORY_PAGES_MAX) -> None:
        self._directory, self._memory_pages_max = directory, memory_pages_max
        self._pages: dict[int, bytes | int] = {}
        """The page itself, or its offset in the file."""
        self._descriptor: int | None = None

    def __len__(self) -> int:
        return len(self._pages)

    def __iter__(self) -> Iterator[int]:
        return iter(self._pages)

    def __contains__(self, number: int) -> bool:
        return number in self._pages

    def __getitem__(self, number: int) -> bytes:
        place = self._pages[number]
        if isinstance(place, bytes):
            return place
        assert self._descriptor is not None
        record = os.pread(self._descriptor, PAGE + _CHECKSUM.size, place)
        if record[PAGE:] != _checksum(number, record[:PAGE]):
            raise OSError(f"a temporary file in {self._directory} is damaged: check the disk")
        return record[:PAGE]

    def __setitem__(self, number: int, page: bytes) -> None:
        place = self._pages.get(number)
        if place is None and len(self) >= self._memory_pages_max:
            place = (len(self) - self._memory_pages_max) * (PAGE + _CHECKSUM.size)
        if not isinstance(place, int):
            self._pages[number] = page
            return
        if self._descriptor is None:
            with tempfile.TemporaryFile(dir=self._directory) as file:
                self._descriptor = os.dup(file.fileno())
            finalize(self, os.close, self._descriptor)
        write_all(self._descriptor, page + _checksum(number, page), place)
        self._pages[number] = place


class StagedPages(PageMap):
    """The pages of a write whose last part has not yet arrived. Each of them is set only once.

    The parts of a large write span many checkpoints. Each checkpoint appends only the new pages to
    one file, because copying all of them each time would take quadratic time.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.saved_as: str | None = None
        """The name of that file, once it exists."""
        self._saved = 0

    def save(self) -> None:
        """Make all pages durable."""
        if self._saved == len(self):
            return
        self.saved_as = self.saved_as or f"staged-{os.urandom(8).hex()}"
        with (self._directory / self.saved_as).open("ab") as file:
            for number in islice(self, self._saved, None):
                page = self[number]
                file.write(page + _checksum(number, page))
            file.flush()
            sync_file(file.fileno())
        sync_directory(self._directory)
        self._saved = len(self)

    def load(self, name: str, numbers: Iterable[int]) -> None:
        """Add the pages of a saved file. One that is damaged will be repaired like any other."""
        with (self._directory / name).open("rb") as file:
            for number in numbers:
                page, checksum = file.read(PAGE), file.read(_CHECKSUM.size)
                self[number] = page if checksum == _checksum(number, page) else DAMAGED


def _checksum(number: int, page: bytes) -> bytes:
    """Return a checksum that also detects a page at the wrong place."""
    return _CHECKSUM.pack(crc32(page, number))


class PageFile:
    """The database file, and the pages that have changed since it was last written.

    A second file has a checksum for each page. Without it, the next transaction that changes a
    damaged page would copy the damage to all servers.
    """

    RECENT_PAGES_MAX = 4096
    """So many changed pages stay in memory. The Raft log is their write-ahead log."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._pages, self._checksums = self._open(path), self._open(path.with_suffix(".checksums"))
        self.recent = PageMap(path.parent, self.RECENT_PAGES_MAX)
        self.views: WeakSet[View] = WeakSet()
        self.damaged: set[int] = set()
        """The pages that were found to be damaged, and wait for their repair."""

    def _open(self, path: Path) -> int:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        finalize(self, os.close, descriptor)  # a view may outlive the machine's use of this file
        return descriptor

    def read(self, number: int) -> bytes:
        """Return the present content of a page, or `DAMAGED`."""
        if number in self.recent:
            return self.recent[number]
        return self.read_many(range(number, number + 1))[0]

    def read_many(self, numbers: range) -> list[bytes]:
        """Return consecutive pages, with two system calls at most."""
        recent, pages, data, checksums = self.recent, [], b"", b""
        if not all(number in recent for number in numbers):
            data, checksums = self._read_files(numbers)
        for position, number in enumerate(numbers):
            if number in recent:
                page = recent[number]
            else:
                page = data[position * PAGE : (position + 1) * PAGE]
                stored = checksums[position * _CHECKSUM.size : (position + 1) * _CHECKSUM.size]
                page = page if stored == _checksum(number, page) and page else DAMAGED
            if page == DAMAGED:
                self.damaged.add(number)
            pages.append(page)
        return pages

    def _read_files(self, numbers: range) -> tuple[bytes, bytes]:
        first, count, size = numbers.start, len(numbers), _CHECKSUM.size
        try:
            data = os.pread(self._pages, count * PAGE, first * PAGE)
            return data, os.pread(self._checksums, count * size, first * size)
        except OSError:  # a bad sector is repaired like any other damage
            return b"", b""

    def change(self, number: int, page: bytes) -> None:
        """Replace a page. Each view gets the old one first."""
        if views := [view for view in self.views if view.reads_from_file(number)]:
            old = self.read(number)
            for view in views:
                view.keep(number, old)
        self.recent[number] = page
        (self.damaged.add if page == DAMAGED else self.damaged.discard)(number)

    def repair(self, number: int, page: bytes) -> None:
        """Put the right content in the place of a damaged page. Views see it, too."""
        if self.read(number) == DAMAGED:
            self.recent[number] = page
            self.damaged.discard(number)

    def write(self, pages: Iterable[tuple[int, bytes]], count: int) -> None:
        """Write pages with their checksums, cut the files to `count` pages, and sync them."""
        for number, page in pages:
            write_all(self._pages, page, number * PAGE)
            write_all(self._checksums, _checksum(number, page), number * _CHECKSUM.size)
        for descriptor, size in ((self._pages, PAGE), (self._checksums, _CHECKSUM.size)):
            os.ftruncate(descriptor, count * size)
            sync_file(descriptor)

    def forget_recent(self) -> None:
        """Read the recent pages from the file from now on."""
        self.recent = PageMap(self.path.parent, self.RECENT_PAGES_MAX)


class View:
    """The database as one transaction sees it. Use it only under the lock of the machine.

    A view delays no commit: it keeps the old content of each page that is overwritten. Overlays are
    the pages that its own connection has committed since, while a cursor stayed open. With a
    `base`, the view begins with the pages of that older view, and not with the present ones.
    """

    def __init__(
        self, file: PageFile, state_id: bytes, count: int, base: View | None = None
    ) -> None:
        self.state_id, self.count = state_id, count
        self.count_in_file = count
        self._source: PageFile | View = base or file
        self._kept = PageMap(file.path.parent)
        self._overlays: list[PageMap] = []
        self._ahead: dict[range, list[bytes]] = {}
        if base is None:
            file.views.add(self)

    def reads_from_file(self, number: int) -> bool:
        """Return whether this view would notice a change of this page in the file."""
        return number < self.count_in_file and number not in self._kept

    def keep(self, number: int, page: bytes) -> None:
        """Save a page that is about to change."""
        self._kept[number] = page

    def advance(self, pages: PageMap, state_id: bytes, count: int) -> None:
        """Include a transaction."""
        if len(self._overlays) == OVERLAYS_MAX:
            for overlay in self._overlays:
                for number in overlay:
                    self._kept[number] = overlay[number]
            self._overlays.clear()
        self._overlays.append(pages)
        self._ahead.clear()
        self.state_id, self.count = state_id, count

    def read(self, number: int) -> bytes:
        """Return a page, or `DAMAGED`."""
        for overlay in reversed(self._overlays):
            if number in overlay:
                return overlay[number]
        if number in self._kept:
            return self._kept[number]
        return self._source.read(number) if number < self.count_in_file else ZEROS

    def read_ahead(self, numbers: range) -> None:
        """Read the pages now that the next call of `read_many` will probably ask for."""
        self._ahead = {numbers: self.read_many(numbers)}

    def read_many(self, numbers: range) -> list[bytes]:
        """Return consecutive pages."""
        if numbers in self._ahead:
            return self._ahead.pop(numbers)
        if self._overlays or numbers.stop > self.count_in_file:
            return [self.read(number) for number in numbers]
        kept, pages = self._kept, zip(numbers, self._source.read_many(numbers), strict=True)
        return [kept[number] if number in kept else page for number, page in pages]  # noqa: SIM401 - not a dict
