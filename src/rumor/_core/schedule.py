"""Timers: at most one deadline for each key.

Timers are kept in a heap. When a timer is replaced or cancelled, its old entry stays in the heap
and is skipped when it reaches the top. A replaced timer therefore never fires, however close the
two deadlines were.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from math import inf
from typing import Generic, TypeVar

from attrs import define, field

Key = TypeVar("Key")

STALE_RATIO_MAX = 4
"""The heap is rebuilt when it has this many times more entries than there are timers."""


@define
class Schedule(Generic[Key]):
    """Deadlines by key, in seconds of the caller's clock."""

    _due: dict[Key, tuple[float, int, Key]] = field(factory=dict)  # the valid entries
    _heap: list[tuple[float, int, Key]] = field(factory=list)
    _count: int = 0  # orders equal deadlines by when they were set; keys are never compared
    deadline: float = inf
    """The earliest deadline."""

    def set(self, key: Key, at: float) -> None:
        """Set the deadline of `key`, in place of an earlier one."""
        self._count += 1
        entry = self._due[key] = at, self._count, key
        heappush(self._heap, entry)
        if len(self._heap) > STALE_RATIO_MAX * len(self._due) + 64:
            self._heap = list(self._due.values())
            heapify(self._heap)
        self._drop_stale()

    def cancel(self, key: Key) -> None:
        """Remove the deadline of `key`, if it has one."""
        if self._due.pop(key, None) is not None:
            self._drop_stale()

    def __contains__(self, key: Key) -> bool:
        return key in self._due

    def due(self, key: Key) -> float:
        """Return the deadline of `key`, or ``inf`` if it has none."""
        entry = self._due.get(key)
        return inf if entry is None else entry[0]

    def pop(self, now: float) -> Key | None:
        """Remove and return the earliest key that is due at `now`; ``None`` if there is none."""
        if self.deadline > now or not self._heap:
            return None
        _, _, key = heappop(self._heap)
        del self._due[key]
        self._drop_stale()
        return key

    def _drop_stale(self) -> None:
        heap = self._heap
        due = self._due
        while heap and due.get(heap[0][2]) is not heap[0]:
            heappop(heap)
        self.deadline = heap[0][0] if heap else inf
