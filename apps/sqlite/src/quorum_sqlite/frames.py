"""Pages outside of the database file. A *frame* is one version of one page, as in SQLite's WAL.

A page is written into a frame file once, and stays there until a checkpoint copies it into the
database file. A transaction that outgrows memory spills to its own file. That file is adopted by
the staged write, and then by the database, so only its index changes hands.
"""

from __future__ import annotations

import os
from array import array
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ctypes import CDLL, c_int64
from itertools import groupby, islice
from pathlib import Path
from struct import Struct
from typing import Final
from weakref import finalize
from zlib import crc32

from quorum_sqlite.protocol import PAGE
from quorumkit import sync_file

DAMAGED: Final = b"\xff" * 16 + b"This page is damaged".ljust(PAGE - 16)
"""Stands for a page whose content this server has lost. No page of SQLite begins like this."""

MEMORY_PAGES_MAX: Final = 256
"""The maximum number of frames buffered in memory per file. A smaller file is never created."""

Saved = tuple[str, list[tuple[int, int, int]]]
"""A checkpoint's record of a file: its name, and the first frame, the size and the CRC-32 of each
piece of its index."""

_ENTRY: Final = Struct("<III")
"""An entry of an index: the number of a page, its frame, and its checksum."""

_SYNC_FILE_RANGE_WRITE: Final = 2
_sync_file_range: Final = getattr(CDLL(None), "sync_file_range", None)  # only Linux has it


def checksum(number: int, page: bytes) -> int:
    """Return a checksum that also detects a page at the wrong place."""
    return crc32(page, number)


def write_all(descriptor: int, data: bytes, offset: int) -> None:
    """Write all of the data at this offset, or raise `OSError`."""
    while data:  # on a full disk the first write is short, and the second one raises the error
        count = os.pwrite(descriptor, data, offset)
        data = data[count:]
        offset = offset + count


def write_records(descriptor: int, records: Mapping[int, bytes], size: int) -> None:
    """Write records of this size at their positions, with one call for those that are adjacent."""
    for _, run in groupby(enumerate(sorted(records)), lambda pair: pair[1] - pair[0]):
        positions = [position for _, position in run]
        write_all(
            descriptor, b"".join([records[position] for position in positions]), positions[0] * size
        )


