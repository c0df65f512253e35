"""A cache for functions of classes and types."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import ParamSpec, Protocol, TypeVar, cast

P = ParamSpec("P")
T_co = TypeVar("T_co", covariant=True)


class Cached(Protocol[P, T_co]):
    """A function that remembers its results."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T_co:
        """Return the function's result."""
        ...

    def cache_clear(self) -> None:
        """Forget all results."""
        ...


def per_type(function: Callable[P, T_co]) -> Cached[P, T_co]:
    """Like `functools.cache`, but keeps the signature, because mypy rejects classes as its keys."""
    return cast("Cached[P, T_co]", functools.cache(function))
