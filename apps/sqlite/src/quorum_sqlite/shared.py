"""Lets connections read the database without a request. `shared.h` has the layout, and their side.

The *shared file* has each version of each changed page (a *frame*), as SQLite's WAL does, and an
index that connections map into memory. A state is known by its last frame. A page without a frame
is read from the database file. The index also has the end of the server's read lease, until which a
transaction may begin on the newest state without asking. The file is never synced or recovered.

The server *seals* the file before any change that it does not append, such as a checkpoint. The
next request creates a new one. A transaction that meets a seal or a damaged page, or begins to
write, continues through the server, on the same state. Until then it *pins* the file with a shared
`flock`. That only tells the server to keep the old pages, so a reader delays no writer.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from ctypes import PyDLL, c_char, c_char_p, c_uint32, c_uint64, c_void_p
from functools import partial
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import Any, Final
from weakref import finalize
from zlib import crc32

from quorum_sqlite.extension import LIBRARY
from quorum_sqlite.pages import PageFile, View, write_all
from quorum_sqlite.protocol import PAGE, RequestFailed

SHARED_NAME: Final = "shared"
"""The file's name in the folder `state`. Another layout needs another name."""

COMMIT_PAGES_MAX: Final = 1024
"""A larger commit seals the file, so that its pages are not copied once more."""

SEALED_FILES_MAX: Final = 8
"""While long transactions pin so many sealed files, new ones read through the server."""

STALE_SECONDS = 0.1
"""Connections with `stale=1` ask this often, so that they notice a server that was replaced."""

RETRY_SECONDS: Final = 1.0
"""The time after which the server tries again to create the file, if the disk was full."""

lease_time: Final = partial(
    time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
)
"""Returns the seconds on the clock of the index, which goes on while the machine is suspended."""

# Python has no atomic operations, so the extension writes the index. These calls keep the GIL,
# because getting it back would take far longer than they do.
_LIBRARY: Final = PyDLL(str(LIBRARY))
INDEX_BYTES: Final = int(_LIBRARY.quorum_index_bytes())
FRAMES_MAX = int(_LIBRARY.quorum_frames_max())


def _index_function(name: str, *arguments: Any) -> Any:
    function = _LIBRARY[name]
    function.argtypes, function.restype = (c_void_p, *arguments), None
    return function


_initialize = _index_function("quorum_initialize", c_uint64, c_char_p)
_add_frame = _index_function("quorum_add_frame", c_uint32, c_uint32, c_uint32)
_publish = _index_function("quorum_publish", c_uint32, c_uint32, c_uint64)
_set_times = _index_function("quorum_set_times", c_uint64, c_uint64)
_seal = _index_function("quorum_seal")

_SALT: Final = os.urandom(16)


def state_tag(state_id: bytes | None) -> int:
    """Return the number by which a connection knows whether its cache is valid; 0 for None.

    It differs for each run of the server, because two restores can give their states the same ID.
    """
    if state_id is None:
        return 0
    return int.from_bytes(blake2b(state_id, digest_size=8, salt=_SALT).digest())


def seal_leftover(directory: Path) -> None:
    """Stop the readers of a server that was killed, before a page changes or a message is sent."""
    path = directory / SHARED_NAME
    with suppress(FileNotFoundError), path.open("r+b") as file:
        if path.stat().st_size >= INDEX_BYTES:
            _seal(_map_index(file.fileno()))
        path.unlink()


def _map_index(descriptor: int) -> object:
    return (c_char * INDEX_BYTES).from_buffer(mmap.mmap(descriptor, INDEX_BYTES))


