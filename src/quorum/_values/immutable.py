"""Immutable results, which need not be copied or converted again for each call.

Each read still runs its query, with all checks. Only the conversion of an unchanged result is
saved, so nothing has to be invalidated, and no guarantee depends on this cache.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from copy import copy
from operator import is_
from threading import Lock
from typing import Any, Final, Self

from quorum._machine.running import RUNNING_COMMAND
from quorum._values.mutability import (
    IMMUTABLE_TYPES,
    defensive_copy,
    is_immutable,
    is_mutable_class,
    mutable_parts,
    parts_getter,
)
from quorum._values.object_graph import field_names

CACHE_BYTES_MAX: Final = 2 << 20
"""The size of all calls and encoded answers that a server or a client keeps with their results."""

ENTRY_BYTES: Final = 256
"""The overhead that is charged for each cache entry."""


class Immutable:
    """Base class for frozen records that are deeply immutable.

    Callers share such a result instead of receiving copies. As long as a query's result consists of
    the same objects, a server encodes it only once and a client decodes it only once. A record
    with a plain list, dict or set in a field is copied like any other result. That check is
    only partial, so make sure that nothing in the record's tuples can change in place.
    """

    __slots__ = ()

    def __deepcopy__(self, _memo: object) -> Self:
        # A command always gets the same object, so that old logs replay unchanged.
        if RUNNING_COMMAND.get() is not None or is_shareable(self):
            return self
        record = copy(self)
        for name in field_names(type(self)) or ():
            object.__setattr__(record, name, defensive_copy(getattr(self, name)))
        return record


def is_shareable(result: object) -> bool:
    """Return whether a result is `Immutable`, and nothing in it contradicts that.

    A full check would cost each read the time that the class is meant to save. So we take the
    class's word for all but the first item of a tuple, unless it is generic and cannot know them.
    """
    if not isinstance(result, Immutable) or is_mutable_class(type(result)):
        return False
    is_generic = bool(getattr(type(result), "__parameters__", ()))
    for part in parts_getter(type(result))(result):
        if type(part) in IMMUTABLE_TYPES:
            continue
        if type(part) is tuple and not is_generic:
            if part and not (isinstance(part[0], Immutable) or is_immutable(part[0])):
                return False
        elif not (is_shareable(part) if isinstance(part, Immutable) else _is_constant(part)):
            return False
    return True


def _is_constant(part: Any) -> bool:
    """Like `is_immutable`, but of the `Immutable` rows inside, check only the first."""
    if type(part) is tuple and all(issubclass(kind, Immutable) for kind in set(map(type, part))):
        return not part or is_shareable(part[0])
    return next(mutable_parts(part, trusted=(Immutable,)), None) is None


class LastAnswers:
    """The last `Immutable` result of each encoded call, and its answer. Any thread may use it.

    A call has several `keys`: with its token, and without. So tokens share equal results, and do
    not displace each other's different ones. A key only says where to look. An entry is used only
    if it has the caller's own result or answer, so no caller ever gets another's.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, tuple[object, bytes]] = OrderedDict()
        self._size_bytes = 0
        self._lock = Lock()

    def answer_for(self, keys: Sequence[bytes], result: object) -> bytes | None:
        """Return the encoding of a result, if this call had the same one last time."""
        for key in keys:
            if (last := self._entries.get(key)) is not None and _is_same(last[0], result):
                return last[1]
        return None

    def decode(
        self, keys: Sequence[bytes], decode: Callable[[bytes], Any], answer: bytes
    ) -> tuple[Any, bool]:
        """Return the result in an answer, and whether it is immutable and shared among callers."""
        for key in keys:
            if (last := self._entries.get(key)) is not None and last[1] == answer:
                return last[0], True
        result = decode(answer)
        if is_shared := isinstance(result, Immutable) and is_immutable(result):
            self.keep(keys, result, answer)
        return result, is_shared

    def keep(self, keys: Sequence[bytes], result: object, answer: bytes) -> None:
        """Cache a result if it is immutable, and evict the oldest ones if the cache is full."""
        if not is_shareable(result):
            return
        with self._lock:
            for key in keys:
                if (last := self._entries.pop(key, None)) is not None:
                    self._size_bytes -= _size_of(key, last[1])
                if (size := _size_of(key, answer)) <= CACHE_BYTES_MAX:
                    self._entries[key] = result, answer
                    self._size_bytes += size
            while self._size_bytes > CACHE_BYTES_MAX:
                oldest, last = self._entries.popitem(last=False)
                self._size_bytes -= _size_of(oldest, last[1])


def _size_of(call: bytes, answer: bytes) -> int:
    return ENTRY_BYTES + len(call) + len(answer)


def _is_same(left: Any, right: Any) -> bool:
    """Compare without `==`, which may be slow, may ignore fields, and takes 1 for True."""
    if left is right or type(left) is not type(right):
        return left is right
    if type(left) in (int, str):
        return bool(left == right)
    if type(left) is tuple:
        return len(left) == len(right) and all(map(is_, left, right))
    names = field_names(left.__class__)
    return bool(names) and all(
        _is_same(getattr(left, name), getattr(right, name)) for name in names or ()
    )
