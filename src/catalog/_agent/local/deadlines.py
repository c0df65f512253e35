"""Tracks the earliest of many deadlines, most of which are repeatedly postponed."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from math import inf

from attrs import Factory, define


@define
class Deadlines:
    """Deadlines by key, the soonest first.

    Postponing a deadline costs nothing: the heap keeps the earlier time until it is reached. Call
    `add` for a deadline that is new, or earlier than before.
    """

    _deadline_of: Callable[[str], float]
    """Returns the deadline of a key in seconds, `inf` if it has none."""
    _heap: list[tuple[float, str]] = Factory(list)
    _scheduled_at: dict[str, float] = Factory(dict)
    """The valid heap entry of each key; all other entries are obsolete."""

    def add(self, key: str) -> None:
        """Schedule a deadline that is new, or earlier than before."""
        deadline = self._deadline_of(key)
        if deadline < self._scheduled_at.get(key, inf):
            self._scheduled_at[key] = deadline
            heappush(self._heap, (deadline, key))

    @property
    def next(self) -> float:
        """The soonest deadline; `inf` if there is none. Outdated heap entries are discarded."""
        while self._heap:
            scheduled_at, key = self._heap[0]
            is_obsolete = self._scheduled_at.get(key) != scheduled_at
            if is_obsolete:
                heappop(self._heap)
            elif self._deadline_of(key) > scheduled_at:  # it was postponed or removed
                heappop(self._heap)
                del self._scheduled_at[key]
                self.add(key)
            else:
                return scheduled_at
        return inf

    def due(self, *, now: float) -> list[str]:
        """Remove and return the keys whose deadlines have come, the soonest first."""
        keys = []
        while self.next <= now:
            _, key = heappop(self._heap)
            del self._scheduled_at[key]
            keys.append(key)
        return keys
