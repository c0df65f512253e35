"""Caches a client's latest large read results, so that later responses can be deltas."""

from __future__ import annotations

from threading import Lock
from typing import Any, Final, NamedTuple

from quorum._objects.rows import ReceivedRows

ROWS_MIN: Final = 100
"""A result with fewer rows is quick to send whole."""

ROWS_MAX: Final = 50_000
BYTES_MAX: Final = 16 << 20
"""The limits for all kept results, and for their encoded sizes. The oldest are evicted first."""


class LastRead(NamedTuple):
    """A result, with the digest of the answer that produced it."""

    digest: bytes
    rows: ReceivedRows
    size: int
    """The bytes of the last whole answer, and of all patches since."""
    shared: Any
    """The result itself if it is `Immutable`, or else None."""


class LastReads:
    """The last large result of each encoded call. Any thread may use it."""

    def __init__(self) -> None:
        self._entries: dict[bytes, LastRead] = {}
        self._lock = Lock()

    def get(self, call: bytes) -> LastRead | None:
        """Return the last result of a call, if it is kept."""
        return self._entries.get(call)

    def keep(self, call: bytes, read: LastRead) -> None:
        """Replace the last result of a call."""
        with self._lock:
            self._entries.pop(call, None)
            if read.rows.count >= ROWS_MIN:
                self._entries[call] = read
            rows = sum(entry.rows.count for entry in self._entries.values())
            size = sum(entry.size for entry in self._entries.values())
            while rows > ROWS_MAX or size > BYTES_MAX:
                oldest = self._entries.pop(next(iter(self._entries)))
                rows = rows - oldest.rows.count
                size = size - oldest.size
