"""Checks of the functions that users give to the library."""

from __future__ import annotations

import inspect
from collections.abc import Callable


def is_async(function: Callable[..., object]) -> bool:
    """Return whether a function is defined with `async def`, also behind a decorator."""
    return _is(inspect.iscoroutinefunction, function) or _is(inspect.isasyncgenfunction, function)


def is_deferred(function: Callable[..., object]) -> bool:
    """Return whether a call would return before the body has run: it is async, or has a `yield`."""
    return is_async(function) or _is(inspect.isgeneratorfunction, function)


def _is(is_kind: Callable[[object], bool], function: Callable[..., object]) -> bool:
    """Test a function, what its decorators hide, and the `__call__` of an object."""
    return any(map(is_kind, (function, inspect.unwrap(function), type(function).__call__)))
