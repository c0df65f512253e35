"""A zero-filled file that reserves space for a snapshot, so a full disk can still be compacted."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final, TypeVar

from quorum.storage import CHUNK_BYTES
from quorum.storage._disk import Disk
from quorum.storage._segment_writer import NO_SPACE

T = TypeVar("T")

RESERVE_NAME: Final = "reserve"


class Reserve:
    """Disk space that the log cannot use. Any thread may call the methods."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self.is_disk_full = False
        """True if a write has found the disk full since the last `fill`."""
        self.is_released_for_state_machine = False
        """While true, the log takes no commands. `fill` and `release_for_log` reset it."""
        self._disk = disk
        self._path = directory / RESERVE_NAME
        self._lock = threading.Lock()

    def fill(self, size: int) -> None:
        """Bring the file to this size. If the disk is too small, take half of what is free."""
        with self._lock:
            self.is_disk_full = self.is_released_for_state_machine = False
            start = end = self.size()
            if start > 2 * size:  # the state has shrunk, or has moved to files of its own
                self._disk.truncate(self._path, size)
            if start >= size:
                return
            try:
                opened = self._disk.reopen(self._path) if start else self._disk.create(self._path)
                with closing(opened) as file:
                    while end < size:
                        file.write_at(bytes(min(size - end, CHUNK_BYTES)), end)
                        end = min(size, end + CHUNK_BYTES)
                    file.sync()
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                if self.size():
                    self._disk.truncate(self._path, (start + end) // 2)

    def write_or_release(self, write: Callable[[], T]) -> T:
        """Call a write that can be repeated. If the disk is full, free the reserve and retry."""
        try:
            return write()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            with self._lock:
                self.is_disk_full = True
                if not self.size():
                    raise
                self._disk.truncate(self._path, 0)
        return write()

    def release_for_state_machine(self) -> None:
        """Free the reserve for a state machine on disk.

        The log can be compacted only after that machine has applied it and synced, which needs
        space.
        """
        with self._lock:
            self.is_disk_full = self.is_released_for_state_machine = True
            if self.size():
                self._disk.truncate(self._path, 0)

    def release_for_log(self) -> None:
        """Free the reserve for the log, because no snapshot has freed enough space."""
        self.release_for_state_machine()
        self.is_released_for_state_machine = False

    def size(self) -> int:
        """Return the number of bytes that are reserved now."""
        try:
            with closing(self._disk.open(self._path)) as source:
                return source.size
        except FileNotFoundError:
            return 0
