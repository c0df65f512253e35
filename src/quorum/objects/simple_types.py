"""Converts scalars, their containers and our own records exactly as `cattrs_types` does.

A server whose object has only these types never imports cattrs, which takes 1.4 MB of memory,
and a fifth of the time until a replica is open.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from functools import partial
from types import NoneType, UnionType
from typing import Any, Literal, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

import attrs

from quorum.objects.custom_types import CUSTOM_TYPES

C = TypeVar("C", bound=type)

_RECORDS: set[type] = set()


class Hooks(NamedTuple):
    """Converts the values of one type to those that CBOR supports, and back."""

    plain: Callable[[Any], Any]
    typed: Callable[[Any], Any]


def record(kind: C) -> C:
    """Mark a generic class whose annotated fields are exactly its constructor's arguments."""
    _RECORDS.add(kind)
    return kind


def simple_hooks(kind: Any) -> Hooks | None:
    """Return the hooks for a type, or None if any part of it needs cattrs."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is None:
        return _SCALARS.get(kind)
    if origin is Literal and all(type(each) is str for each in arguments):
        return Hooks(_same, partial(_one_of, arguments))
    fields: dict[str, Any] = {}
    if origin in _RECORDS:
        held = dict(zip(origin.__parameters__, arguments, strict=True))
        fields = {name: filled(hint, held) for name, hint in get_type_hints(origin).items()}
        arguments = tuple(fields.values())
    elif origin in (Union, UnionType) and arguments[1:] == (NoneType,):
        origin, arguments = None, arguments[:1]
    elif origin not in _CONTAINERS or not arguments:
        return None
    parts = [hooks for each in arguments if (hooks := simple_hooks(each))]
    if len(parts) < len(arguments):
        return None
    if fields:
        return _record_hooks(origin, dict(zip(fields, parts, strict=True)))
    return Hooks(*map(_CONTAINERS[origin], *parts))


def simple_class_hooks(kind: Any) -> Hooks | None:
    """Return the hooks for an ordinary attrs class or dataclass whose fields have simple types.

    They are for the one object that is a machine's state. For many objects, cattrs is faster.
    """
    if not isinstance(kind, type) or hasattr(kind, "__orig_bases__") or kind in CUSTOM_TYPES:
        return None
    if not attrs.has(kind) and not dataclasses.is_dataclass(kind):
        return None
    hints, fields = get_type_hints(kind, include_extras=True), {}
    fields_of: Any = attrs.fields if attrs.has(kind) else dataclasses.fields
    for field in fields_of(kind):
        is_argument = field.init and getattr(field, "alias", field.name) == field.name
        hooks = simple_hooks(hints.get(field.name, Any))
        if not is_argument or getattr(field, "converter", None) or hooks is None:
            return None
        fields[field.name] = hooks
    return _record_hooks(kind, fields)


def filled(kind: Any, held: Mapping[Any, Any]) -> Any:
    """Return the annotation with its known type variables substituted."""
    if isinstance(kind, TypeVar):
        return held.get(kind, kind)
    variables = getattr(kind, "__parameters__", ())
    if get_origin(kind) is None or not variables:
        return kind
    return kind[tuple(held.get(each, each) for each in variables)]


def number(value: Any, kind: type) -> Any:
    """Keep an integer in a float field, and a bool in an int field, as Python itself does."""
    return value if isinstance(value, int) and kind in (int, float) else kind(value)


def _record_hooks(kind: Any, fields: Mapping[str, Hooks]) -> Hooks:
    return Hooks(
        lambda value: {name: hooks.plain(getattr(value, name)) for name, hooks in fields.items()},
        lambda plain: kind(**{name: fields[name].typed(each) for name, each in plain.items()}),
    )


def _same(value: Any) -> Any:
    return value


def _dict_of(key: Callable[[Any], Any], item: Callable[[Any], Any]) -> Callable[[Any], Any]:
    if key is item is _same:
        return lambda value: dict(value.items())
    return lambda value: {key(k): item(v) for k, v in value.items()}


def _one_of(choices: tuple[str, ...], value: Any) -> Any:
    if value not in choices:
        raise ValueError(f"{value!r} is not one of {choices}")
    return value


_SCALARS: dict[Any, Hooks] = {
    None: Hooks(_same, _same),
    int: Hooks(_same, lambda value: value if type(value) is int else number(value, int)),
    float: Hooks(_same, lambda value: value if type(value) is float else number(value, float)),
    **{kind: Hooks(_same, kind) for kind in (str, bytes, bool)},
}

_CONTAINERS: dict[Any, Callable[..., Callable[[Any], Any]]] = {
    None: lambda item: lambda value: None if value is None else item(value),
    list: lambda item: list if item is _same else lambda value: list(map(item, value)),
    dict: _dict_of,
    tuple: lambda *items: lambda value: tuple(f(v) for f, v in zip(items, value, strict=True)),
}
"""Makes a container's conversion from those of its parts. None stands for an optional value."""
