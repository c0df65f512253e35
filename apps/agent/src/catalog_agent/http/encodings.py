"""A cache of the JSON of immutable values.

The cache is keyed by object identity. Every request still performs its own read, which returns a
different object after a change or a restore, or if access control hides part of it. The cache
therefore never needs invalidating, and cannot affect consistency or permissions.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, TypeVar
from weakref import ref

import trio

from catalog.lowlevel import take_turn
from catalog_agent.http.responses import encode

T = TypeVar("T")

CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Size of all entries; those that were unused for the longest time are dropped."""
ENTRY_BYTES: Final = 512
"""The memory of an entry without its texts."""


class Encodings:
    """The encodings of one agent. They keep no value alive."""

    def __init__(self) -> None:
        self.size = 0
        """The bytes of all entries."""
        self._entries: OrderedDict[Hashable, tuple[ref[Any], bytes, int]] = OrderedDict()
        self._in_progress: dict[Hashable, tuple[trio.Event, list[bytes]]] = {}

    def of(self, to_json: Callable[[T], Any], value: T) -> bytes:
        """Return the encoding of `to_json(value)`, which must depend on nothing but the value."""
        key = (to_json, id(value))
        data = self._find(key, value)
        if data is None:
            self._add(key, value, data := encode(to_json(value)))
        return data

    async def body(self, key: str, value: object, make: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return what `make` returns for this key and value; concurrent callers share one call."""
        if (data := self._find(key, value)) is not None:
            return data
        job = (key, id(value))
        if job in self._in_progress:
            done, made = self._in_progress[job]
            await done.wait()
            await take_turn()
            return made[0] if made else await make()
        done, made = self._in_progress[job] = trio.Event(), []
        try:
            made.append(await make())
        finally:
            del self._in_progress[job]
            done.set()
        self._add(key, value, made[0], key_bytes=len(key))
        return made[0]

    def _find(self, key: Hashable, value: object) -> bytes | None:
        entry = self._entries.get(key)
        if entry is None or entry[0]() is not value:
            return None
        self._entries.move_to_end(key)
        return entry[1]

    def _add(self, key: Hashable, value: object, data: bytes, *, key_bytes: int = 0) -> None:
        size = ENTRY_BYTES + key_bytes + len(data)
        if key in self._entries:
            self.size -= self._entries.pop(key)[2]
        if size <= CACHE_BYTES_MAX // 2:
            self._entries[key] = ref(value), data, size
            self.size += size
        while self.size > CACHE_BYTES_MAX:
            self.size -= self._entries.popitem(last=False)[1][2]
