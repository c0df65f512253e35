"""The last result that each watch of a client has got, so that the next one can be a patch."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Final, NamedTuple

import trio

from quorum._objects.rows import Rows

KEPT_SECONDS: Final = 60.0
"""A watch that has not asked again within this time gets its next result whole."""

ROWS_MAX: Final = 5_000_000
"""The rows of all kept results. They are shared with the state, so each costs only a reference."""

ENTRY_ROWS: Final = 100
"""The additional charge for each result."""


class _Sent(NamedTuple):
    digest: bytes
    rows: Rows
    expires: float


class SentRows:
    """The results of the watches that are between two requests. Losing one is harmless."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _Sent] = OrderedDict()
        self._size = 0

    def take(self, watch: Hashable, seen: bytes) -> Rows | None:
        """Remove the result of a watch. Return it if the client has received its answer."""
        if (sent := self._entries.pop(watch, None)) is None:
            return None
        self._size -= ENTRY_ROWS + len(sent.rows.items)
        return sent.rows if sent.digest == seen else None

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
