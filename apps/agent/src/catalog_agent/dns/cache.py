"""A cache with a size limit in bytes."""

from __future__ import annotations

from collections import OrderedDict
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Cache(Generic[K, V]):
    """Values by key; if they are too large together, the least recently used ones are dropped."""

    def __init__(self, bytes_max: int) -> None:
        self._free = bytes_max
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()

    def get(self, key: K) -> V | None:
        """Return the value of a key, or `None`."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def add(self, key: K, value: V, *, size: int) -> None:
        """Keep a value, unless the key has one; `size` is the memory of both, in bytes."""
        if key not in self._entries:
            self._entries[key] = value, size
            self._free -= size
        while self._free < 0:
            _, (_, freed) = self._entries.popitem(last=False)
            self._free += freed
