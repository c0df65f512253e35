"""Lets connections read without asking the server. See `shared.h` for the layout and reader.

The *shared file* is an index of the recent frames (see `frames.py`), which connections map into
memory. A state is identified by its last frame. A page without a frame is read from the database
file. The index also holds the expiry of the server's read lease, until which a transaction may
begin on the newest state without asking. The file is never synced or recovered, and the server
never reads it.

The server *seals* the file when it closes the recent frames, for a large commit or a checkpoint.
The first request after that checkpoint creates a new one. A transaction that encounters a seal or
corruption, or begins to write, continues through the server, on the same state. Until then it
*pins* the file with a shared `flock`. That only tells the server to keep the old pages, so readers
never block writers.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import time
from contextlib import suppress
from ctypes import PyDLL, c_char, c_char_p, c_uint32, c_uint64, c_void_p
from functools import partial
from hashlib import blake2b
from pathlib import Path
from threading import Lock
from typing import Any, Final
from weakref import finalize

from quorum_sqlite.extension import LIBRARY
from quorum_sqlite.frames import write_all
from quorum_sqlite.pages import PageFile, View
from quorum_sqlite.protocol import RequestFailed

SHARED_NAME: Final = "shared-2"
"""The file's name in the folder `state`. Another layout needs another name."""

SEALED_FILES_MAX: Final = 8
"""While long transactions pin this many sealed files, new ones read through the server."""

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
    function.argtypes = (c_void_p, *arguments)
    function.restype = None
    return function


_initialize = _index_function("quorum_initialize", c_uint64, c_char_p, c_char_p)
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
    """The current shared file of a server, and the sealed ones that transactions still pin.

    The methods for leases and stale reads are thread-safe. All others need the machine's lock.
    """

    def __init__(self) -> None:
        self._current_file: _SharedFile | None = None
        self._sealed_files: list[_SharedFile] = []
        self._retry_at = self._lease_end = self._last_lease_end = self._stale_end = 0.0
        self._times_lock = Lock()
        """The event loop sets the lease, and cannot wait for the machine's lock."""

    def set_lease(self, end: float) -> None:
        """Let transactions begin without a request until this `lease_time`, and no longer."""
        if (end := max(0.0, end)) != self._lease_end:
            self._lease_end = end
            self._last_lease_end = end or self._last_lease_end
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
            if (present := self._current_file) is not None:
                _set_times(present.index, int(self._lease_end * 1e9), int(self._stale_end * 1e9))

    def share(self, file: PageFile, state_id: bytes, count: int) -> tuple[int, int]:
        """Return the ID of a shared file with the current state, and its last frame; or zeros."""
        self.drop_unpinned()
        fits = not file.changes.closed and file.changes.length < FRAMES_MAX
        has_capacity = len(self._sealed_files) < SEALED_FILES_MAX and lease_time() >= self._retry_at
        if self._current_file is None and fits and has_capacity:
            try:
                self._current_file = _SharedFile(file, state_id, count)
            except OSError:
                self._retry_at = lease_time() + RETRY_SECONDS
            self._write_times()
        return (self._current_file.id, self._current_file.last) if self._current_file else (0, 0)

    def publish(self, file: PageFile, state_id: bytes, count: int) -> None:
        """Publish the frames that were appended. Seal the file if it has no room for them."""
        self.drop_unpinned()
        if file.changes.length >= FRAMES_MAX:
            self.seal()
        elif self._current_file is not None:
            self._current_file.publish(state_id, count)

    def seal(self) -> None:
        """Make all transactions continue through the server."""
        if self._current_file is not None:
            self._current_file.seal()
            self._sealed_files.append(self._current_file)
            self._current_file = None
        self.drop_unpinned()

    def stop(self) -> bool:
        """Seal the file, and create no other. Return whether a transaction still pins one."""
        self._retry_at = float("inf")
        self.seal()
        return bool(self._sealed_files)

    def drop_unpinned(self) -> None:
        """Forget the sealed files whose transactions have finished, and the pages kept for them."""
        self._sealed_files = [file for file in self._sealed_files if file.is_pinned()]

    def view(self, shared_id: int, last: int) -> View:
        """Return the state on which a transaction has begun without a request."""
        for file in (self._current_file, *self._sealed_files):
            if file is not None and file.id == shared_id:
                return file.view(last)
        raise RequestFailed(
            "The server has restarted during the transaction, which has changed nothing. Repeat it."
        )


class _SharedFile:
    """The index of one file of recent frames. It numbers them from 1."""

    def __init__(self, file: PageFile, state_id: bytes, count: int) -> None:
        self.id = int.from_bytes(os.urandom(8))
        self.last = 0
        self._frames = file.changes.recent
        self._path = file.path.with_name(SHARED_NAME)
        self._states: dict[int, tuple[bytes, int]] = {}
        """The ID and the number of pages of each state, by its last frame."""
        self._first = View(file, state_id, count)
        """This state reads from the database file all that the later states read there."""
        self._frames.file.create()
        unfinished = self._path.with_suffix(".new")
        try:
            self._descriptor = os.open(unfinished, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
            finalize(self, os.close, self._descriptor)
            write_all(self._descriptor, bytes(INDEX_BYTES), 0)  # a full disk must fail here
            self.index = _map_index(self._descriptor)
            names = os.fsencode(file.path.name), os.fsencode(self._frames.file.name)
            _initialize(self.index, self.id, *names)
            self.publish(state_id, count)
            unfinished.replace(self._path)
        finally:
            unfinished.unlink(missing_ok=True)

    def publish(self, state_id: bytes, count: int) -> None:
        """Add the new frames to the index, and then the state that they make."""
        for position in range(self.last, len(self._frames)):
            number, frame, checksum = self._frames.entry(position)
            _add_frame(self.index, frame + 1, number, checksum)
        self.last = len(self._frames)
        self._states[self.last] = state_id, count
        _publish(self.index, self.last, count, state_tag(state_id))

    def seal(self) -> None:
        """Stop the readers."""
        _seal(self.index)
        with suppress(OSError):
            self._path.unlink()

    def is_pinned(self) -> bool:
        """Return whether a transaction that has made no request still uses this sealed file."""
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False

    def view(self, last: int) -> View:
        """Return the state that ends with this frame."""
        return self._first.later(last, *self._states[last])
