"""An estimate of a value's size that is the same on every replica, for limits in bytes.

It decides what a command does, so two releases of a class must agree on it, too. A field that only
the newer one has keeps its default until the upgrade. So defaults and empty fields do not count.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Mapping
from functools import cache
from typing import Any, Final

import attrs

from quorum.machine.custom_types import CUSTOM_TYPES
from quorum.machine.object_graph import SCALARS, field_names
from quorum.machine.pydantic_models import is_model

VALUE_BYTES: Final = 16
"""The size of a value besides its contents. Replicas must agree on it, so never change it."""

RECORD_BYTES: Final = 256
"""The size of all fields of a record that do not count. Never change it, either."""

_COLLECTIONS: Final = (list, tuple, deque, set, frozenset)


def size_of(value: Any) -> int:
    """Return about the bytes that a value has in a command or a result."""
    size, values = 0, [value]
    while values:
        value = values.pop()
        size += VALUE_BYTES
        if value.__class__ in CUSTOM_TYPES:
            values.append(CUSTOM_TYPES[value.__class__].unstructure(value))
        elif isinstance(value, str):
            size += len(value) if value.isascii() else len(value.encode(errors="replace"))
        elif isinstance(value, bytes | bytearray):
            size += len(value)
        elif isinstance(value, int):
            size += value.bit_length() // 8
        elif isinstance(value, Mapping):
            values += (*value.keys(), *value.values())
        elif isinstance(value, _COLLECTIONS):
            values += value
        elif field_names(value.__class__) is not None:
            size += RECORD_BYTES
            values.append(_filled_fields(value))
    return size


def _filled_fields(record: Any) -> dict[str, Any]:
    """Return the fields that neither have their default nor are empty."""
    return {
        name: value
        for name, default in _defaults(record.__class__).items()
        if (value := getattr(record, name)) != default and not _is_empty(value)
    }


def _is_empty(value: Any) -> bool:
    if field_names(value.__class__) is not None:
        return not _filled_fields(value)
    return (value.__class__ in SCALARS or isinstance(value, (Mapping, *_COLLECTIONS))) and not value


@cache
def _defaults(kind: Any) -> dict[str, object]:
    """Return the default of each field. A factory is not called: it may depend on the machine."""
    if is_model(kind):
        known = {name: each.default for name, each in kind.model_fields.items()}
        return dict.fromkeys(field_names(kind) or ()) | known
    fields = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)
    return {each.name: each.default for each in fields}
