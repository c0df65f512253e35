"""The rows of an application's tables as JSON, for a program that does not have their classes."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from math import isfinite
from typing import Any


def for_json(value: Any) -> Any:
    """Convert the types of CBOR that JSON lacks: bytes become Base64, and the others texts."""
    match value:
        case float() if not isfinite(value):
            return str(value)
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return base64.b64encode(value).decode()
        case Mapping():
            return {str(for_json(key)): for_json(one) for key, one in value.items()}
        case set() | frozenset():
            return sorted(map(for_json, value), key=str)
        case Sequence():
            return [for_json(one) for one in value]
        case _:
            return str(value)
