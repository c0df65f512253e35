"""The backlog of gossip items waiting to be piggybacked on other messages (SWIM §4.1).

"Each group member maintains a buffer of recent membership updates, along with a local count for
each buffer element": elements "that have been gossiped fewer times" are preferred, and an element
is dropped after it was sent lambda * log(n) times.

The paper has one kind of update. With many failures, or many user events, important items would
queue behind unimportant ones, so each item has a :class:`Priority`. Datagrams are filled in
priority order, but :data:`TURNS` rotates which priority comes first. This prevents starvation: the
newest item of each priority is in one of the next ``len(TURNS)`` datagrams, and a priority with t
turns needs at most ``len(TURNS) / t`` times as many datagrams as it would need alone.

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


TURNS = (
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

_ORDERS = [(turn, *(each for each in Priority if each is not turn)) for turn in TURNS]


@define
class Backlog(Generic[Key]):
    """Encoded gossip items by key. The least often sent come first, and of these the newest."""

    _places: dict[Key, tuple[Priority, int]] = field(factory=dict)  # with the number of sends
    _levels: dict[Priority, list[dict[Key, bytes]]] = field(
        factory=lambda: {priority: [] for priority in Priority}
    )  # _levels[priority][i]: the items that were sent i times
    _turn: int = 0
    added: set[Priority] = field(factory=set)
    """Priorities of the items added since the owner cleared this set; never iterated."""
    finished: list[Key] = field(factory=list)
    """Keys of the items that reached the transmit limit since the owner cleared this list."""

    def __len__(self) -> int:
        return len(self._places)

    def __contains__(self, key: Key) -> bool:
        return key in self._places

    def count(self, priority: Priority) -> int:
        """Return the number of items with this priority."""
        return sum(map(len, self._levels[priority]))

    def put(self, key: Key, item: bytes, priority: Priority = Priority.EVENT) -> None:
        """Add an item, in place of an older one with the same key."""
        self.remove(key)
        self._place(key, item, priority, 0)
        self.added.add(priority)

    def remove(self, key: Key) -> None:
        """Remove the item with this key, if there is one."""
        place = self._places.pop(key, None)
        if place is not None:
            priority, sent = place
            del self._levels[priority][sent][key]

    def draw(self, room: int, limit: int) -> tuple[bytes, ...]:
        """Take items of at most `room` bytes for one datagram; each item is sent `limit` times."""
        if not self._places:
            return ()
        order = _ORDERS[self._turn]
        self._turn = (self._turn + 1) % len(TURNS)
        drawn: list[bytes] = []
        for priority in order:
            if any(self._levels[priority]):
                items = self._draw(priority, room, limit)
                room -= sum(map(len, items))
                drawn += items
        return tuple(drawn)

    def _draw(self, priority: Priority, room: int, limit: int) -> list[bytes]:
        drawn: list[tuple[Key, bytes, int]] = []
        levels = self._levels[priority]
        skips = 0
        for sent, level in enumerate(levels):
            for key in reversed(level):
                item = level[key]
                if len(item) <= room:
                    room -= len(item)
                    drawn.append((key, item, sent))
                else:
                    skips += 1
                    if skips == SKIPS_MAX:
                        break
            if skips == SKIPS_MAX:
                break
        for key, item, sent in reversed(drawn):  # so that items with equal counts keep their order
            del levels[sent][key]
            if sent + 1 < limit:
                self._place(key, item, priority, sent + 1)
            else:
                del self._places[key]
                self.finished.append(key)
        return [item for _, item, _ in drawn]

    def _place(self, key: Key, item: bytes, priority: Priority, sent: int) -> None:
        levels = self._levels[priority]
        while len(levels) <= sent:
            levels.append({})
        levels[sent][key] = item
        self._places[key] = priority, sent
