"""Converts typed values to and from CBOR, for replicated objects."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Final, Literal, TypeVar, Union, get_args, get_origin

import cbor2

from quorum._values.cattrs_types import CONVERTER, add_custom_type
from quorum._values.custom_types import CUSTOM_TYPES, CustomType
from quorum._values.object_graph import SCALARS
from quorum._values.pydantic_models import is_model
from quorum._values.records import field_hints, is_typeddict
from quorum._values.schema import Schema
from quorum._values.translation import read_answer
from quorum._values.tuples import dumps_with_tuples, loads_with_tuples
from quorum._values.unions import NATIVE_TYPES, members_of, wrappers_of
from quorum.errors import ConfigError

S = TypeVar("S")
T = TypeVar("T")

_PLAIN_TYPES: Final = {int, float, bool, bytes, NoneType}
"""Types whose values always survive a round trip unchanged."""

_SELF_DESCRIBING: Final = {*SCALARS, *NATIVE_TYPES, Decimal, list, dict, Any, object}
"""Types that are stored as CBOR itself would store them."""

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
        self._kind = kind
        members = get_args(kind) if get_origin(kind) in (Union, UnionType) else ()
        is_optional = len(members) == 2 and NoneType in members
        self._classes = members if is_optional else (NoneType if kind is None else kind,)
        hooks = CONVERTER.hooks(None if kind is NoneType else kind, TYPES_ADVICE)
        self.plain: Callable[[Any], Any] = hooks.plain
        """Converts a value to types that CBOR supports."""
        self.typed: Callable[[Any], Any] = hooks.typed
        """Converts a decoded CBOR value to this type."""

    def is_plain(self, value: Any) -> bool:
        """Return True for a scalar of exactly this type, which needs no conversion and no check."""
        kind = value.__class__
        if kind in _PLAIN_TYPES or (kind is str and value.isascii()):
            return kind in self._classes
        return False

    def arrives(self, value: Any) -> Any:
        """Return the value after encoding and decoding it."""
        if self.is_plain(value):
            return value
        return self.typed(cbor2.loads(cbor2.dumps(self.plain(value))))

    def dumps(self, value: Any) -> bytes:
        """Encode a value for `loads`."""
        return dumps_with_tuples(self.plain(value))

    def loads(self, data: bytes) -> Any:
        """Decode trusted data from `dumps`, as a client reads the answer of another release.

        Raise an error if it no longer fits this type.
        """
        plain = loads_with_tuples(data)
        value = read_answer(plain, self.typed, lambda: Schema.of_type(self._kind))
        # The conversion alone would turn anything into a `str`.
        check_same_types(plain, loads_with_tuples(self.dumps(value)))
        return value


def needs_no_type(kind: Any) -> bool:
    """Return whether the values of a type are decoded correctly without their annotation."""

    def is_plain(member: Any, outer: tuple[Any, ...]) -> bool:
        origin = get_origin(member) or member
        parts = get_args(member)
        if origin is Literal:
            return SCALARS.issuperset(map(type, parts))
        if is_typeddict(origin):
            parts = tuple(field_hints(origin).values())
        elif origin not in _SELF_DESCRIBING and not isinstance(origin, TypeVar):
            return False
        return member in outer or all(are_plain(part, (*outer, member)) for part in parts)

    def are_plain(union: Any, outer: tuple[Any, ...]) -> bool:
        members = members_of(union)
        return not wrappers_of(members) and all(is_plain(member, outer) for member in members)

    return are_plain(kind, ())


def check_same_types(sent: Any, reencoded: Any) -> None:
    """Raise TypeError if a scalar in `sent` has another type at the same place in `reencoded`.

    Fields that only one of them has are ignored, because another release may have added them.
    """
    if isinstance(sent, dict) and isinstance(reencoded, dict):
        for key in sent.keys() & reencoded.keys():
            check_same_types(sent[key], reencoded[key])
    elif isinstance(sent, list | tuple) and isinstance(reencoded, list | tuple):
        for sent_item, reencoded_item in zip(sent, reencoded, strict=False):
            check_same_types(sent_item, reencoded_item)
    elif type(sent) is not type(reencoded):
        raise TypeError(f"{sent!r:.50} would arrive as {reencoded!r:.50}")


def register_type(
    kind: type[T],
    stored_as: type[S],
    unstructure: Callable[[T], S],
    structure: Callable[[S], T],
) -> None:
    """Register cattrs hooks for a custom class, allowing it in arguments, results and fields.

        register_type(ZoneInfo, str, str, ZoneInfo)

    Call it on servers and clients before the class is used, ideally in the module that defines the
    replicated class. Logs and snapshots contain the stored values, so later releases must still be
    able to read them.

    A `Table` accepts only immutable objects. It takes a registered object for immutable if it
    hashes by value, as a frozen class without lists does. Never modify such an object in place.

    Args:
        kind: the class to register.
        stored_as: the stored representation, which may be any supported type. A dataclass can gain
            fields in later releases.
        unstructure: converts an object to its stored value. Equal objects must produce the same
            value on all servers.
        structure: converts a stored value back to an object equal to the original.

    Raises:
        ConfigError: the class is already registered with a different `stored_as`.

    """
    if kind in CUSTOM_TYPES and CUSTOM_TYPES[kind].stored_as != stored_as:
        raise ConfigError(f"{kind.__name__} is already stored as {CUSTOM_TYPES[kind].stored_as}")
    CUSTOM_TYPES[kind] = CustomType(stored_as, unstructure, structure)
    add_custom_type(kind)
