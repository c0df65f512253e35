"""Caches for properties, and for functions of classes and types."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypeVar, cast

P = ParamSpec("P")
T_co = TypeVar("T_co", covariant=True)


class Cached(Protocol[P, T_co]):
    """A function that remembers its results."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T_co:
        """Return the function's result."""
        ...

    def cache_clear(self) -> None:
        """Forget all results."""
        ...


def per_type(function: Callable[P, T_co]) -> Cached[P, T_co]:
    """Like `functools.cache`, but keeps the signature, because mypy rejects classes as its keys."""
    return cast("Cached[P, T_co]", functools.cache(function))


class _UnlockedProperty(functools.cached_property[Any]):
    """A cached property without Python 3.11's lock, which a fork could inherit while held."""

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        return vars(instance).setdefault(str(self.attrname), self.func(instance))


if TYPE_CHECKING or sys.version_info >= (3, 12):
    from functools import cached_property as cached_property  # noqa: PLC0414 - it is exported
else:
    cached_property = _UnlockedProperty
