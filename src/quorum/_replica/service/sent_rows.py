"""Caches the latest results sent to watches and reads, so that later responses can be deltas."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Hashable
from typing import Final, NamedTuple

import trio

from quorum._calls.protocol import LONG_POLL_SECONDS
from quorum._objects.rows import Rows

TTL_SECONDS: Final = LONG_POLL_SECONDS + 30.0
"""A client that has not asked again within this time gets its next result whole."""

BASES_BYTES_MAX: Final = 64 << 20
"""The estimated size of all results that a server keeps, including those of waiting watches."""

ENTRY_BYTES: Final = 512
REFERENCE_BYTES: Final = 16
OBJECT_BYTES: Final = 64
"""Python's overhead for each entry, for each row of a result, and for each distinct row."""

RESULTS_PER_READ: Final = 16
"""How many results are kept per read and connection, since several calls may be in flight."""


class _SentResult(NamedTuple):
    digest: bytes
    rows: Rows
    expires: float
    previous: bytes
    """For a read, the digest of the result that this one replaces."""


class SentRows:
    """The results that clients will name in their next requests. Losing one is harmless."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _SentResult] = OrderedDict()
        self._reference_counts: Counter[tuple[Hashable, int]] = Counter()
        """The number of entries that share each of the `_memory_costs`."""
        self._size_bytes = 0

    def find(self, watch: Hashable, client_digest: bytes) -> Rows | None:
        """Return the result of a watch, and keep it longer, if the client has received it."""
        sent = self._entries.get(watch)
        if sent is None or sent.digest != client_digest:
            return None
        self._entries[watch] = sent._replace(expires=trio.current_time() + TTL_SECONDS)
        self._entries.move_to_end(watch)
        return sent.rows

    def find_read(self, read: Hashable, client_digest: bytes) -> Rows | None:
        """Like `find`, but also forget the preceding result, which the client no longer has."""
        if (rows := self.find(slot := _slot_of(read, client_digest), client_digest)) is not None:
            previous = self._entries[slot].previous
            if previous != client_digest and self.find(_slot_of(read, previous), previous):
                self._evict(_slot_of(read, previous))
        return rows

    def keep_read(self, read: Hashable, digest: bytes, rows: Rows, previous: bytes) -> None:
        """Like `keep`, but the previous result stays for the calls that are under way."""
        self.keep(_slot_of(read, digest), digest, rows, previous)

    def keep(self, watch: Hashable, digest: bytes, rows: Rows, previous: bytes = b"") -> None:
        """Remember the result that a client has after the answer with this digest."""
        self._evict(watch)
        costs = _memory_costs(rows)
        if sum(size for _, size in costs) > BASES_BYTES_MAX:
            return  # it would evict all others, and then itself
        self._entries[watch] = _SentResult(
            digest, rows, trio.current_time() + TTL_SECONDS, previous
        )
        self._size_bytes += ENTRY_BYTES + sum(
            size for key, size in costs if not self._reference_counts[key, size]
        )
        self._reference_counts.update(costs)
        self.trim()

    def trim(self) -> None:
        """Evict the oldest results if they have expired or the cache is full."""
        while self._entries:
            watch, oldest = next(iter(self._entries.items()))
            if self._size_bytes <= BASES_BYTES_MAX and trio.current_time() < oldest.expires:
                return
            self._evict(watch)

    def _evict(self, watch: Hashable) -> None:
        if (sent := self._entries.pop(watch, None)) is None:
            return
        self._size_bytes -= ENTRY_BYTES
        for key, size in _memory_costs(sent.rows):
            self._reference_counts[key, size] -= 1
            if not self._reference_counts[key, size]:
                del self._reference_counts[key, size]
                self._size_bytes -= size


def _memory_costs(rows: Rows) -> list[tuple[Hashable, int]]:
    """Return the bytes of a result and of its rows, each with a key so that they count only once.

    Identical watches share a result. Watches with different tokens often share all the rows.
    """
    return [
        (id(rows), rows.envelope_bytes + REFERENCE_BYTES * rows.count),
        (rows.content_key, rows.row_bytes + OBJECT_BYTES * rows.count),
    ]


def _slot_of(read: Hashable, digest: bytes) -> Hashable:
    return read, int.from_bytes(digest) % RESULTS_PER_READ
