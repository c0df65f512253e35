"""An estimate of a value's size that is the same on every replica, for limits in bytes."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

from quorum.machine.object_graph import field_names

VALUE_BYTES: Final = 16
"""The size of a value besides its contents. Replicas must agree on it, so never change it."""


def size_of(value: object) -> int:
    """Return about the bytes that a value has in a command or a result."""
    size, values = 0, [value]
    while values:
        value = values.pop()
        size += VALUE_BYTES
        if isinstance(value, str):
            size += len(value) if value.isascii() else len(value.encode(errors="replace"))
        elif isinstance(value, bytes | bytearray):
            size += len(value)
        elif isinstance(value, int):
            size += value.bit_length() // 8
        elif isinstance(value, Mapping):
            values += (*value.keys(), *value.values())
        elif isinstance(value, list | tuple | deque | set | frozenset):
            values += value
        else:
            for name in field_names(type(value)) or ():
                values += (name, getattr(value, name))
    return size
