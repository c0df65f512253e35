"""When attrs values are validated: on arrival, but not when a command copies them.

A value is validated on construction, and by `validate` when a call brings it to an agent or server.
Accepted values persist in the log and in snapshots, and must mean the same to every later release,
however strict its validators. Commands therefore modify values with `evolve_unchecked`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

import attrs

from quorumkit._caching import per_type

T = TypeVar("T")

_SCALARS = {str, int, float, bool, bytes, type(None)}
_COLLECTIONS = (tuple, list, set, frozenset)
_MAPPINGS = (dict, Mapping)  # the test for a `dict` is much faster


def evolve_unchecked(original: T, /, **changes: object) -> T:
    """Copy a frozen attrs value with changes, like `attrs.evolve` but without validation."""
    cls: Any = original.__class__
    copy: T = object.__new__(cls)
    assign = object.__setattr__.__get__(copy)  # bypasses `frozen`; bound once for speed
    for name in _field_names(cls):
        value = changes[name] if name in changes else getattr(original, name)
        assign(name, value)
    return copy


def validate(value: Any) -> None:
    """Run the validators of all attrs classes in a decoded value, which decoding does not do."""
    cls = value.__class__
    if cls in _SCALARS:
        return
    parts: Iterable[Any]
    if names := _field_names(cls):
        attrs.validate(value)
        parts = [getattr(value, name) for name in names]
    elif isinstance(value, _COLLECTIONS):
        parts = value
    elif isinstance(value, _MAPPINGS):
        parts = value.values()
    else:
        return
    for part in parts:
        if part.__class__ not in _SCALARS:  # saves a call for most parts
            validate(part)


@per_type
def _field_names(cls: Any) -> tuple[str, ...]:
    """Return the field names of an attrs class, or an empty tuple for any other class."""
    if not attrs.has(cls):
        return ()
    return tuple(field.name for field in attrs.fields(cls))
