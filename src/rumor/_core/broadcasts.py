"""The backlog of gossip items waiting to be piggybacked on other messages (SWIM §4.1).

"Each group member maintains a buffer of recent membership updates, along with a local count for
each buffer element": elements "that have been gossiped fewer times" are preferred, and an element
is dropped after it was sent lambda * log(n) times.

The paper has one kind of update. With many failures, or many user events, important items would
queue behind unimportant ones, so each item has a :class:`Priority`. Datagrams are filled in
priority order, but :data:`PRIORITY_ROTATION` rotates which priority comes first. This prevents
starvation: the newest item of each priority is in one of the next ``len(PRIORITY_ROTATION)``
datagrams, and a priority with t turns needs at most ``len(PRIORITY_ROTATION) / t`` times as many
datagrams as it would need alone.

The backlog holds only the newest update for each member, keyed by name; the member list decides
which is newer. User events and queries have keys of their own. Items are encoded once, before they
are added.

Within a priority, items are bucketed by transmission count, so selecting them needs no sorting.
"""

from __future__ import annotations

from collections.abc import Hashable
from enum import IntEnum
from typing import Generic, TypeVar

from attrs import define, field

Key = TypeVar("Key", bound=Hashable)

SKIPS_MAX = 16
"""A datagram is full enough when this many items of one priority did not fit."""


class Priority(IntEnum):
    """The priority of a gossip item; lower numbers are more urgent."""

    REFUTATION = 0
    """A member is alive although it was accused, or it has left. A member that does not receive it
    in time reports a failure."""
    DEATH = 1
    JOIN = 2
    """A new member, or new metadata."""
    SUSPICION = 3
    """A suspicion. The suspect itself gets it in every datagram, whatever its priority."""
    EVENT = 4
    """User events and queries."""


PRIORITY_ROTATION = (
    Priority.REFUTATION,
    Priority.EVENT,
    Priority.DEATH,
    Priority.REFUTATION,
    Priority.JOIN,
    Priority.EVENT,
    Priority.REFUTATION,
    Priority.SUSPICION,
)
"""The priority that comes first in each of these datagrams; the others follow in their order."""

_ORDERS = [
    (turn, *(priority for priority in Priority if priority is not turn))
    for turn in PRIORITY_ROTATION
]


@define
class Backlog(Generic[Key]):
    """Encoded gossip items by key. The least often sent come first, and of these the newest."""

    _positions: dict[Key, tuple[Priority, int]] = field(factory=dict)  # with the number of sends
    # `_buckets[priority][i]` holds the items that were sent `i` times.
    _buckets: dict[Priority, list[dict[Key, bytes]]] = field(
        factory=lambda: {priority: [] for priority in Priority}
    )
    _rotation_index: int = 0
    added_priorities: set[Priority] = field(factory=set)
    """Priorities of the items added since the owner cleared this set; never iterated."""
    finished_keys: list[Key] = field(factory=list)
    """Keys of the items that reached the transmit limit since the owner cleared this list."""

    def __len__(self) -> int:
        return len(self._positions)

    def __contains__(self, key: Key) -> bool:
        return key in self._positions

    def count(self, priority: Priority) -> int:
        """Return the number of items with this priority."""
        return sum(map(len, self._buckets[priority]))

    def put(self, key: Key, item: bytes, priority: Priority = Priority.EVENT) -> None:
        """Add an item, in place of an older one with the same key."""
        self.remove(key)
        self._enqueue(key, item, priority, 0)
        self.added_priorities.add(priority)

    def remove(self, key: Key) -> None:
        """Remove the item with this key, if there is one."""
        position = self._positions.pop(key, None)
        if position is not None:
            priority, transmits = position
            del self._buckets[priority][transmits][key]

    def draw(self, free_bytes: int, limit: int) -> tuple[bytes, ...]:
        """Take items that fit into `free_bytes` of a datagram; each item is sent `limit` times."""
        if not self._positions:
            return ()
        order = _ORDERS[self._rotation_index]
        self._rotation_index = (self._rotation_index + 1) % len(PRIORITY_ROTATION)
        taken: list[bytes] = []
        for priority in order:
            if any(self._buckets[priority]):
                items = self._take_from_priority(priority, free_bytes, limit)
                free_bytes -= sum(map(len, items))
                taken += items
        return tuple(taken)

    def _take_from_priority(self, priority: Priority, free_bytes: int, limit: int) -> list[bytes]:
        taken: list[tuple[Key, bytes, int]] = []
        buckets = self._buckets[priority]
        skips = 0
        for transmits, bucket in enumerate(buckets):
            for key in reversed(bucket):
                item = bucket[key]
                if len(item) <= free_bytes:
                    free_bytes -= len(item)
                    taken.append((key, item, transmits))
                else:
                    skips += 1
                    if skips == SKIPS_MAX:
                        break
            if skips == SKIPS_MAX:
                break
        # Go backwards, so that items with equal counts keep their order.
        for key, item, transmits in reversed(taken):
            del buckets[transmits][key]
            if transmits + 1 < limit:
                self._enqueue(key, item, priority, transmits + 1)
            else:
                del self._positions[key]
                self.finished_keys.append(key)
        return [item for _, item, _ in taken]

    def _enqueue(self, key: Key, item: bytes, priority: Priority, transmits: int) -> None:
        buckets = self._buckets[priority]
        while len(buckets) <= transmits:
            buckets.append({})
        buckets[transmits][key] = item
        self._positions[key] = priority, transmits
