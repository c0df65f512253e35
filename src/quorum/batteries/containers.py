"""A replicated counter, dict, set and queue. The containers keep insertion order."""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

from attrs import define, field

from quorum import Client, Replica, command

K = TypeVar("K")
V = TypeVar("V")


@define
class Counter:
    """A replicated integer counter."""

    total: int = 0

    @command
    def add(self, number: int = 1) -> int:
        """Add a number, which may be negative; return the new total."""
        self.total += number
        return self.total

    def get(self) -> int:
        """Return the total."""
        return self.total


@define(slots=False)
class Dict(Generic[K, V]):
    """A replicated dictionary."""

    items: dict[K, V] = field(factory=dict)

    @command
    def put(self, key: K, value: V) -> None:
        """Set a key's value."""
        self.items[key] = value

    @command
    def update(self, items: dict[K, V]) -> None:
        """Set several keys atomically."""
        self.items.update(items)

    @command
    def replace(self, key: K, old: V | None, new: V) -> bool:
        """Compare and set: store the value if the key has `old` (None: absent); True if stored."""
        if self.items.get(key) != old:
            return False
        self.items[key] = new
        return True

    @command
    def pop(self, key: K) -> V | None:
        """Remove a key; return its value, or None if it was not there."""
        return self.items.pop(key, None)

    def get(self, key: K) -> V | None:
        """Return a key's value, or None."""
        return self.items.get(key)

    def __contains__(self, key: K) -> bool:
        return key in self.items

    def __len__(self) -> int:
        return len(self.items)


@define(slots=False)
class Set(Generic[V]):
    """A replicated set."""

    items: dict[V, None] = field(factory=dict)
    """A dict, since the order of a set differs from server to server."""

    @command
    def add(self, item: V) -> bool:
        """Add an item; return whether it is new."""
        is_new = item not in self.items
        self.items[item] = None
        return is_new

    @command
    def discard(self, item: V) -> bool:
        """Remove an item; return whether it was there."""
        was_there = item in self.items
        self.items.pop(item, None)
        return was_there

    def __contains__(self, item: V) -> bool:
        return item in self.items

    def __len__(self) -> int:
        return len(self.items)


@define(slots=False)
class Queue(Generic[V]):
    """A replicated FIFO queue.

    Delivery is at most once: an item is lost if its consumer crashes after taking it.
    """

    items: deque[V] = field(factory=deque)

    @command
    def put(self, item: V) -> int:
        """Add an item at the end, and return the new length."""
        self.items.append(item)
        return len(self.items)

    @command
    def take(self, count: int = 1) -> list[V]:
        """Remove and return a limited number of items from the front."""
        return [self.items.popleft() for _ in range(min(count, len(self.items)))]

    def __len__(self) -> int:
        return len(self.items)


async def wait_item(queue: Replica[Queue[V]] | Client) -> V:
    """Take the first item of a queue; wait until there is one."""
    while True:
        async for length in queue.watch(Queue.__len__):
            if length:
                break
        for item in await queue.do(Queue.take):
            return item