class FrameFile:
    """Frames, numbered from 0. The file is deleted with this object, unless checkpointed.

    One thread at a time may write, while any others read.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.name = ""
        self.count = 0
        self.spills = True
        """Without this, frames wait in memory until `flush`, however many they are."""
        self._descriptor = -1
        self._unwritten: dict[int, bytes] = {}
        self._written_since_hint = 0
        self._remover: finalize[..., FrameFile] | None = None

    @property
    def unwritten(self) -> int:
        """The number of frames that wait in memory."""
        return len(self._unwritten)

    def open(self, name: str, flags: int = 0) -> None:
        """Use the file with this name."""
        self._descriptor = os.open(self.directory / name, os.O_RDWR | flags, 0o600)
        self.name = name
        finalize(self, _close, self._descriptor)

    def create(self) -> None:
        """Create the file, unless it exists."""
        if not self.name:
            self.open(f"frames-{os.urandom(8).hex()}", os.O_CREAT)
            self._remover = finalize(self, _remove, self.directory / self.name)

    def read(self, frame: int) -> bytes:
        """Return what the file has at this place. The caller checks it."""
        if (page := self._unwritten.get(frame)) is not None:
            return page
        return os.pread(self._descriptor, PAGE, frame * PAGE)

    def write(self, frame: int, page: bytes) -> None:
        """Replace a frame, or add the frame `count`. After an `OSError` nothing has changed."""
        if self.spills and self.unwritten >= MEMORY_PAGES_MAX:
            self.flush()
        self._unwritten[frame] = page
        self.count = max(self.count, frame + 1)

    def flush(self) -> None:
        """Write the frames that wait in memory. After an `OSError` the rest is still there."""
        self.create()
        while batch := dict(islice(self._unwritten.items(), MEMORY_PAGES_MAX)):
            write_records(self._descriptor, batch, PAGE)
            self._written_since_hint += len(batch)
            for frame in batch:
                del self._unwritten[frame]
        if self._written_since_hint >= MEMORY_PAGES_MAX and _sync_file_range is not None:
            # The disk begins to write them now, because readers may have to wait for the sync.
            _sync_file_range(self._descriptor, c_int64(0), c_int64(0), _SYNC_FILE_RANGE_WRITE)
            self._written_since_hint = 0

    def keep(self) -> None:
        """Make all frames durable, and keep the file until `remove`."""
        self.flush()
        sync_file(self._descriptor)
        if self._remover is not None:
            self._remover.detach()

    def remove(self) -> None:
        """Remove the name of the file. Its frames can still be read."""
        _remove(self.directory / self.name)


def _remove(path: Path) -> None:
    with suppress(OSError):  # the next start removes it
        path.unlink()


def _close(descriptor: int) -> None:
    with suppress(OSError):
        if os.fstat(descriptor).st_nlink == 0:
            os.ftruncate(descriptor, 0)  # idle connections may still have the file open
    os.close(descriptor)


class PageMap:
    """Pages by number, which need not survive a crash. Each page has one frame."""

    def __init__(self, directory: Path) -> None:
        self.file = FrameFile(directory)
        self._frames: dict[int, int] = {}
        self._checksums = array("I")
        """The checksum of each frame."""

    def __len__(self) -> int:
        return len(self._frames)

    def __iter__(self) -> Iterator[int]:
        return iter(self._frames)

    def __contains__(self, number: int) -> bool:
        return number in self._frames

    def __getitem__(self, number: int) -> bytes:
        page = self.file.read(self._frames[number])
        if self.frame_with(number, checksum(number, page)) is None:
            raise OSError(f"a temporary file in {self.file.directory} is damaged: check the disk")
        return page

    def __setitem__(self, number: int, page: bytes) -> None:
        frame = self._frames.get(number, len(self))
        self.file.write(frame, page)
        if frame == len(self):
            self._checksums.append(0)
        self._frames[number] = frame
        self._checksums[frame] = checksum(number, page)

    def frame_with(self, number: int, page_checksum: int) -> int | None:
        """Return the frame of a page, if it has this checksum."""
        frame = self._frames.get(number)
        return frame if frame is not None and self._checksums[frame] == page_checksum else None


class Frames:
    """A file of frames that only grows, with its index. A version is known by its *position* there.

    Args:
        directory: the directory that contains the file.
        adopted: pages that will probably be added, and are never changed again. Their file is used.

    """

    def __init__(self, directory: Path, adopted: PageMap | None = None) -> None:
        self.file = FrameFile(directory) if adopted is None else adopted.file
        self._adopted = adopted
        self._index = bytearray()
        self._latest_position: dict[int, int] = {}
        """The last position of each page."""
        self._previous_position = array("i")
        """For each position, the one before it with the same page, or -1."""
        self._saved_pieces: list[tuple[int, int, int]] = []
        self.repaired: dict[int, bytes] = {}
        """The right pages for damaged positions."""

    def __len__(self) -> int:
        return len(self._previous_position)

    def __iter__(self) -> Iterator[int]:
        return iter(self._latest_position)

    def __contains__(self, number: int) -> bool:
        return number in self._latest_position

    def __getitem__(self, number: int) -> bytes:
        return self.read(self._latest_position[number])

    def add(self, number: int, page: bytes) -> None:
        """Append a version of a page."""
        page_checksum = checksum(number, page)
        adopted = self._adopted
        frame = None if adopted is None else adopted.frame_with(number, page_checksum)
        if frame is None:
            self.file.write(frame := self.file.count, page)
        self._add_entry(number, frame, page_checksum)

    def _add_entry(self, number: int, frame: int, page_checksum: int) -> None:
        self._index += _ENTRY.pack(number, frame, page_checksum)
        self._previous_position.append(self._latest_position.get(number, -1))
        self._latest_position[number] = len(self._previous_position) - 1

    def find(self, number: int, stop: int) -> int:
        """Return the last position of a page before `stop`, or -1."""
        position = self._latest_position.get(number, -1)
        while position >= stop:
            position = self._previous_position[position]
        return position

    def entry(self, position: int) -> tuple[int, int, int]:
        """Return the number of the page, its frame, and its checksum."""
        return _ENTRY.unpack_from(self._index, position * _ENTRY.size)

    def read(self, position: int) -> bytes:
        """Return a version of a page, or `DAMAGED`."""
        if position in self.repaired:
            return self.repaired[position]
        number, frame, expected = self.entry(position)
        try:
            page = self.file.read(frame)
        except OSError:  # a bad sector is repaired like any other damage
            return DAMAGED
        return page if page and checksum(number, page) == expected else DAMAGED

    # The index is saved in the same file, between the frames.

    @property
    def saved(self) -> Saved | None:
        """The argument of `load` for the state of the last `save`; None if that had no frames."""
        return (self.file.name, list(self._saved_pieces)) if self._saved_pieces else None

    def save(self) -> None:
        """Make all frames durable. Only new entries are written, so this takes linear time."""
        piece = bytes(self._index[sum(size for _, size, _ in self._saved_pieces) :])
        if not piece:
            return
        first = self.file.count
        for offset in range(0, len(piece), PAGE):
            self.file.write(self.file.count, piece[offset : offset + PAGE].ljust(PAGE, b"\0"))
        self.file.keep()
        self._saved_pieces.append((first, len(piece), crc32(piece)))

    def load(self, saved: Saved) -> None:
        """Continue a saved file. Raise `ValueError` if it is missing, or its index is corrupt."""
        name, self._saved_pieces = saved
        problem = f"{self.file.directory / name} is missing or damaged"
        try:
            self.file.open(name)
        except FileNotFoundError:
            raise ValueError(problem) from None
        for first, size, expected in self._saved_pieces:
            self.file.count = first + (size + PAGE - 1) // PAGE
            piece = b"".join(map(self.file.read, range(first, self.file.count)))[:size]
            if crc32(piece) != expected:
                raise ValueError(problem)
            for entry in _ENTRY.iter_unpack(piece):
                self._add_entry(*entry)
