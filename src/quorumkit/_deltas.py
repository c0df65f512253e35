"""Encodes a sequence as a delta against an earlier one that the receiver already has.

A delta is a list of *spans*, plus the new items in order. A span is `(start, count)` for items from
the earlier sequence, or `(NEW, count)` for the next `count` new items. A delta mentions no keys or
removed items, so it reveals nothing but the new sequence.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from itertools import compress, count
from operator import ne
from typing import Final, TypeAlias, TypeVar

T = TypeVar("T")

Span: TypeAlias = tuple[int, int]

NEW: Final = -1


def spans_between(old: Iterable[Hashable], new: Iterable[Hashable]) -> list[Span]:
    """Return the spans that turn one sequence into another. Items are given by their identities."""
    before = list(old)
    after = list(new)
    # Most changes touch few items, and skipping both ends is much faster than hashing them.
    head = _common_prefix_length(before, after)
    tail = _common_prefix_length(before[head:][::-1], after[head:][::-1])
    tail_start = len(before) - tail
    positions = dict(zip(before[head:tail_start], count(head)))
    spans = (0, head), *_spans_of(after[head : len(after) - tail], positions), (tail_start, tail)
    return [(start, length) for start, length in spans if length]


def _common_prefix_length(left: Sequence[Hashable], right: Sequence[Hashable]) -> int:
    mismatches = compress(count(), map(ne, left, right))
    return next(mismatches, min(len(left), len(right)))


def _spans_of(new: Iterable[Hashable], positions: dict[Hashable, int]) -> list[Span]:
    """Group items into spans, given the position of each in the earlier sequence."""
    starts: list[int] = []
    lengths: list[int] = []
    expected = None
    for identity in new:
        position = positions.get(identity, NEW)
        if position == expected:
            lengths[-1] += 1
        else:
            starts.append(position)
            lengths.append(1)
        expected = NEW if position == NEW else position + 1
    return list(zip(starts, lengths, strict=True))


def new_items(spans: Iterable[Span], items: Sequence[T]) -> list[T]:
    """Return those items of the later sequence that the earlier one lacks."""
    found: list[T] = []
    position = 0
    for start, length in spans:
        if start == NEW:
            found += items[position : position + length]
        position += length
    return found


def apply_spans(spans: Iterable[Span], old: Sequence[T], new: Sequence[T]) -> tuple[T, ...]:
    """Return the later sequence; raise ValueError if the spans do not fit these items."""
    items: list[T] = []
    taken = 0
    for start, length in spans:
        if start == NEW:
            part = new[taken : taken + length]
            taken = taken + length
        else:
            part = old[start : start + length]
        if len(part) != length:
            raise ValueError("a difference refers to items that are missing")
        items += part
    return tuple(items)
