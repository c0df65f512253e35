"""Values that are made and changed without their converters and validators.

A value is validated once: when a user makes it, or when a request arrives. What was accepted then
is in the log, in snapshots and in answers, and must mean the same to every later version, however
strict its validators are. So whatever reads or changes accepted values uses this module.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from copy import copy as copy_of
from itertools import repeat
from typing import Any, TypeVar, get_origin

import attrs
from cattrs import BaseConverter

from catalog.limits import EMPTY
from quorum.objects.object_graph import LOCAL, field_names
from quorum.objects.records import implied_hints
from quorumkit.caching import per_type

T = TypeVar("T")

_setter_of = object.__setattr__.__get__  # the classes are frozen
_new = object.__new__


def evolve_unchecked(original: T, /, **changes: object) -> T:
    """Return a copy of a frozen value with some fields changed, as `attrs.evolve` does."""
    kind: Any = original.__class__
    names = _names(kind)
    if names is None:
        return _evolve_other(original, changes)
    copy: T = _new(kind)
    assign = _setter_of(copy)
    for name in names:
        assign(name, changes[name] if name in changes else getattr(original, name))
    return copy


@per_type
def _names(kind: Any) -> tuple[str, ...] | None:
    return tuple(field.name for field in attrs.fields(kind)) if attrs.has(kind) else None


def _evolve_other(original: T, changes: Mapping[str, object]) -> T:
    """Do the same for a dataclass or a pydantic model."""
    changed = copy_of(original)
    for name in changes.keys() & (field_names(original.__class__) or ()):
        _setter_of(changed)(name, changes[name])
    return changed


def from_columns(kind: Any, columns: Sequence[list[Any]]) -> list[Any]:
    """Return values of an attrs class, from one list for each of its fields."""
    values = list(map(_new, repeat(kind, len(columns[0]))))
    for name, column in zip(_names(kind) or (), columns, strict=True):
        deque(map(object.__setattr__, values, repeat(name), column), maxlen=0)
    return values


def structure_hook(kind: type, converter: BaseConverter) -> Callable[[Any, Any], Any]:
    """Return a cattrs hook that reads values of an attrs class from maps.

    A field that is missing gets its default, so that later releases can add
    fields. An unknown field is an error: skipping it would give replicas of two versions different
    states.
    """
    hooks: dict[str, tuple[Callable[[Any, Any], Any], Any]] = {}
    defaults: list[tuple[str, Any, Callable[[Any], Any] | None]] = []
    """The names of fields with their defaults, or the functions that make these."""

    def structure(data: Any, _: Any) -> Any:
        if not hooks:  # not earlier: a class may refer to itself
            implied = implied_hints(kind)
            for field in attrs.fields(attrs.resolve_types(kind)):
                if LOCAL not in field.metadata:
                    type_ = with_item_types(implied.get(field.name, field.type or Any))
                    hooks[field.name] = converter.get_structure_hook(type_), type_
                defaults.append((field.name, *_default_of(field)))
        value: Any = _new(kind)
        assign = _setter_of(value)
        for name, plain in data.items():
            try:
                hook, type_ = hooks[name]
            except KeyError:
                raise TypeError(
                    f"{kind.__name__} has no field {name!r:.80} here; a newer release may have it"
                ) from None
            assign(name, plain if plain.__class__ is type_ else hook(plain, type_))
        if len(data) < len(defaults):
            for name, default, make in defaults:
                if name not in data:
                    assign(name, default if make is None else make(value))
        return value

    return structure


def with_item_types(kind: Any) -> Any:
    """Spell out a bare `dict` or `list`, whose class does not show that its items are converted."""
    return dict[Any, Any] if kind is dict else list[Any] if kind is list else kind


def _default_of(field: attrs.Attribute[Any]) -> tuple[Any, Callable[[Any], Any] | None]:
    """Return the default of a field, or a function that makes it for a value."""
    default: Any = field.default
    if default is attrs.NOTHING:

        def refuse(_: object) -> None:
            raise TypeError(f"{field.name} is missing")

        return None, refuse
    factory = getattr(default, "factory", None)  # of an `attrs.Factory`
    if factory is dict and get_origin(field.type) is Mapping:
        return EMPTY, None
    convert: Any = field.converter if callable(field.converter) else lambda value: value
    if factory is None:
        return convert(default), None
    return None, lambda value: convert(factory(value) if default.takes_self else factory())
