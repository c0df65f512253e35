"""Deterministic size estimates, for enforcing byte limits identically on every replica.

The estimate affects what a command does, so two releases of a class must also agree on it. A field
added in the newer release keeps its default until the upgrade, so default values are not counted. A
factory is never called, because its result may depend on the machine. Instead, a field with a
factory counts only if its contents exceed `RECORD_BYTES`.

Where an underestimate would lose a value, `size_in_result` measures the actual encoding.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final

import attrs
import cbor2

from quorum._machine.local_errors import raise_if_local
from quorum._machine.running import RUNNING_COMMAND
from quorum._objects.large_results import RESULT_BYTES_MAX
from quorum._values.conversion import Form
from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.object_graph import SCALARS, field_names
from quorum._values.pydantic_models import is_model
from quorum._values.records import field_defaults

VALUE_BYTES: Final = 16
"""The size of a value besides its contents. Replicas must agree on it, so never change it."""

RECORD_BYTES: Final = 256
"""The size of all fields of a record that do not count. Never change it, either."""

_COLLECTIONS: Final = (list, tuple, deque, set, frozenset)
_REQUIRED: Final = object()
_COMPUTED: Final = object()
"""Stands for a default that a factory or a converter makes."""


def size_of(value: Any) -> int:
    """Estimate a value's size in a command or a result, in bytes."""
    contents, records = _measure(value)
    return contents + records * RECORD_BYTES


def size_in_result(item: Any) -> int:
    """Return an upper bound on an item's size in the list that the running command returns.

    Defaults count here. The result has the active schema, so two releases agree on it.
    """
    if type(item) in SCALARS:
        return size_of(item)
    if (running := RUNNING_COMMAND.get()) is None:  # a test calls the method itself
        return max(size_of(item), _encoded_size(item))
    result = running.encode_result([item])
    return max(size_of(item), len(result) if isinstance(result, bytes) else 0)


def fits_into_result(item: Any) -> bool:
    """Return False for an argument that is too large to be returned by a later command."""
    running = RUNNING_COMMAND.get()
    is_small_call = running is None or running.call_bytes <= RESULT_BYTES_MAX
    return is_small_call or size_of(item) <= RESULT_BYTES_MAX


def _measure(value: Any) -> tuple[int, int]:
    """Return the size of a value's contents, and the number of records in it."""
    size = 0
    records = 0
    values = [value]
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
            records += 1
            for name, default in _defaults(value.__class__).items():
                item = getattr(value, name)
                if default is _COMPUTED:
                    contents, inner = _measure(item)
                    if contents > RECORD_BYTES:
                        size = size + VALUE_BYTES + len(name) + contents
                        records = records + inner
                elif default is _REQUIRED or item != default:
                    values += (name, item)
        elif value is not None and not isinstance(value, float):
            size += _encoded_size(value)
    return size, records


def _encoded_size(value: Any) -> int:
    """Return the bytes of a value in this release, for example of a date, a URL or a secret."""
    try:
        return len(cbor2.dumps(_serializer_for(type(value)).plain(value)))
    except Exception as error:  # noqa: BLE001 - it can be in no command and in no result
        raise_if_local(error)
        return 0


_serializer_for: Final[Callable[[Any], Form]] = cache(Form)


@cache
def _defaults(kind: Any) -> dict[str, object]:
    """Return the default of each field, or `_REQUIRED`, or `_COMPUTED`."""
    return {
        name: _REQUIRED if make is None else _fixed_default(kind, name)
        for name, make in field_defaults(kind).items()
    }


def _fixed_default(kind: Any, name: str) -> object:
    """Return the default of a field that is not required, or `_COMPUTED`."""
    if is_model(kind):
        field = kind.model_fields.get(name)
        is_computed = field is None or field.default_factory is not None
    elif attrs.has(kind):
        field = attrs.fields_dict(kind)[name]
        has_factory = type(field.default) is attrs.Factory
        is_computed = has_factory or field.converter is not None or field.default is attrs.NOTHING
    else:
        (field,) = (declared for declared in dataclasses.fields(kind) if declared.name == name)
        is_computed = field.default is dataclasses.MISSING
    return _COMPUTED if is_computed else field.default
