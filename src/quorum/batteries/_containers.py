"""A replicated counter, dict, set and queue. The containers keep insertion order."""

from __future__ import annotations

from collections import deque
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar, overload

from attrs import define, field

from quorum import Client, command
from quorum._objects.topics import note_change, note_read, tracked
from quorum.batteries._sizes import fits_into_result, size_in_result
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers
from quorumkit._bridge.from_threads import ThreadCallers, is_blocking

if TYPE_CHECKING:  # a client must not load the server
    from quorum import Replica

K = TypeVar("K")
V = TypeVar("V")

TAKE_BYTES_MAX: Final = 4 << 20
"""The size of the items that one `Queue.take` removes, unless it is only one. A result that is too
large to be returned would lose them. All replicas must agree on it, so never change it."""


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
        note_change(self, key)
        self.items[key] = value

    @command
    def update(self, items: dict[K, V]) -> None:
        """Set several keys atomically."""
        for key in items:
            note_change(self, key)
        self.items.update(items)

    @command
    def replace(self, key: K, old: V | None, new: V) -> bool:
        """Compare and set: store `new` if the key holds `old` (None: absent); True if stored."""
        if self.items.get(key) != old:
            return False
        note_change(self, key)
        self.items[key] = new
        return True

    @command
    def pop(self, key: K) -> V | None:
        """Remove a key and return its value, or None if it was absent."""
        note_change(self, key)
        return self.items.pop(key, None)

    @tracked
    def get(self, key: K) -> V | None:
        """Return a key's value, or None."""
        note_read(self, key)
        return self.items.get(key)

    def keys(self) -> list[K]:
        """Return all keys."""
        return list(self.items)

    def values(self) -> list[V]:
        """Return all values."""
        return list(self.items.values())

    def to_dict(self) -> dict[K, V]:
        """Return all keys with their values."""
        return dict(self.items)

    @tracked
    def __contains__(self, key: K) -> bool:
        note_read(self, key)
        return key in self.items

    def __len__(self) -> int:
        return len(self.items)


@define(slots=False)
class Set(Generic[V]):
    """A replicated set."""

    items: dict[V, None] = field(factory=dict)
    """The items, stored as dict keys because set order differs between servers."""

    @command
    def add(self, item: V) -> bool:
        """Add an item; return whether it is new."""
        note_change(self, item)
        is_new = item not in self.items
        self.items[item] = None
        return is_new

    @command
    def discard(self, item: V) -> bool:
        """Remove an item; return whether it was present."""
        note_change(self, item)
        was_there = item in self.items
        self.items.pop(item, None)
        return was_there

    def to_list(self) -> list[V]:
        """Return all items in insertion order."""
        return list(self.items)

    @tracked
    def __contains__(self, item: V) -> bool:
        note_read(self, item)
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
        """Append an item and return the new length. Raise ValueError for items over 8 MiB."""
        if not fits_into_result(item):
            raise ValueError(
                "the item takes more than 8 MiB, so `take` could not return it: store its data "
                "elsewhere, and put a reference into the queue"
            )
        self.items.append(item)
        return len(self.items)

    @command
    def take(self, count: int = 1) -> list[V]:
        """Remove and return up to `count` items from the front, limited to about 4 MiB.

        The limit applies to the encoded items, including default values. It also holds when your
        own command calls this one and returns the list.
        """
        taken: list[V] = []
        size = 0
        while self.items and len(taken) < count:
            size += size_in_result(self.items[0]) if count > 1 else 0
            if taken and size > TAKE_BYTES_MAX:
                break
            taken.append(self.items.popleft())
        return taken

    @command
    def put_back(self, items: list[V]) -> int:
        """Undo `take`: add these items at the front, and return the new length."""
        self.items.extendleft(reversed(items))
        return len(self.items)

    def to_list(self) -> list[V]:
        """Return all items, front first, without removing them."""
        return list(self.items)

    def __len__(self) -> int:
        return len(self.items)


TrioQueue: TypeAlias = "Replica[Queue[V]] | Client[Queue[V]]"


@overload
def wait_item(
    queue: TrioQueue[V] | Facade[AsyncioCallers, TrioQueue[V]],
) -> Coroutine[Any, Any, V]: ...
@overload
def wait_item(queue: Facade[ThreadCallers, TrioQueue[V]]) -> V: ...
def wait_item(queue: Any) -> Any:
    """Take the first item from a queue, waiting until there is one. Await it in trio and asyncio.

    A call that is cancelled or times out consumes nothing: an item already in flight is put back at
    the front (see `Replica.do_or_undo`).
    """
    return _wait_item_in_thread(queue) if is_blocking(queue) else _wait_item(queue)


def _wait_item_in_thread(queue: Any) -> Any:
    while True:
        next(filter(None, queue.watch(Queue.__len__)))
        for item in queue.do_or_undo(_take, _put_back):
            return item


async def _wait_item(queue: TrioQueue[V]) -> V:
    while True:
        async for length in queue.watch(Queue.__len__):
            if length:
                break
        for item in await queue.do_or_undo(_take, _put_back):
            return item


async def _take(queue: TrioQueue[V]) -> list[V]:
    return await queue.do(Queue.take)


async def _put_back(queue: TrioQueue[V], items: list[V]) -> None:
    if items:
        await queue.do(Queue.put_back, items)
