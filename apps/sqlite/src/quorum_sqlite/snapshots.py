"""Snapshots and digests. Both are read from a view while commits continue, so they need no copy.

A snapshot contains a header with the state, the pages of a staged write, and all pages of the
database.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Iterator
from io import BufferedReader, RawIOBase
from itertools import islice
from pathlib import Path
from threading import Condition
from time import monotonic
from typing import Any, BinaryIO, Final
from zlib import crc32

import cbor2

from quorum.errors import UnsupportedFormat
from quorum_sqlite.frames import DAMAGED, Frames
from quorum_sqlite.pages import PageFile, View, packed_checksum
from quorum_sqlite.protocol import PAGE, PAGES_MAX

MAGIC: Final = b"quorum.sqlite.pages/1\n"
"""The beginning of a snapshot, with the version of its format."""

VERIFY_SECONDS: Final = 3600.0
"""After this time a digest reads all pages again, to find damage in those that nobody reads."""

PROGRESS_PAGES: Final = 50_000
"""The number of pages between two progress messages of a restore."""

log = logging.getLogger("quorum.sqlite")


def open_snapshot(state: dict[str, Any], staged: Frames, view: View, lock: Condition) -> BinaryIO:
    """Return a snapshot as a file for reading. `lock` protects the view."""
    data = cbor2.dumps({"state": state, "staged": (numbers := list(staged))})
    header = MAGIC + len(data).to_bytes(8) + data
    return BufferedReader(
        _Snapshot(header + bytes(-len(header) % PAGE), staged, numbers, view, lock)
    )


class _Snapshot(RawIOBase):
    """Reads the pages when they are asked for."""

    def __init__(
        self, header: bytes, staged: Frames, numbers: list[int], view: View, lock: Condition
    ) -> None:
        self._header = header
        self._staged = staged
        self._numbers = numbers
        self._view = view
        self._lock = lock
        self._size = len(header) + PAGE * (len(numbers) + view.count)
        self._offset = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: self._size}
        self._offset = origins[whence] + offset
        return self._offset

    def readinto(self, buffer: Any) -> int:
        if self._offset >= self._size:
            return 0
        first, skipped = divmod(self._offset, PAGE)
        data = self._pages_from(first)[skipped : skipped + len(buffer)]
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def _pages_from(self, place: int) -> bytes:
        """Return one or more pages of the snapshot."""
        if place * PAGE < len(self._header):
            return self._header[place * PAGE :]
        place -= len(self._header) // PAGE
        first = place - len(self._numbers)
        with self._lock:
            if first < 0:
                pages = [
                    self._staged[number] for number in self._numbers[place : place + PAGES_MAX]
                ]
            else:
                pages = self._view.read_many(_batch(first, self._view))
        return b"".join(_require_intact(pages))

    def close(self) -> None:
        if not self.closed:
            del self._view, self._staged  # checkpoints need keep no more pages for them
        super().close()


def read_snapshot(chunks: Iterable[bytes], path: Path) -> tuple[dict[str, Any], Frames]:
    """Write the database of a snapshot to a file, durably. Return its state and staged pages."""
    pages = split(chunks)
    file = PageFile(path)
    staged = Frames(path.parent)
    header = read_header(pages)
    for number in header["staged"]:
        staged.add(number, next(pages))
    count = header["state"]["count"]
    file.write_durably(_enumerate_with_progress(pages, count), count)
    return header["state"], staged


def _enumerate_with_progress(pages: Iterator[bytes], count: int) -> Iterator[tuple[int, bytes]]:
    for number, page in enumerate(pages):
        if (number + 1) % PROGRESS_PAGES == 0:
            log.info("%d %% of a snapshot are restored", 100 * number // count)
        yield number, page


def read_header(pages: Iterator[bytes]) -> dict[str, Any]:
    """Consume the first pages of a snapshot."""
    data = next(pages)
    start = len(MAGIC) + 8
    if not data.startswith(MAGIC):
        raise UnsupportedFormat(
            "this state is not of this release of quorumkit-sqlite: export it with the release "
            "that wrote it, and use `quorum-sqlite import`"
        )
    end = start + int.from_bytes(data[len(MAGIC) : start])
    data += b"".join(islice(pages, (end - 1) // PAGE))
    return dict(cbor2.loads(data[start:end]))


def split(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the whole pages in a stream."""
    rest = b""
    for chunk in chunks:
        data = rest + chunk
        end = len(data) - len(data) % PAGE
        yield from (data[offset : offset + PAGE] for offset in range(0, end, PAGE))
        rest = data[end:]


class Digests:
    """Lets replicas be compared by the checksums of their pages, which are a thousandth of them.

    A corrupt checksum must not count as divergence, because repairing its page is enough. So
    the pages are read where the checksums are not those that an earlier digest has verified.
    """

    def __init__(self, lock: Condition) -> None:
        self._lock = lock
        self._batch_checksums: dict[int, int] = {}
        """The CRC-32 of the checksums of each batch of pages, by its first page."""
        self._verified_since = monotonic()

    def checksums(self, view: View) -> Iterator[bytes]:
        """Yield the checksums of all pages. Raise `OSError` if a corrupt page is found."""
        if monotonic() - self._verified_since >= VERIFY_SECONDS:
            self._batch_checksums = {}
            self._verified_since = monotonic()
        for first in range(0, view.count, PAGES_MAX):
            numbers = _batch(first, view)
            with self._lock:
                checksums = view.checksums(numbers)
            if self._batch_checksums.get(first) != crc32(checksums):
                with self._lock:
                    pages = view.read_many(numbers)
                checksums = b"".join(map(packed_checksum, numbers, _require_intact(pages)))
                self._batch_checksums[first] = crc32(checksums)
            yield checksums


def _batch(first: int, view: View) -> range:
    """Return as many pages as may be read without releasing the lock."""
    return range(first, min(first + PAGES_MAX, view.count))


def _require_intact(pages: list[bytes]) -> list[bytes]:
    if DAMAGED in pages:
        raise OSError("a page of the database is damaged, and waits for its repair")
    return pages
