"""The keys of recent queries, so that a member handles each query only once."""

from __future__ import annotations

from bisect import bisect_left, insort

from attrs import define, field

from rumor._core.messages import EventKey


@define
class QueryHistory:
    """The keys of the latest queries."""

    _sorted_keys: list[EventKey] = field(factory=list)
    _last_evicted: EventKey | None = None
    """The largest key that was dropped."""

    def __contains__(self, key: EventKey) -> bool:
        position = bisect_left(self._sorted_keys, key)
        return key in self._sorted_keys[position : position + 1]

    def is_new(self, key: EventKey) -> bool:
        """Return false if the query was received before, or is too old to tell."""
        return key not in self and (self._last_evicted is None or key > self._last_evicted)

    def add(self, key: EventKey, count_max: int) -> list[EventKey]:
        """Add the key of a query; return the keys that were dropped for it."""
        insort(self._sorted_keys, key)
        dropped = self._sorted_keys[: max(0, len(self._sorted_keys) - count_max)]
        if dropped:
            del self._sorted_keys[: len(dropped)]
            self._last_evicted = dropped[-1]
        return dropped
