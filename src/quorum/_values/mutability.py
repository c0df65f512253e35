"""Decides whether a value can change in place, and copies the parts that can.

Tables and deltas both depend on the answer. It comes from the value itself, because an annotation
proves nothing: a subclass may add a list, and the list in a table's row is read-only.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from copy import copy, deepcopy
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from itertools import chain
from operator import attrgetter
from types import MappingProxyType
from typing import Any, Final

import attrs

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.object_graph import SCALARS, are_only_parts, field_names
from quorum._values.pydantic_models import is_model
from quorum._values.records import is_frozen, only_checks_fields, only_stores_fields
from quorum._values.table_fields import TableBase
from quorum._values.unions import NATIVE_TYPES
from quorumkit._caching import per_type
from quorumkit._read_only import PLAIN_CLASSES

IMMUTABLE_TYPES: Final = {*SCALARS, *NATIVE_TYPES, Decimal, date, datetime, time, timedelta}

REGISTERED_ROW_CLASSES: Final[set[type]] = set()
"""The registered classes that tables hold, whose objects the application has agreed not to modify.

We cannot look inside a registered class, and any other one may change although it has a hash. This
only saves copies and bytes: no command's result depends on it.
"""

VALUE_BYTES: Final = 8
"""The estimated size of any value, in addition to the length of a string."""


def is_immutable(value: Any) -> bool:
    """Return whether nothing in a value can change in place."""
    return next(mutable_parts(value), None) is None


def mutable_parts(root: Any, trusted: tuple[type, ...] = ()) -> Iterator[Any]:
    """Yield the outermost parts of a value that can change in place, or the value itself.

    The instances of `trusted` classes are skipped.
    """
    waiting = [root]
    for value in waiting:  # the list grows meanwhile
        kind = type(value)
        if kind in IMMUTABLE_TYPES or issubclass(kind, trusted):
            continue
        if kind in CUSTOM_TYPES:
            if not (kind in REGISTERED_ROW_CLASSES and hashes_by_value(value)):
                yield value
        elif is_mutable_class(kind):
            yield value
        else:
            waiting += parts_getter(kind)(value)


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
    if issubclass(kind, (dict, MappingProxyType)):
        return lambda mapping: chain(mapping, mapping.values())
    return iter if issubclass(kind, (list, tuple, set, frozenset)) else lambda _value: ()


def estimated_bytes(root: Any) -> int:
    """Return the approximate size of the data in a value, which must not contain itself."""
    waiting, size = [root], 0
    for value in waiting:  # the list grows meanwhile
        kind = type(value)
        if kind is str or kind is bytes:
            size += len(value)
        elif kind in CUSTOM_TYPES:
            waiting.append(CUSTOM_TYPES[kind].unstructure(value))
        elif kind not in IMMUTABLE_TYPES:
            waiting += parts_getter(kind)(value)
    return size + VALUE_BYTES * len(waiting)


def unshared(value: Any) -> Any:
    """Return an equal value that shares only immutable parts with the original."""
    kind = type(value)
    if kind in IMMUTABLE_TYPES:
        return value
    if kind in (list, set):
        is_flat = IMMUTABLE_TYPES.issuperset(map(type, value))
        return kind(value if is_flat else map(unshared, value))
    if kind is dict:
        return {key: unshared(item) for key, item in value.items()}
    if (names := field_names(kind)) and not _has_hidden_state(value):
        return _unshared_record(value, names)
    if is_immutable(value):
        return value
    if kind is tuple:
        return tuple(map(unshared, value))
    if custom := CUSTOM_TYPES.get(kind):
        return custom.structure(unshared(custom.unstructure(value)))
    return kind(unshared(dict(value))) if kind is MappingProxyType else deepcopy(value)


def _unshared_record(original: Any, names: tuple[str, ...]) -> Any:
    kind = type(original)
    record = record_copier(kind)(original) if is_mutable_class(kind) else original
    for name in names:
        part = getattr(original, name, None)
        if type(part) not in IMMUTABLE_TYPES and (new := unshared(part)) is not part:
            if record is original:
                record = record_copier(kind)(original)
            object.__setattr__(record, name, new)
    return record


def _has_hidden_state(record: Any) -> bool:
    if record_copier(kind := type(record)) is not copy:
        return False
    return isinstance(record, TableBase) or not are_only_parts(kind, [record])


@per_type
def record_copier(kind: Any) -> Callable[[Any], Any]:
    """Return `copy`, or a faster function for a class that has nothing but its fields."""
    if is_model(kind) or not only_stores_fields(kind):
        return copy
    names = field_names(kind) or ()

    def copy_fields(record: Any) -> Any:
        result = object.__new__(kind)
        for name in names:
            object.__setattr__(result, name, getattr(record, name))
        return result

    return copy_fields
