"""Payloads that stay packed until they are used, so that a restart makes no object per entry.

A long log is mostly read once after a restart, in small slices, when it is applied. Both classes
are read-only sequences of bytes that compare equal to a tuple of the same payloads.
"""

from __future__ import annotations

from abc import abstractmethod
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from io import BytesIO
from itertools import accumulate, chain, groupby
from typing import Any


class _Payloads(Sequence[bytes]):
    """A sequence whose slices are tuples."""

    size: int
    """Bytes of all payloads."""

    @abstractmethod
    def _slice(self, low: int, high: int) -> tuple[bytes, ...]: ...

    def __getitem__(self, key: int | slice) -> Any:
        places = range(len(self))[key]
        if isinstance(places, int):
            return self._slice(places, places + 1)[0]
        return self._slice(places.start, places.stop) if places.step == 1 else tuple(self)[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._slice(0, len(self)))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, tuple | _Payloads) and tuple(self) == tuple(other)

    def __hash__(self) -> int:
        return hash(tuple(self))


class PackedPayloads(_Payloads):
    """The payloads of one run, as they lie in a journal: one after the other."""

    def __init__(self, data: memoryview, lengths: Sequence[int]) -> None:
        self._data, self._lengths, self.size = data, lengths, len(data)

    def __len__(self) -> int:
        return len(self._lengths)

    def _slice(self, low: int, high: int) -> tuple[bytes, ...]:
        start, lengths = sum(self._lengths[:low]), self._lengths[low:high]
        return tuple(map(BytesIO(self._data[start : start + sum(lengths)]).read, lengths))


class JoinedPayloads(_Payloads):
    """The payloads of consecutive runs."""

    def __init__(self, parts: Iterable[Sequence[bytes]] = ()) -> None:
        self._parts = list(parts)
        self._starts = list(accumulate(map(len, self._parts), initial=0))
        self.size = sum(
            part.size if isinstance(part, _Payloads) else sum(map(len, part))
            for part in self._parts
        )

    def __len__(self) -> int:
        return self._starts[-1]

    def cut(self, low: int, high: int) -> JoinedPayloads:
        """Return the payloads from `low` up to `high`. Only the runs at the ends are unpacked."""
        return JoinedPayloads(self._between(low, high))

    def _slice(self, low: int, high: int) -> tuple[bytes, ...]:
        return tuple(chain.from_iterable(self._between(low, high)))

    def _between(self, low: int, high: int) -> Iterator[Sequence[bytes]]:
        for number in range(bisect_right(self._starts, low) - 1, len(self._parts)):
            part, start = self._parts[number], self._starts[number]
            if start >= high:
                return
            is_whole = low <= start and start + len(part) <= high
            yield part if is_whole else part[max(low - start, 0) : high - start]


def join(runs: Iterable[Sequence[bytes]]) -> Sequence[bytes]:
    """Concatenate the payloads of runs. The result is a tuple unless some of them are packed."""
    parts: list[Sequence[bytes]] = []
    for kind, group in groupby(runs, type):
        if kind is PackedPayloads:
            parts.extend(group)
        else:
            parts.append(tuple(chain.from_iterable(group)))
    if any(isinstance(part, PackedPayloads) for part in parts):
        return JoinedPayloads(parts)
    return tuple(chain.from_iterable(parts))
