"""Caches the latest results sent to watches and reads, so that later responses can be deltas."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Final, NamedTuple

import trio

from quorum._objects.rows import Rows

KEPT_SECONDS: Final = 60.0
"""A client that has not asked again within this time gets its next result whole."""

ROWS_MAX: Final = 5_000_000
"""The rows of all kept results. They are shared with the state, so each costs only a reference."""

ENTRY_ROWS: Final = 100
"""The additional charge for each result."""

RESULTS_PER_READ: Final = 16
"""The places for the results of one read on one connection. Several calls may be under way."""


class _Sent(NamedTuple):
    digest: bytes
    rows: Rows
    expires: float


class SentRows:
    """The results that clients will name in their next requests. Losing one is harmless."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _Sent] = OrderedDict()
        self._size = 0

    def take(self, watch: Hashable, seen: bytes) -> Rows | None:
        """Remove the result of a watch. Return it if the client has received its answer."""
        if (sent := self._entries.pop(watch, None)) is None:
            return None
        self._size -= ENTRY_ROWS + len(sent.rows.items)
        return sent.rows if sent.digest == seen else None

    def find_read(self, read: Hashable, seen: bytes) -> Rows | None:
        """Return the read result that was sent in the answer with this digest."""
        sent = self._entries.get(_place_of(read, seen))
        return sent.rows if sent is not None and sent.digest == seen else None

    def keep_read(self, read: Hashable, digest: bytes, rows: Rows) -> None:
        """Like `keep`, but most of the read's earlier results stay."""
        self.keep(_place_of(read, digest), digest, rows)

    def keep(self, watch: Hashable, digest: bytes, rows: Rows) -> None:
        """Remember the result that a client has after the answer with this digest."""
        self.take(watch, b"")
        self._entries[watch] = _Sent(digest, rows, trio.current_time() + KEPT_SECONDS)
        self._size += ENTRY_ROWS + len(rows.items)
        self.trim()

    def trim(self) -> None:
        """Forget the oldest results, if they have expired or there is no room."""
        while self._entries:
            watch, oldest = next(iter(self._entries.items()))
            if self._size <= ROWS_MAX and trio.current_time() < oldest.expires:
                return
            self.take(watch, b"")


def _place_of(read: Hashable, digest: bytes) -> Hashable:
    return read, int.from_bytes(digest) % RESULTS_PER_READ