class SharedPages:
    """The present shared file of a server, and the sealed ones that transactions still pin.

    The methods for leases and stale reads are thread-safe. All others need the machine's lock.
    """

    def __init__(self) -> None:
        self._present: _SharedFile | None = None
        self._sealed: list[_SharedFile] = []
        self._retry_at = self._lease_end = self._last_lease_end = self._stale_end = 0.0
        self._times_lock = Lock()
        """The event loop sets the lease, and cannot wait for the machine's lock."""

    def set_lease(self, end: float) -> None:
        """Let transactions begin without a request until this `lease_time`, and no longer."""
        if (end := max(0.0, end)) != self._lease_end:
            self._lease_end, self._last_lease_end = end, end or self._last_lease_end
            self._write_times()

    def has_lease(self) -> bool:
        """Return whether the machine is known to have all commits of the cluster."""
        return self._lease_end > lease_time()

    def seconds_since_lease(self) -> float:
        """Return the time since the end of the last lease, which limits how far behind this is."""
        return lease_time() - self._last_lease_end

    def allow_stale_reads(self) -> None:
        """Let transactions with `stale=1` begin without a request for a while."""
        self._stale_end = lease_time() + STALE_SECONDS
        self._write_times()

    def _write_times(self) -> None:
        with self._times_lock:
            if (present := self._present) is not None:
                _set_times(present.index, int(self._lease_end * 1e9), int(self._stale_end * 1e9))

    def share(self, file: PageFile, state_id: bytes, count: int) -> tuple[int, int]:
        """Return the ID of a shared file with the present state, and its last frame; or zeros."""
        self._drop_unpinned()
        has_room = len(file.recent) < file.RECENT_PAGES_MAX and len(self._sealed) < SEALED_FILES_MAX
        if self._present is None and has_room and lease_time() >= self._retry_at:
            try:
                self._present = _SharedFile(file, state_id, count)
            except OSError:
                self._retry_at = lease_time() + RETRY_SECONDS
            self._write_times()
        return (self._present.id, self._present.last) if self._present else (0, 0)

    def add(self, pages: Iterator[tuple[int, bytes]], state_id: bytes, count: int) -> None:
        """Publish a commit before it is applied. Seal the file if that or the disk has no room."""
        self._drop_unpinned()
        if self._present is None:
            return
        changes = dict(islice(pages, COMMIT_PAGES_MAX + 1))
        if len(changes) <= COMMIT_PAGES_MAX and self._present.last + 2 * len(changes) < FRAMES_MAX:
            with suppress(OSError):
                self._present.add(changes, state_id, count)
                return
        self.seal()

    def seal(self) -> None:
        """Make all transactions continue through the server."""
        if self._present is not None:
            self._present.seal()
            self._sealed.append(self._present)
            self._present = None
        self._drop_unpinned()

    def stop(self) -> bool:
        """Seal the file, and create no other. Return whether a transaction still pins one."""
        self._retry_at = float("inf")
        self.seal()
        return bool(self._sealed)

    def _drop_unpinned(self) -> None:
        self._sealed = [each for each in self._sealed if not each.discard_unless_pinned()]

    def view(self, shared_id: int, last: int) -> View:
        """Return the state on which a transaction has begun without a request."""
        for each in (self._present, *self._sealed):
            if each is not None and each.id == shared_id:
                return each.view(last)
        raise RequestFailed(
            "The server has restarted during the transaction, which has changed nothing. Repeat it."
        )


class _SharedFile:
    """One shared file, which begins with the pages that the database file lacks."""

    def __init__(self, file: PageFile, state_id: bytes, count: int) -> None:
        self.id, self.last = int.from_bytes(os.urandom(8)), 0
        self._file, self._path = file, file.path.with_name(SHARED_NAME)
        self._frames: dict[int, list[tuple[int, int]]] = {}
        """The frames of each page, with their checksums. The first is from before any change."""
        self._states: dict[int, tuple[bytes, int]] = {}
        """The ID and the number of pages of each state, by its last frame."""
        self._count_max = count
        self._at_seal: View | None = None
        unfinished = self._path.with_suffix(".new")
        try:
            self._descriptor = os.open(unfinished, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
            finalize(self, os.close, self._descriptor)
            write_all(self._descriptor, bytes(INDEX_BYTES), 0)  # a full disk must fail here
            self.index = _map_index(self._descriptor)
            _initialize(self.index, self.id, os.fsencode(file.path.name))
            self._append([(each, file.recent[each]) for each in file.recent], state_id, count)
            unfinished.replace(self._path)
        finally:
            unfinished.unlink(missing_ok=True)

    def add(self, pages: dict[int, bytes], state_id: bytes, count: int) -> None:
        """Append a commit. Old pages come first, because `view` needs them after a checkpoint."""
        unsaved = [each for each in pages if each not in self._frames and each < self._count_max]
        old = [(number, self._file.read(number)) for number in unsaved]
        self._append([*old, *pages.items()], state_id, count)

    def _append(self, pages: list[tuple[int, bytes]], state_id: bytes, count: int) -> None:
        write_all(self._descriptor, b"".join([page for _, page in pages]), _offset(self.last + 1))
        for number, page in pages:
            self.last += 1
            checksum = crc32(page, number)
            _add_frame(self.index, self.last, number, checksum)
            self._frames.setdefault(number, []).append((self.last, checksum))
        self._states[self.last], self._count_max = (state_id, count), max(count, self._count_max)
        _publish(self.index, self.last, count, state_tag(state_id))

    def seal(self) -> None:
        """Stop the readers, and from now on keep the old content of each page that changes."""
        _seal(self.index)
        self._at_seal = View(self._file, b"", self._count_max)
        with suppress(OSError):
            self._path.unlink()

    def discard_unless_pinned(self) -> bool:
        """Free the space, although idle connections keep the file open. Return False if pinned."""
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        with suppress(OSError):
            os.ftruncate(self._descriptor, INDEX_BYTES)
        return True

    def view(self, last: int) -> View:
        """Return the state that ends with this frame."""
        view = View(self._file, *self._states[last], base=self._at_seal)
        if last < self.last:
            for number, frames in self._frames.items():
                if frames[-1][0] > last and number < view.count:
                    earlier = [each for each in frames if each[0] <= last]
                    view.keep(number, self._read(number, *max(earlier, default=frames[0])))
        return view

    def _read(self, number: int, frame: int, checksum: int) -> bytes:
        page = os.pread(self._descriptor, PAGE, _offset(frame))
        if crc32(page, number) != checksum:
            raise OSError(f"{self._path} is damaged: check the disk")
        return page


def _offset(frame: int) -> int:
    return INDEX_BYTES + (frame - 1) * PAGE
