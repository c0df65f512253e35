"""Results that never change, which need not be copied, or converted again for each call.

Each read still runs its query, with all checks. Only the conversion of an unchanged result is
saved, so nothing has to be invalidated, and no guarantee depends on this cache.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Any, Final, Self

from quorum._objects.object_graph import field_names

KEPT_BYTES_MAX: Final = 2 << 20
"""The size of all calls and encoded answers that a server or a client keeps with their results."""

ENTRY_BYTES: Final = 256
"""The additional charge for each of them."""


class Immutable:
    """The base class of frozen records in which nothing ever changes, however deep inside.

    Callers share such a result instead of getting copies. While a query returns one whose fields
    are the very same objects, a server encodes it only once, and a client decodes it only once.
    """

    __slots__ = ()

    def __deepcopy__(self, _memo: object) -> Self:
        return self


class LastAnswers:
    """The last `Immutable` result of each encoded call, and its answer. Any thread may use it."""

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, tuple[Immutable, bytes]] = OrderedDict()
        self._size, self._lock = 0, Lock()

    def answer_for(self, call: bytes, result: object) -> bytes | None:
        """Return the encoding of a result, if this call had the same one last time."""
        last = self._entries.get(call)
        return last[1] if last is not None and _is_same(last[0], result) else None

    def decode(self, call: bytes, decode: Callable[[bytes], Any], answer: bytes) -> Any:
        """Return the result in an answer; the same object, if this call had it last time."""
        last = self._entries.get(call)
        if last is not None and last[1] == answer:
            return last[0]
        result = decode(answer)
        self.keep(call, result, answer)
        return result

    def keep(self, call: bytes, result: object, answer: bytes) -> None:
        """Remember a result if it is immutable, and forget the oldest ones if there is no room."""
        size = _size_of(call, answer)
        if not isinstance(result, Immutable) or size > KEPT_BYTES_MAX:
            return
        with self._lock:
            if (last := self._entries.pop(call, None)) is not None:
                self._size -= _size_of(call, last[1])
            self._entries[call] = result, answer
            self._size += size
            while self._size > KEPT_BYTES_MAX:
                oldest, last = self._entries.popitem(last=False)
                self._size -= _size_of(oldest, last[1])


def _size_of(call: bytes, answer: bytes) -> int:
    return ENTRY_BYTES + len(call) + len(answer)


def _is_same(one: object, other: object) -> bool:
    """Compare without `==`, which may be slow, may ignore fields, and takes 1 for True."""
    if type(one) is not type(other) or not (names := field_names(one.__class__)):
        return one is other
    for name in names:
        ours, theirs = getattr(one, name), getattr(other, name)
        if ours is not theirs and not (type(ours) is type(theirs) is int and ours == theirs):
            return False
    return True
