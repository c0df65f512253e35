"""Converts typed values to and from CBOR, for replicated objects."""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType
from typing import Any, Final, TypeVar

import cbor2

from quorum.errors import ConfigError
from quorum.objects.cattrs_types import CONVERTER, Converter, add_custom_type
from quorum.objects.custom_types import CUSTOM_TYPES, CustomType
from quorum.objects.pydantic_models import is_model

S = TypeVar("S")
T = TypeVar("T")

_PLAIN_TYPES: Final = {int, float, bool, bytes}
"""Types whose values always survive a round trip unchanged."""


TYPES_ADVICE: Final = (
    "use numbers, text, bytes, containers, enums, dates, times, UUIDs, IP addresses, and attrs "
    "classes, dataclasses or pydantic models of them, or add a type with `quorum.register_type`"
)
"""The advice in error messages about unsupported types."""


class Form:
    """The serializer for values of one type."""

    def __init__(self, kind: Any, converter: Converter = CONVERTER) -> None:
        """Raise TypeError if values of this type cannot be deserialized."""
        parameters = getattr(kind, "__parameters__", ())
        if parameters and not is_model(kind):  # unbound type variables accept any plain value
            kind = kind[(Any,) * len(parameters)]
        self._kind = None if kind is NoneType else kind
        hooks = converter.hooks(self._kind, TYPES_ADVICE)
        self.plain = hooks.plain
        """Converts a value to types that CBOR supports."""
        self.typed = hooks.typed
        """Converts a decoded CBOR value to this type."""

    def is_plain(self, value: Any) -> bool:
        """Return True for a scalar of exactly this type, which needs no conversion and no check."""
        kind = value.__class__
        if kind is self._kind:
            return kind in _PLAIN_TYPES or (kind is str and value.isascii())
        return value is None and self._kind is None

    def arrives(self, value: Any) -> Any:
        """Return the value after encoding and decoding it."""
        if self.is_plain(value):
            return value
        return self.typed(cbor2.loads(cbor2.dumps(self.plain(value))))


def register_type(
    kind: type[T],
    stored_as: type[S],
    unstructure: Callable[[T], S],
    structure: Callable[[S], T],
) -> None:
    """Add a class to the types of arguments, results and fields, with a pair of cattrs hooks.

        register_type(ZoneInfo, str, str, ZoneInfo)

    Call it on servers and clients before the class is used, best in the module of the replicated
    class. Logs and snapshots contain the stored values, so later releases must still read them.

    Args:
        kind: the class.
        stored_as: any supported type. A dataclass can gain fields in later releases.
        unstructure: returns the stored value. Equal objects must give the same one on all servers.
        structure: returns an object that equals the original.

    Raises:
        ConfigError: the class is already stored as another type.

    """
    if kind in CUSTOM_TYPES and CUSTOM_TYPES[kind].stored_as != stored_as:
        raise ConfigError(f"{kind.__name__} is already stored as {CUSTOM_TYPES[kind].stored_as}")
    CUSTOM_TYPES[kind] = CustomType(stored_as, unstructure, structure)
    add_custom_type(kind)
