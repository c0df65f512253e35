"""Lets a restarted server serve the commits that it had already exposed, even without a quorum.

Raft's log contains the entries after the last checkpoint, but only a leader can say which of them
are committed. The server therefore also appends each batch of entries that it applies to a redo
log, which each checkpoint empties. That file is not fsynced, because no commit depends on it. It
survives a process crash, but a power failure may truncate it. The file `complete` tells these cases
apart.

The parts of a large write are omitted to avoid writing them again. They are not yet visible, and
the state machine takes a checkpoint before it exposes the next commit.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

import cbor2

from quorumkit import sync_file

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_HEADER: Final = Struct("<II")
"""The length and the CRC-32 of a record: the index before a run, its last one, and its payloads."""

_SYNCED: Final = b"synced"
"""The content of `complete` after a clean stop. While the server runs, that is the boot ID."""


class RedoLog:
    """The entries that were applied after the checkpoint with this index."""

    def __init__(self, directory: Path, index: int) -> None:
        self._path = directory / "redo"
        self._complete = directory / "complete"
        self._path.touch()
        self._path.chmod(0o600)
        self.index = index
        """The index of the last applied entry."""
        self.has_skipped = False
        """True if a run was left out since the checkpoint, so that no other can be appended."""
        self._is_marked = self._has_gap = False

    def replay(self) -> Iterator[Sequence[bytes]]:
        """Yield the payloads of each run that continues the checkpoint, and drop all others."""
        with self._path.open("r+b") as file:
            end = 0
            size = self._path.stat().st_size
            while end + _HEADER.size < size:
                length, checksum = _HEADER.unpack(file.read(_HEADER.size))
                record = file.read(min(length, size))
                if not record or crc32(record) != checksum:
                    break
                previous, last, payloads = cbor2.loads(record)
                if previous != self.index:
                    break
                yield payloads
                self.index = last
                end = file.tell()
            file.truncate(end)

    def append(self, last: int, payloads: Sequence[bytes]) -> None:
        """Add a run. A full disk stops no server here, but makes the log incomplete."""
        record = cbor2.dumps([self.index, last, payloads])
        self.index = last
        try:
            with self._path.open("ab") as file:
                file.write(_HEADER.pack(len(record), crc32(record)) + record)
        except OSError:
            self._has_gap = True
            self._complete.unlink(missing_ok=True)

    def skip(self, last: int) -> None:
        """Leave a run out."""
        self.index = last
        self.has_skipped = True

    def clear(self, index: int) -> None:
        """Begin again after a checkpoint."""
        os.truncate(self._path, 0)
        self.index = index
        self.has_skipped = False

    def is_complete(self, last_index: int) -> bool:
        """Return whether no applied entry was lost. `last_index` is the end of Raft's log."""
        if not self._complete.exists():  # this disk has never caught up
            return False
        return self.index >= last_index or self._complete.read_bytes() in (_SYNCED, _boot_id())

    def mark_complete(self) -> None:
        """Record that the server has all that was ever committed on this machine."""
        self._is_marked = True
        self._mark(_boot_id())

    def close(self) -> None:
        """Make the log survive a restart of the machine."""
        if self._is_marked:
            with suppress(OSError), self._path.open("ab") as file:
                sync_file(file.fileno())
                self._mark(_SYNCED)

    def _mark(self, content: bytes) -> None:
        if not self._has_gap:
            with suppress(OSError), self._complete.open("wb", buffering=0) as file:
                file.write(content)
                sync_file(file.fileno())


def _boot_id() -> bytes:
    """Return what changes with each start of the machine; with each call if there is no such ID."""
    return BOOT_ID.read_bytes() if BOOT_ID.exists() else os.urandom(16)
