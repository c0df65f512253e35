"""Decides whether a value can change in place, and copies the parts that can.

Tables and deltas both depend on the answer. It comes from the value itself, because an annotation
proves nothing: a subclass may add a list, and the list in a table's row is read-only.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from copy import copy, deepcopy
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from itertools import chain, islice, repeat
from operator import attrgetter, is_
from types import MappingProxyType
from typing import Any, Final

import attrs

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.object_graph import SCALARS, field_names, have_no_hidden_state
from quorum._values.pydantic_models import is_model
from quorum._values.records import is_frozen, only_checks_fields, only_stores_fields
from quorum._values.table_fields import TableBase
from quorum._values.unions import NATIVE_TYPES
from quorumkit._caching import per_type
from quorumkit._read_only import MAPPINGS, PLAIN_CLASSES

IMMUTABLE_TYPES: Final = {*SCALARS, *NATIVE_TYPES, Decimal, date, datetime, time, timedelta}

REGISTERED_ROW_CLASSES: Final[set[type]] = set()
"""The registered classes that tables hold, whose objects the application has agreed not to modify.

We cannot look inside a registered class, and any other one may change although it has a hash. This
only saves copies and bytes: no command's result depends on it.
"""

VALUE_BYTES: Final = 8
"""The estimated size of any value, in addition to the length of a string."""

COLUMN_VALUES_MIN: Final = 8
"""Fewer values are faster to copy one by one than as columns."""


def is_immutable(value: Any) -> bool:
    """Return whether nothing in a value can change in place."""
    return next(mutable_parts(value), None) is None


def mutable_parts(root: Any, trusted: tuple[type, ...] = ()) -> Iterator[Any]:
    """Yield the outermost parts of a value that can change in place, or the value itself.

    The instances of `trusted` classes are skipped.
    """
    to_visit = [root]
    for value in to_visit:  # the list grows meanwhile
        kind = type(value)
        if kind in IMMUTABLE_TYPES or issubclass(kind, trusted):
            continue
        if kind in CUSTOM_TYPES:
            if not (kind in REGISTERED_ROW_CLASSES and hashes_by_value(value)):
                yield value
        elif is_mutable_class(kind):
            yield value
        else:
            to_visit += parts_getter(kind)(value)


@per_type
def is_mutable_class(kind: Any) -> bool:
    """Return whether the instances of a class can change, whatever they contain.

    An unknown class is judged by Python's convention that only immutable objects hash by value.
    """
    if kind in PLAIN_CLASSES or issubclass(kind, (Enum, MappingProxyType, tzinfo)):
        return False
    if is_model(kind):
        return not is_frozen(kind) or bool(kind.__private_attributes__)
    if attrs.has(kind) or dataclasses.is_dataclass(kind):
        return not is_frozen(kind)
    if hasattr(kind, "__struct_config__"):  # even a mutable struct of msgspec has a `__hash__`
        return not kind.__struct_config__.frozen
    return kind not in IMMUTABLE_TYPES and kind.__hash__ in (None, object.__hash__)


def hashes_by_value(value: object) -> bool:
    """Return whether a value has a hash, and its class is not known to be mutable."""
    try:
        hash(value)
    except TypeError:  # for example, a frozen object that contains a list
        return False
    return not is_mutable_class(type(value))


@per_type
def parts_getter(kind: Any) -> Callable[[Any], Iterable[Any]]:
    """Return a function that returns the fields, the items, or the keys and values of a value."""
    if names := field_names(kind):
        is_complete = not is_model(kind) and (only_stores_fields(kind) or only_checks_fields(kind))
        if is_complete and len(names) > 1:
            return attrgetter(*names)  # faster, but each field must have a value
        return lambda record: [getattr(record, name, None) for name in names]
    if issubclass(kind, MAPPINGS):
        return lambda mapping: chain(mapping, mapping.values())
    return iter if issubclass(kind, (list, tuple, set, frozenset)) else lambda _value: ()


def estimated_bytes(root: Any) -> int:
    """Return the approximate size of the data in a value, which must not contain itself."""
    to_visit = [root]
    size = 0
    for value in to_visit:  # the list grows meanwhile
        kind = type(value)
        if kind is str or kind is bytes:
            size += len(value)
        elif kind in CUSTOM_TYPES:
            to_visit.append(CUSTOM_TYPES[kind].unstructure(value))
        elif kind not in IMMUTABLE_TYPES:
            to_visit += parts_getter(kind)(value)
    return size + VALUE_BYTES * len(to_visit)


def defensive_copy(value: Any) -> Any:
    """Return an equal value that shares only immutable parts with the original."""
    kind = type(value)
    if kind in IMMUTABLE_TYPES:
        return value
    if kind in (list, set):
        return kind(defensive_copies(value))
    if kind is dict:
        return dict(zip(value, defensive_copies(value.values()), strict=True))
    if (names := field_names(kind)) and not _have_hidden_state(kind, [value]):
        return _copy_record(value, names)
    if is_immutable(value):
        return value
    if kind is tuple:
        return tuple(defensive_copies(value))
    if custom := CUSTOM_TYPES.get(kind):
        return custom.structure(defensive_copy(custom.unstructure(value)))
    return kind(defensive_copy(dict(value))) if kind is MappingProxyType else deepcopy(value)


def _copy_record(original: Any, names: tuple[str, ...]) -> Any:
    kind = type(original)
    record = record_copier(kind)(original) if is_mutable_class(kind) else original
    for name in names:
        part = getattr(original, name, None)
        if type(part) not in IMMUTABLE_TYPES and (new := defensive_copy(part)) is not part:
            if record is original:
                record = record_copier(kind)(original)
            object.__setattr__(record, name, new)
    return record


def defensive_copies(values: Collection[Any]) -> Collection[Any]:
    """Apply `defensive_copy` to each value. Return the same collection if nothing needs a copy.

    Values of one class are copied column by column, which is several times faster.
    """
    kinds = set(map(type, values))
    if kinds <= IMMUTABLE_TYPES:
        return values
    if len(kinds) == 1 and len(values) >= COLUMN_VALUES_MIN:
        (kind,) = kinds
        if kind in (list, set, dict):
            return _copy_containers(kind, values)
        if kind is tuple and len(set(map(len, values))) == 1:
            old = list(zip(*values, strict=True))
            new = list(map(defensive_copies, old))
            return values if all(map(is_, old, new)) else list(zip(*new, strict=True))
        if field_names(kind) and not _have_hidden_state(kind, list(values)):
            return _copy_records(kind, values)
    copies = list(map(defensive_copy, values))
    return values if all(map(is_, values, copies)) else copies


def _copy_containers(kind: Any, containers: Collection[Any]) -> list[Any]:
    old = list(chain.from_iterable(map(dict.values, containers) if kind is dict else containers))
    if (new := defensive_copies(old)) is old:
        return list(map(kind.copy, containers))
    items = map(islice, repeat(iter(new)), map(len, containers))
    return list(map(kind, map(zip, containers, items) if kind is dict else items))


def _copy_records(kind: Any, records: Collection[Any]) -> Collection[Any]:
    names = field_names(kind) or ()
    old = {name: list(map(getattr, records, repeat(name), repeat(None))) for name in names}
    new = {
        name: column for name in names if (column := defensive_copies(old[name])) is not old[name]
    }
    if not (new or is_mutable_class(kind)):
        return records
    if _is_plain_record(kind):
        copies = list(map(object.__new__, repeat(kind, len(records))))
        new = old | new
    else:
        copies = list(map(record_copier(kind), records))
    for name, column in new.items():
        deque(map(object.__setattr__, copies, repeat(name), column), maxlen=0)  # a loop in C
    return copies


def _have_hidden_state(kind: Any, records: list[Any]) -> bool:
    if _is_plain_record(kind):
        return False
    return issubclass(kind, TableBase) or not have_no_hidden_state(kind, records)


@per_type
def _is_plain_record(kind: Any) -> bool:
    """Return whether setting its fields is all that it takes to make an instance of a class."""
    return not is_model(kind) and only_stores_fields(kind) and not _caches_hash(kind)


def _caches_hash(kind: Any) -> bool:
    if "__attrs_attrs__" not in vars(kind):
        return False
    options = attrs.inspect(kind)
    return options.hashability is options.Hashability.HASHABLE_CACHED


@per_type
def record_copier(kind: Any) -> Callable[[Any], Any]:
    """Return a function that makes a shallow copy of a record in a result."""
    if _caches_hash(kind) and only_stores_fields(kind):
        return attrs.evolve  # only the constructor prepares an empty cache
    return field_copier(kind)


@per_type
def field_copier(kind: Any) -> Callable[[Any], Any]:
    """Return `copy`, or a faster function for a class that has nothing but its fields.

    Tables store these copies, so a change here would change how logs replay.
    """
    if is_model(kind) or not only_stores_fields(kind):
        return copy
    names = field_names(kind) or ()

    def copy_fields(record: Any) -> Any:
        result = object.__new__(kind)
        for name in names:
            object.__setattr__(result, name, getattr(record, name))
        return result

    return copy_fields
