"""Caches the latest results sent to watches and reads, so that later responses can be deltas."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Hashable
from typing import Final, NamedTuple

import trio

from quorum._objects.rows import Rows
from quorum._remote.protocol import LONG_POLL_SECONDS

KEPT_SECONDS: Final = LONG_POLL_SECONDS + 30.0
"""A client that has not asked again within this time gets its next result whole."""

BASES_BYTES_MAX: Final = 64 << 20
"""The estimated size of all results that a server keeps, including those of waiting watches."""

ENTRY_BYTES: Final = 512
REFERENCE_BYTES: Final = 16
OBJECT_BYTES: Final = 64
"""Python's overhead for each entry, for each row of a result, and for each distinct row."""

RESULTS_PER_READ: Final = 16
"""The places for the results of one read on one connection. Several calls may be under way."""


class _Sent(NamedTuple):
    digest: bytes
    rows: Rows
    expires: float
    previous: bytes
    """For a read, the digest of the result that this one replaces."""


class SentRows:
    """The results that clients will name in their next requests. Losing one is harmless."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _Sent] = OrderedDict()
        self._users: Counter[tuple[Hashable, int]] = Counter()
        """The number of entries that share each of the `_charges`."""
        self._size = 0

    def find(self, watch: Hashable, seen: bytes) -> Rows | None:
        """Return the result of a watch, and keep it longer, if the client has received it."""
        sent = self._entries.get(watch)
        if sent is None or sent.digest != seen:
            return None
        self._entries[watch] = sent._replace(expires=trio.current_time() + KEPT_SECONDS)
        self._entries.move_to_end(watch)
        return sent.rows

    def find_read(self, read: Hashable, seen: bytes) -> Rows | None:
        """Like `find`. The client no longer has the result before this one, so forget that."""
        if (rows := self.find(place := _place_of(read, seen), seen)) is not None:
            previous = self._entries[place].previous
            if previous != seen and self.find(_place_of(read, previous), previous):
                self._forget(_place_of(read, previous))
        return rows

    def keep_read(self, read: Hashable, digest: bytes, rows: Rows, previous: bytes) -> None:
        """Like `keep`, but the previous result stays for the calls that are under way."""
        self.keep(_place_of(read, digest), digest, rows, previous)

    def keep(self, watch: Hashable, digest: bytes, rows: Rows, previous: bytes = b"") -> None:
        """Remember the result that a client has after the answer with this digest."""
        self._forget(watch)
        charges = _charges(rows)
        if sum(size for _, size in charges) > BASES_BYTES_MAX:
            return  # it would evict all others, and then itself
        self._entries[watch] = _Sent(digest, rows, trio.current_time() + KEPT_SECONDS, previous)
        self._size += ENTRY_BYTES + sum(size for key, size in charges if not self._users[key, size])
        self._users.update(charges)
        self.trim()

    def trim(self) -> None:
        """Forget the oldest results, if they have expired or there is no room."""
        while self._entries:
            watch, oldest = next(iter(self._entries.items()))
            if self._size <= BASES_BYTES_MAX and trio.current_time() < oldest.expires:
                return
            self._forget(watch)

    def _forget(self, watch: Hashable) -> None:
        if (sent := self._entries.pop(watch, None)) is None:
            return
        self._size -= ENTRY_BYTES
        for key, size in _charges(sent.rows):
            self._users[key, size] -= 1
            if not self._users[key, size]:
                del self._users[key, size]
                self._size -= size


def _charges(rows: Rows) -> list[tuple[Hashable, int]]:
    """Return the bytes of a result and of its rows, each with a key so that they count only once.

    Identical watches share a result. Watches with different tokens often share all the rows.
    """
    return [
        (id(rows), rows.frame_bytes + REFERENCE_BYTES * rows.count),
        (rows.content_key, rows.row_bytes + OBJECT_BYTES * rows.count),
    ]


def _place_of(read: Hashable, digest: bytes) -> Hashable:
    return read, int.from_bytes(digest) % RESULTS_PER_READ
