"""Walks the values of a replicated object, to measure them and to compare them with a copy."""

from __future__ import annotations

import dataclasses
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import cached_property
from itertools import chain, islice, repeat
from operator import attrgetter, methodcaller
from types import MappingProxyType
from typing import Any, Final

import attrs

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.pydantic_models import is_model, is_simple_model, model_types
from quorumkit._caching import per_type
from quorumkit._read_only import DICTS, FROZEN_DICTS, MAPPINGS, PLAIN_CLASSES, plain_class

SCALARS: Final = frozenset({int, str, bytes, bool, float, type(None)})
"""Classes whose values have no parts and never change."""

DEPTH_MAX: Final = 200
"""The maximum nesting depth of a state or a result, safely below Python's recursion limit."""

BLOCK: Final = 2048
"""How many values one loop in C handles at a time. No other thread runs during such a loop."""

_STRINGS: Final = (str, bytes, bytearray)
_SEQUENCES: Final = (list, tuple, deque)
_DATA: Final = (*_SEQUENCES, dict, set, frozenset, bytearray)

_EXACT_FORMS: Final[dict[type, Any]] = {
    Decimal: str,
    datetime: lambda moment: (moment, moment.fold, moment.tzinfo),
}
"""For each class, a function whose results are equal only for values without a `difference`."""

_MISSING: Final = object()
"""Stands for an attribute that a copy lacks."""

_BYTES_PER_VALUE: Final = 1024
"""This many bytes of a string take about as long to serialize as one small value."""

_IS_KEPT_ENUM: Final[ContextVar[Callable[[type], bool] | None]] = ContextVar("enums", default=None)

_ARE_TABLES_DICTS: Final = ContextVar("are_tables_dicts", default=False)


@contextmanager
def keeping_enums(is_kept: Callable[[type], bool]) -> Iterator[None]:
    """Within the block, a member of these enums differs from its plain string or number.

    In the same way, a `frozendict` differs from a `dict`.
    """
    token = _IS_KEPT_ENUM.set(is_kept)
    try:
        yield
    finally:
        _IS_KEPT_ENUM.reset(token)


@contextmanager
def tables_as_dicts() -> Iterator[None]:
    """Within the block, a table does not differ from a dict with the same rows."""
    token = _ARE_TABLES_DICTS.set(True)
    try:
        yield
    finally:
        _ARE_TABLES_DICTS.reset(token)


