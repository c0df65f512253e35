"""Marks the queries of the batteries that look up one key, so that their idle watches are cheap.

Such a query returns a stored object, or a bool, in constant time. While it returns the very same
object, its watch has nothing to encode, to copy or to compare, unless the object was changed in
place. The battery's own commands never do that. Any other command may, unless it `never_changes`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, TypeVar

from quorum.objects.object_graph import SCALARS, field_names, has_more_values
from quorum.objects.records import is_frozen
from quorum.objects.unions import NATIVE_TYPES

F = TypeVar("F", bound=Callable[..., Any])

VALUES_MAX: Final = 200
"""A value with more parts is not examined, and counts as mutable."""

_IMMUTABLE: Final = {*SCALARS, *NATIVE_TYPES, Decimal, date, datetime, time, timedelta}

_LOOKUPS: Final[list[Callable[..., Any]]] = []


def key_lookup(method: F) -> F:
    """Mark a query. Neither an override nor a wrapper inherits the mark."""
    _LOOKUPS.append(method)
    return method


def is_key_lookup(function: object) -> bool:
    """Return whether this very function is marked."""
    return function in _LOOKUPS


def is_battery(part: object) -> bool:
    """Return whether an object has exactly the class of a battery with keys, and no subclass."""
    kind = type(part)
    return any(
        each.__module__ == kind.__module__ and vars(kind).get(each.__name__) is each
        for each in _LOOKUPS
    )


def never_changes(value: Any) -> bool:
    """Return True if a value and all its parts are known to be immutable."""
    return not has_more_values(value, VALUES_MAX) and _is_immutable(value)


def _is_immutable(value: Any) -> bool:
    kind = value.__class__
    if kind in (tuple, frozenset):
        return all(map(_is_immutable, value))
    if (names := field_names(kind)) is not None:
        return is_frozen(kind) and all(_is_immutable(getattr(value, name)) for name in names)
    return kind in _IMMUTABLE or isinstance(value, Enum)
