"""Walks the values of a replicated object, to measure them and to compare them with a copy."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import cache
from typing import Any, Final

import attrs

_SCALARS: Final = frozenset({int, str, bytes, bool, type(None)})
_SEQUENCES: Final = (list, tuple, deque)

_BYTES_PER_VALUE: Final = 1024
"""This many bytes of a string take about as long to serialize as one small value."""


@cache
def field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the field names of an attrs class or dataclass; None for any other class."""
    if attrs.has(kind):
        return tuple(field.name for field in attrs.fields(kind))
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return None


def has_more_values(root: object, limit: int) -> bool:
    """Return whether an object consists of more than `limit` values, in time O(`limit`)."""
    waiting: list[Any] = [root]
    while waiting and limit >= 0:
        value = waiting.pop()
        parts: Any = ()
        if isinstance(value, str | bytes | bytearray):
            limit -= len(value) // _BYTES_PER_VALUE
        elif names := field_names(value.__class__):
            parts = [getattr(value, name, None) for name in names]
        elif isinstance(value, Mapping):
            parts = value.items()
        elif isinstance(value, (*_SEQUENCES, set, frozenset)):
            parts = value
        limit -= len(parts)
        if limit >= 0:
            waiting.extend(parts)
    return limit < 0


def difference(value: Any, copy: Any, depth_max: int, *, exact: bool) -> tuple[str, str] | None:
    """Return the path of the first difference, like `.jobs[3]`, and a description; else None.

    Nesting deeper than `depth_max` counts as a difference. With `exact`, so do equal values that
    behave differently, like a `defaultdict` and a `dict`, or one moment in two time zones.
    """
    kind = value.__class__
    if kind in _SCALARS and kind is copy.__class__ and value == copy:
        return None
    if depth_max == 0:
        return "", "is nested too deeply"
    parts = _pairs(value, copy)
    if not _behave_alike(value, copy, exact=exact) or (parts is None and not _equal(value, copy)):
        return "", f"would arrive as {copy!r:.100} instead of {value!r:.100}"
    for key, one, other in parts or ():
        if found := difference(one, other, depth_max - 1, exact=exact):
            step = f".{key}" if field_names(kind) else f"[{key!r:.40}]"
            return step + found[0], found[1]
    return None


def _pairs(value: Any, copy: Any) -> Iterable[tuple[Any, Any, Any]] | None:
    """Return each key with its part of both values; None unless they have the same structure."""
    if isinstance(value, dict) and isinstance(copy, dict) and list(value) == list(copy):
        return zip(value, value.values(), copy.values(), strict=True)
    if value.__class__ is not copy.__class__:
        return None
    if (names := field_names(value.__class__)) is not None:
        return [(name, getattr(value, name), getattr(copy, name)) for name in names]
    if isinstance(value, _SEQUENCES) and len(value) == len(copy):
        return zip(range(len(value)), value, copy, strict=True)
    return None


def _equal(value: Any, copy: Any) -> bool:
    return bool(value == copy) or (isinstance(value, float) and repr(value) == repr(copy))  # NaN


def _behave_alike(value: Any, copy: Any, *, exact: bool) -> bool:
    if value.__class__ is not copy.__class__:
        return not exact
    if isinstance(value, deque):
        return bool(value.maxlen == copy.maxlen)
    return not (exact and isinstance(value, datetime) and value.utcoffset() != copy.utcoffset())
