"""Converts typed values to and from CBOR, for replicated objects."""

from __future__ import annotations

from types import NoneType
from typing import Any, Final

import cbor2

from quorum.objects.pydantic_models import is_model
from quorum.objects.simple_types import simple_hooks

_PLAIN_TYPES: Final = {int, float, bool, bytes}
"""Types whose values always survive a round trip unchanged."""


TYPES_ADVICE: Final = (
    "use numbers, text, bytes, containers, enums, dates, times, UUIDs, IP addresses, and attrs "
    "classes, dataclasses or pydantic models of them, or add a type with `quorum.register_type`"
)
"""The advice in error messages about unsupported types."""


class Form:
    """The serializer for values of one type."""

    def __init__(self, kind: Any) -> None:
        """Raise TypeError if values of this type cannot be deserialized."""
        parameters = getattr(kind, "__parameters__", ())
        if parameters and not is_model(kind):  # unbound type variables accept any plain value
            kind = kind[(Any,) * len(parameters)]
        self._kind = None if kind is NoneType else kind
        hooks = simple_hooks(self._kind)
        if hooks is None:
            from quorum.objects.cattrs_types import cattrs_hooks  # noqa: PLC0415 - it is large

            hooks = cattrs_hooks(self._kind, TYPES_ADVICE)
        self.plain = hooks.plain
        """Converts a value to types that CBOR supports."""
        self.typed = hooks.typed
        """Converts a decoded CBOR value to this type."""

    def arrives(self, value: Any) -> Any:
        """Return the value after encoding and decoding it."""
        kind = value.__class__
        if kind is self._kind and (kind in _PLAIN_TYPES or (kind is str and value.isascii())):
            return value
        return self.typed(cbor2.loads(cbor2.dumps(self.plain(value))))
