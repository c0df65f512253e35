"""Rebuilds attrs classes and dataclasses without letting their code alter the stored values.

A value is validated once, when the application creates it. A later release may add a validator, a
converter or a `__post_init__`, which must neither reject nor change what is already stored.

The constructor is still called, because it may compute attributes that are not fields. Any field
that it changes is reset to its stored value. If the constructor raises an error, the record is
built without it.

A frozen attrs class that has only validators and converters computes no such attributes, so its
constructor is skipped. Its converters still run, since they may choose the class of a value.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, cast

import attrs

from quorum._machine.local_errors import raise_if_local
from quorum._values.object_graph import field_names
from quorum._values.records import field_defaults, only_checks_fields, only_stores_fields


def record_maker(kind: Any) -> Callable[[Mapping[str, Any]], Any]:
    """Return a function that makes a record from its fields. A missing field gets its default."""
    names = field_names(kind) or ()
    make = _maker_with_init(kind)
    if not only_checks_fields(kind):
        return make
    complete = _maker_without_init(kind)
    return lambda it: make(it) if len(it) < len(names) else complete(*map(it.get, names))


def positional_maker(kind: Any) -> Callable[..., Any]:
    """Return a function that makes a record from all of its fields, in their order."""
    parameters = inspect.signature(kind).parameters.values()
    is_positional = all(param.kind is param.POSITIONAL_OR_KEYWORD for param in parameters)
    if is_positional and only_stores_fields(kind):
        return cast("Callable[..., Any]", kind)
    if only_checks_fields(kind):
        return _maker_without_init(kind)
    names = field_names(kind) or ()
    make = _maker_with_init(kind)
    return lambda *values: make(dict(zip(names, values, strict=True)))


def _maker_with_init(kind: Any) -> Callable[[Mapping[str, Any]], Any]:
    fields: Any = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)
    keywords = {field.name: getattr(field, "alias", field.name) for field in fields if field.init}

    def make(values: Mapping[str, Any]) -> Any:
        arguments = {
            keywords[name]: _copy_container(values[name]) for name in values if name in keywords
        }
        try:
            record = kind(**arguments)
        except Exception as error:  # noqa: BLE001 - a check of the application may raise anything
            raise_if_local(error)
            record = _with_defaults(kind, keywords.keys() - values.keys())
        for name, value in values.items():
            if not (name in keywords and _has_value(record, name, value)):
                object.__setattr__(record, name, value)
        return record

    return make


def _maker_without_init(kind: Any) -> Callable[..., Any]:
    converters = _converters(kind)
    fields = [(name, converters.get(name)) for name in field_names(kind) or ()]

    def make(*values: Any) -> Any:
        record = object.__new__(kind)
        assign = object.__setattr__.__get__(record)
        for (name, convert), value in zip(fields, values, strict=True):
            assign(name, value if convert is None else convert(value))
        return record

    return make


def is_read_only_mapping(kind: Any, name: str) -> bool:
    """Return whether the converter of a field turns a stored dict into a read-only view."""
    convert = _converters(kind).get(name) if only_checks_fields(kind) else None
    return convert is not None and type(convert({})) is MappingProxyType


def _converters(kind: Any) -> dict[str, Callable[[Any], Any]]:
    fields = attrs.fields(kind)
    return {
        field.name: partial(_apply_converter, field.converter)
        for field in fields
        if field.converter
    }


def _apply_converter(converter: Callable[[Any], Any], value: Any) -> Any:
    """Return a stored value in the class that a converter chooses, if that changes nothing else."""
    try:
        actual = converter(_copy_container(value))
    except Exception as error:  # noqa: BLE001 - a check of the application may raise anything
        raise_if_local(error)
        return value
    return actual if type(actual) is not type(value) and (actual == value) is True else value


def _copy_container(value: Any) -> Any:
    """Return a copy of a container, which the constructor may change in place, as `sort` does."""
    return value.copy() if type(value) in (list, dict, set) else value


def _has_value(record: object, name: str, value: Any) -> bool:
    """Return True even for an equal value of another class, such as a read-only view of a dict."""
    actual = getattr(record, name, dataclasses.MISSING)
    return actual is value or (actual == value) is True


def _with_defaults(kind: Any, missing: set[str]) -> Any:
    """Return a record that has only the fields for which nothing is stored."""
    record = kind.__new__(kind)
    for name, default in field_defaults(kind).items():
        if name in missing:
            if default is None:
                raise TypeError(f"{kind.__name__} has no value for `{name}`")
            object.__setattr__(record, name, default())
    return record
