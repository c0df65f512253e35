"""Recent queries, ordered by key, so that a member handles each query only once."""

from __future__ import annotations

from bisect import insort

from attrs import define, field

from rumor._core.messages import EventKey, Query


@define
class QueryHistory:
    """The latest queries."""

    _sorted_keys: list[EventKey] = field(factory=list)
    _queries: dict[EventKey, Query] = field(factory=dict)
    _last_evicted: EventKey | None = None
    """The largest key that was dropped."""

    def get(self, key: EventKey) -> Query | None:
        """Return the query with this key, or ``None`` if it is not remembered."""
        return self._queries.get(key)

    def is_new(self, key: EventKey) -> bool:
        """Return false if the query was received before, or is too old to tell."""
        return key not in self._queries and (self._last_evicted is None or key > self._last_evicted)

    def add(self, query: Query, count_max: int) -> list[EventKey]:
        """Add a query; return the keys of those that were dropped for it."""
        insort(self._sorted_keys, query.key)
        self._queries[query.key] = query
        dropped = self._sorted_keys[: max(0, len(self._sorted_keys) - count_max)]
        for key in dropped:
            del self._queries[key]
        if dropped:
            del self._sorted_keys[: len(dropped)]
            self._last_evicted = dropped[-1]
        return dropped
