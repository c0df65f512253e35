"""Lets an application add a type for the arguments, results and fields of replicated objects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from quorum.errors import ConfigError

S = TypeVar("S")
T = TypeVar("T")


class CustomType(NamedTuple):
    """The arguments of `register_type`."""

    stored_as: Any
    unstructure: Callable[[Any], Any]
    structure: Callable[[Any], Any]


CUSTOM_TYPES: Final[dict[Any, CustomType]] = {}


def register_type(
    kind: type[T],
    stored_as: type[S],
    unstructure: Callable[[T], S],
    structure: Callable[[S], T],
) -> None:
    """Add a class to the types of arguments, results and fields, with a pair of cattrs hooks.

        register_type(Fraction, str, str, Fraction)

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

    from quorum.objects.cattrs_types import add_custom_type  # noqa: PLC0415 - it imports this one

    add_custom_type(kind)
