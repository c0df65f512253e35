"""Makes attrs classes and dataclasses from stored values, which their own code must not change.

A value is checked once, when the application makes it. A later release may add a validator, a
converter or a `__post_init__`, and that must neither refuse nor change what is already stored.

The constructor is still called, because it may compute attributes that are no fields. But each
field that it has changed gets its stored value back. If the constructor raises an error, the record
is made without it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from copy import copy
from typing import Any

import attrs

from quorum.machine.local_errors import raise_if_local
from quorum.objects.records import field_defaults


def record_maker(kind: Any) -> Callable[[Mapping[str, Any]], Any]:
    """Return a function that makes a record from its fields. A missing field gets its default."""
    fields: Any = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)
    keywords = {one.name: getattr(one, "alias", one.name) for one in fields if one.init}

    def make(values: Mapping[str, Any]) -> Any:
        given = {keywords[name]: _copied(values[name]) for name in values if name in keywords}
        try:
            record = kind(**given)
        except Exception as error:  # noqa: BLE001 - a check of the application may raise anything
            raise_if_local(error)
            record = _with_defaults(kind, keywords.keys() - values.keys())
        for name, value in values.items():
            if not (name in keywords and _has_value(record, name, value)):
                object.__setattr__(record, name, value)
        return record

    return make


def _copied(value: Any) -> Any:
    """Return a copy of a container, which the constructor may change in place, as `sort` does."""
    return copy(value) if type(value) in (list, dict, set) else value


def _has_value(record: object, name: str, value: Any) -> bool:
    """Return True also for an equal value of another class, such as a read-only view of a dict."""
    made = getattr(record, name, dataclasses.MISSING)
    return made is value or (made == value) is True


def _with_defaults(kind: Any, missing: set[str]) -> Any:
    """Return a record that has only the fields for which nothing is stored."""
    record = kind.__new__(kind)
    for name, default in field_defaults(kind).items():
        if name in missing:
            if default is None:
                raise TypeError(f"{kind.__name__} has no value for `{name}`")
            object.__setattr__(record, name, default())
    return record
