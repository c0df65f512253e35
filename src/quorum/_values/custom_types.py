"""The types that an application has added with `register_type`."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeVar, TypeVarTuple

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class CustomType(NamedTuple):
    """The arguments of `register_type`."""

    stored_as: Any
    unstructure: Callable[[Any], Any]
    structure: Callable[[Any], Any]


CUSTOM_TYPES: Final[dict[Any, CustomType]] = {}

_CACHED_ANNOTATIONS_MAX: Final = 512


def per_annotation(function: Callable[[*Ts], T]) -> Callable[[*Ts], T]:
    """Cache what a function derives from annotations, so that a test's many servers share it.

    The key includes the registered types, and the annotations' text: `A | B` equals `B | A`, but
    has another schema.
    """
    cached = lru_cache(_CACHED_ANNOTATIONS_MAX)(lambda arguments, *_: function(*arguments))
    return lambda *arguments: cached(arguments, repr(arguments), *CUSTOM_TYPES)
