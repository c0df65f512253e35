"""Keeps the old names of a renamed public API working, with a `FutureWarning`.

The old names exist only at run time, so editors do not suggest them and type checkers report them.
When their deprecation period ends, delete this module and its uses.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., Any])


def renamed_attributes(**new_names: str) -> Callable[[C], C]:
    """Decorate a class whose methods or attributes were renamed, each given as `old="new"`."""

    def decorate(cls: C) -> C:
        for old, new in new_names.items():
            setattr(cls, old, _Alias(old, new))
        return cls

    return decorate


def renamed_arguments(**new_names: str) -> Callable[[F], F]:
    """Decorate a function whose keyword arguments were renamed."""

    def decorate(function: F) -> F:
        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            for old, new in new_names.items():
                if old in kwargs:
                    _warn(f"the argument `{old}` of `{function.__qualname__}`", new)
                    kwargs[new] = kwargs.pop(old)  # `attrs.evolve` passes both
            return function(*args, **kwargs)

        return cast("F", call)

    return decorate


def renamed_fields(**new_names: str) -> Callable[[C], C]:
    """Decorate an attrs class, whose fields are both attributes and constructor arguments."""

    def decorate(cls: Any) -> Any:
        cls.__init__ = renamed_arguments(**new_names)(cls.__init__)
        return renamed_attributes(**new_names)(cls)

    return decorate


def renamed_globals(
    module: str, fallback: Callable[[str], Any] | None = None, **new_names: str
) -> Callable[[str], Any]:
    """Return a module's `__getattr__` (PEP 562), which passes all other names to `fallback`."""

    def get(name: str) -> Any:
        if name in new_names:
            _warn(f"`{module}.{name}`", new_names[name])
            return getattr(sys.modules[module], new_names[name])
        if fallback is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return fallback(name)

    return get


class _Alias:
    """Warns on access, because a bound method may be called elsewhere, as by `start_soon`."""

    def __init__(self, old: str, new: str) -> None:
        self._old, self._new = old, new
        self.__doc__ = f"Deprecated: use `{new}`.\n\n:meta private:"

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self  # inspecting a class must not warn
        _warn(f"`{type(instance).__name__}.{self._old}`", self._new)
        return getattr(instance, self._new)

    def __call__(self, instance: object, /, *args: Any, **kwargs: Any) -> Any:
        return self.__get__(instance)(*args, **kwargs)


def _warn(old: str, new: str) -> None:
    """Issue the warning at the first caller outside this module and attrs."""
    frame, level = sys._getframe(), 1  # noqa: SLF001 - documented
    while frame.f_back and frame.f_globals.get("__name__", "").startswith((__name__, "attr.")):
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated: use `{new}`", FutureWarning, stacklevel=level)
