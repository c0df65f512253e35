"""Refuses rows that could be changed in place: that would be neither noticed nor undone."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from types import UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin

import attrs

from quorum.objects.object_graph import field_names
from quorum.objects.pydantic_models import is_model
from quorum.objects.records import field_hints, filled, is_frozen, meaning_of
from quorumkit.caching import per_type


def check_immutable(row: Any, table: str) -> None:
    """Raise `TypeError` unless a class of rows, and everything in it, is immutable."""
    if field_names(row) is None or not _is_frozen(row):
        raise TypeError(
            f"the rows of table {table!r} need a frozen class: use @attrs.frozen, "
            f"@dataclass(frozen=True), or a pydantic model with frozen=True"
        )
    for place, kind in _mutable_parts(row, row.__name__, set()):
        raise TypeError(
            f"the rows of table {table!r} could be changed in place, because `{place}` has the "
            f"type {getattr(kind, '__name__', kind)}: use tuple, frozenset and Mapping with the "
            f"types of their items, and frozen classes"
        )


@per_type
def is_immutable(kind: Any) -> bool:
    """Return true if nothing in a value of this type can be changed in place."""
    return not any(_mutable_parts(kind, "", set()))


def _mutable_parts(kind: Any, place: str, seen: set[Any]) -> Iterator[tuple[str, Any]]:
    origin, parts = get_origin(kind) or kind, get_args(kind)
    if origin in (Annotated, Final):
        yield from _mutable_parts(parts[0], place, seen)
    elif origin is Literal or kind in seen:
        return
    elif (meant := meaning_of(kind)) is not kind:
        yield from _mutable_parts(meant, place, seen | {kind})
    elif parts and origin in (Union, UnionType, tuple, frozenset, Mapping):
        for part in parts:
            yield from _mutable_parts(part, place, seen)
    elif _is_frozen(origin):
        held = dict(zip(getattr(origin, "__parameters__", ()), parts, strict=False))
        hints = field_hints(origin)
        for name in field_names(origin) or getattr(origin, "_fields", ()):
            part = filled(hints.get(name, "an annotation that is not resolved yet"), held)
            yield from _mutable_parts(part, f"{place}.{name}", seen | {kind})
    elif _is_mutable(origin):
        yield place, origin


def _is_frozen(kind: Any) -> bool:
    """Return true for a frozen class with fields, and for a `NamedTuple`."""
    if not isinstance(kind, type):
        return False
    if is_model(kind) or attrs.has(kind) or dataclasses.is_dataclass(kind):
        return is_frozen(kind)
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def _is_mutable(kind: Any) -> bool:
    """Return true for a type that allows any value, or whose values are not hashable."""
    if kind in (Any, object, tuple) or isinstance(kind, TypeVar):
        return True
    if not isinstance(kind, type):
        return False
    is_abstract = kind.__module__ == Mapping.__module__  # like `Sequence`, which admits a list
    return is_abstract or kind.__hash__ is None or field_names(kind) is not None
