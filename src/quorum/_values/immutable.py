"""Immutable results, which need not be copied or converted again for each call.

Each read still runs its query, with all checks. Only the conversion of an unchanged result is
saved, so nothing has to be invalidated, and no guarantee depends on this cache.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from operator import is_
from threading import Lock
from typing import Any, Final, Self

from quorum._values.object_graph import SCALARS, field_names
from quorum._values.unions import NATIVE_TYPES

IMMUTABLE_TYPES: Final = {*SCALARS, *NATIVE_TYPES, Decimal, date, datetime, time, timedelta}

KEPT_BYTES_MAX: Final = 2 << 20
"""The size of all calls and encoded answers that a server or a client keeps with their results."""

ENTRY_BYTES: Final = 256
"""The additional charge for each of them."""


class Immutable:
    """Base class for frozen records that are deeply immutable.

    Callers share such a result instead of receiving copies. As long as a query's result consists of
    the same objects, a server encodes it only once and a client decodes it only once.
    """

    __slots__ = ()

    def __deepcopy__(self, _memo: object) -> Self:
        return self


class LastAnswers:
    """The last `Immutable` result of each encoded call, and its answer. Any thread may use it.

    A call has several `keys`: with its token, and without. So tokens share equal results, and do
    not displace each other's different ones. A key only says where to look. An entry is used only
    if it has the caller's own result or answer, so no caller ever gets another's.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, tuple[Immutable, bytes]] = OrderedDict()
        self._size, self._lock = 0, Lock()

    def answer_for(self, keys: Sequence[bytes], result: object) -> bytes | None:
        """Return the encoding of a result, if this call had the same one last time."""
        for key in keys:
            if (last := self._entries.get(key)) is not None and _is_same(last[0], result):
                return last[1]
        return None

    def decode(self, keys: Sequence[bytes], decode: Callable[[bytes], Any], answer: bytes) -> Any:
        """Return the result in an answer; the same object, if this call had it last time."""
        for key in keys:
            if (last := self._entries.get(key)) is not None and last[1] == answer:
                return last[0]
        result = decode(answer)
        self.keep(keys, result, answer)
        return result

    def keep(self, keys: Sequence[bytes], result: object, answer: bytes) -> None:
        """Remember a result if it is immutable, and forget the oldest ones if there is no room."""
        if not isinstance(result, Immutable):
            return
        with self._lock:
            for key in keys:
                if (last := self._entries.pop(key, None)) is not None:
                    self._size -= _size_of(key, last[1])
                if (size := _size_of(key, answer)) <= KEPT_BYTES_MAX:
                    self._entries[key] = result, answer
                    self._size += size
            while self._size > KEPT_BYTES_MAX:
                oldest, last = self._entries.popitem(last=False)
                self._size -= _size_of(oldest, last[1])


def _size_of(call: bytes, answer: bytes) -> int:
    return ENTRY_BYTES + len(call) + len(answer)


def _is_same(one: Any, other: Any) -> bool:
    """Compare without `==`, which may be slow, may ignore fields, and takes 1 for True."""
    if one is other or type(one) is not type(other):
        return one is other
    if type(one) in (int, str):
        return bool(one == other)
    if type(one) is tuple:
        return len(one) == len(other) and all(map(is_, one, other))
    names = field_names(one.__class__)
    return bool(names) and all(
        _is_same(getattr(one, name), getattr(other, name)) for name in names or ()
    )