@per_type
def field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the field names of an attrs class, a dataclass or a model; else None."""
    if kind in CUSTOM_TYPES:
        return None
    if is_model(kind):
        return tuple(model_types(kind))
    if attrs.has(kind):
        return tuple(field.name for field in attrs.fields(kind))
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return None


def has_more_values(root: object, limit: int) -> bool:
    """Return whether an object consists of more than `limit` values, in time O(`limit`)."""
    to_visit: list[Any] = [root]
    for value in to_visit:  # the list grows meanwhile
        is_string, parts_of = _shape(value.__class__)
        if is_string:
            limit -= len(value) // _BYTES_PER_VALUE
        if parts_of is not None:
            try:
                parts = parts_of(value)
            except AttributeError:  # a field has no value
                parts = _parts(value)
            limit -= len(parts)
            if limit < 0:
                break
            to_visit += parts
    return limit < 0


@per_type
def _shape(kind: type) -> tuple[bool, Callable[[Any], Collection[Any]] | None]:
    """Return whether values of a class are strings, and a quicker `_parts` if they have any."""
    is_string = issubclass(kind, _STRINGS)
    names = field_names(kind) or ()
    if len(names) > 1:
        return is_string, attrgetter(*names)
    if kind in (list, tuple):
        return is_string, lambda items: items
    is_container = issubclass(kind, (Mapping, *_SEQUENCES, set, frozenset))
    return is_string, _parts if names or is_container or kind in CUSTOM_TYPES else None


def clear_type_caches() -> None:
    """Clear the caches that depend on `CUSTOM_TYPES`."""
    field_names.cache_clear()
    _shape.cache_clear()


def exceeds_depth(root: object, depth_max: int) -> bool:
    """Return whether an object has more levels than this, or contains itself."""
    level = [root]
    for _ in range(depth_max):
        level = list({id(part): part for value in level for part in _parts(value)}.values())
    return bool(level)


def records_in(root: object) -> list[Any]:
    """Return the root and every distinct record nested in it."""
    found = {id(root): root}
    to_visit = deque(_parts(root))
    while to_visit:
        value = to_visit.popleft()
        if id(value) not in found:
            if field_names(value.__class__) is not None:
                found[id(value)] = value
            to_visit += _parts(value)
    return list(found.values())


def _parts(value: Any) -> Collection[Any]:
    if names := field_names(value.__class__):
        return [getattr(value, name, None) for name in names]
    if value.__class__ in CUSTOM_TYPES:
        return [CUSTOM_TYPES[value.__class__].unstructure(value)]
    if isinstance(value, Mapping):
        return value.items()
    return value if isinstance(value, (*_SEQUENCES, set, frozenset)) else ()


def is_table(value: Any) -> bool:
    """Return whether a value is a mapping that keeps its rows in declared fields."""
    return isinstance(value, Mapping) and bool(field_names(value.__class__))


def columns_of(kind: type, values: list[Any]) -> list[Iterator[Any]]:
    """Return the parts of values of one class: each field, or the lengths and all the items."""
    if (names := field_names(kind)) is not None:
        return [map(getattr, values, repeat(name), repeat(_MISSING)) for name in names]
    if not issubclass(kind, (*DICTS, *_SEQUENCES)):
        return []
    columns: list[Iterator[Any]] = [map(len, values), chain.from_iterable(values)]
    if issubclass(kind, DICTS):
        columns.append(chain.from_iterable(map(kind.values, values)))
    return columns


def blocks(values: Iterator[Any]) -> Iterator[list[Any]]:
    """Yield the values in lists of at most `BLOCK`."""
    while block := list(islice(values, BLOCK)):
        yield block


def differ(values: list[Any], copies: list[Any], depth_max: int) -> bool:
    """Return whether any pair has a `difference`. This is faster, because it compares columns."""
    kinds = list(map(type, values))
    if kinds == list(map(type, copies)):
        if SCALARS.issuperset(kinds) and values == copies:
            return False
        exact = _EXACT_FORMS.get(kinds[0]) if len(set(kinds)) == 1 else None
        if exact and list(map(exact, values)) == list(map(exact, copies)):
            return False
        if depth_max > 1 and len(set(kinds)) == 1 and have_no_hidden_state(kinds[0], values):
            columns = zip(columns_of(kinds[0], values), columns_of(kinds[0], copies), strict=True)
            pairs = chain.from_iterable(zip(*map(blocks, pair), strict=True) for pair in columns)
            return any(differ(ones, others, depth_max - 1) for ones, others in pairs)
    return any(map(difference, values, copies, repeat(depth_max)))


def have_no_hidden_state(kind: type, values: list[Any]) -> bool:
    """Return whether `columns_of` covers all the data in these values of one class."""
    if (names := field_names(kind)) is None or (is_model(kind) and not is_simple_model(kind)):
        return PLAIN_CLASSES.get(kind, kind) in (list, tuple, dict)
    attributes = chain.from_iterable(map(vars, values)) if hasattr(values[0], "__dict__") else ()
    return all(_is_derived(kind, name) for name in set(attributes).difference(names))


def _is_derived(kind: type, attribute: str) -> bool:
    """Return True for a cached property, and for the type that `Box[int]()` notes in its object."""
    is_cached = isinstance(getattr(kind, attribute, None), cached_property)
    return is_cached or attribute == "__orig_class__"


def difference(value: Any, copy: Any, depth_max: int) -> tuple[str, str] | None:
    """Return the path of the first difference, like `.jobs[3]`, and a description; else None.

    Nesting deeper than `depth_max` counts as a difference. So do equal values that behave
    differently, like a `defaultdict` and a `dict`, or one moment in two time zones.
    """
    kind = value.__class__
    if kind in SCALARS and kind is copy.__class__ and value == copy:
        return None
    if depth_max == 0:
        return "", "is nested too deeply"
    if copy is _MISSING:
        return "", "would be lost: declare it as a field of its class"
    if kind is not copy.__class__ and not _is_acceptable_substitute(value, copy):
        if _ARE_TABLES_DICTS.get() and is_table(value):
            return difference(dict(value.items()), copy, depth_max)
        return "", f"{_describe_change(value, copy)} ({type(copy).__name__}, not {kind.__name__})"
    parts = _paired_children(value, copy)
    if not _have_same_behaviour(value, copy, depth_max) or (
        parts is None and not _equal(value, copy)
    ):
        return "", _describe_change(value, copy)
    for key, ours, theirs in parts or ():
        if found := difference(ours, theirs, depth_max - 1):
            step = f".{key}" if field_names(kind) else f"[{key!r:.40}]"
            return step + found[0], found[1]
    return None


def _describe_change(value: object, copy: object) -> str:
    return f"would arrive as {copy!r:.100} instead of {value!r:.100}"


def _is_acceptable_substitute(value: object, copy: object) -> bool:
    """Return whether a copy may have another class, like the plain text for a `StrEnum`."""
    kind = type(copy)
    if plain_class(value) is plain_class(copy):
        return True
    if kind is MappingProxyType:  # a field's converter may make a `Mapping` read-only
        return plain_class(value) in DICTS or isinstance(value, defaultdict)
    is_scalar = kind in SCALARS and isinstance(value, kind)
    if (is_scalar and isinstance(value, Enum)) or (kind is dict and type(value) in FROZEN_DICTS):
        is_kept = _IS_KEPT_ENUM.get()
        return is_kept is None or not is_kept(type(value))
    if is_scalar:
        return value.__reduce_ex__(4)[0] is kind
    return type(value) is defaultdict and isinstance(copy, defaultdict)


def _paired_children(value: Any, copy: Any) -> Iterable[tuple[Any, Any, Any]] | None:
    """Return each key with its part of both values; None unless they have the same structure."""
    if (names := field_names(value.__class__)) is not None:
        if hasattr(value, "__dict__") and vars(value).keys() - names:
            names += _other_attributes(value, names)
        if getattr(value, "__pydantic_private__", None):
            names += ("__pydantic_private__",)
        return [(name, getattr(value, name), getattr(copy, name, _MISSING)) for name in names]
    if custom := CUSTOM_TYPES.get(value.__class__):
        has_equality = value.__class__.__eq__ is not object.__eq__
        content = custom.unstructure if has_equality else methodcaller("__getstate__")
        return [(..., content(value), content(copy))]
    if isinstance(value, MAPPINGS) and len(value) == len(copy):
        keys = zip(value, value, copy, strict=True)
        return chain(keys, zip(value, value.values(), copy.values(), strict=True))
    if isinstance(value, _SEQUENCES) and len(value) == len(copy):
        return zip(range(len(value)), value, copy, strict=True)
    if isinstance(value, set | frozenset) and value == copy:
        copies = {item: item for item in copy}
        return ((item, item, copies[item]) for item in value)
    return None


def _other_attributes(value: object, fields: tuple[str, ...]) -> tuple[str, ...]:
    """Return the attributes that hold data but are not fields. Only `__init__` can restore them."""
    return tuple(
        name
        for name, part in vars(value).items()
        if name not in fields
        and (type(part) in SCALARS or isinstance(part, _DATA) or field_names(part.__class__))
        and not _is_derived(type(value), name)
    )


def _equal(value: Any, copy: Any) -> bool:
    if isinstance(value, Decimal):
        return bool(value.as_tuple() == copy.as_tuple())
    if isinstance(value, datetime | time):
        return bool(value == copy and value.fold == copy.fold and _zone(value) == _zone(copy))
    return bool(value == copy) or (isinstance(value, float) and repr(value) == repr(copy))  # NaN


def _have_same_behaviour(value: Any, copy: Any, depth_max: int) -> bool:
    if isinstance(value, deque):
        return bool(value.maxlen == copy.maxlen)
    if isinstance(value, defaultdict) and isinstance(copy, defaultdict):
        factory = value.default_factory
        copied_factory = copy.default_factory
        if factory is None or copied_factory is None or factory is copied_factory:
            return factory is copied_factory
        return difference(factory(), copied_factory(), depth_max - 1) is None
    if value.__class__ in CUSTOM_TYPES and value.__class__.__eq__ is not object.__eq__:
        # NumPy's arrays compare item by item, and return an array instead of a bool.
        return (value == copy) is not False
    return True


def _zone(moment: datetime | time) -> tzinfo | timedelta | None:
    """Return the offset of a time zone that has only one, or else the zone."""
    offset = moment.tzinfo.utcoffset(None) if moment.tzinfo else None
    return moment.tzinfo if offset is None else offset
