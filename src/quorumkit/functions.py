"""Checks of the functions that users give to the library."""

from __future__ import annotations

import inspect
from collections.abc import Callable


def is_deferred(function: Callable[..., object]) -> bool:
    """Return whether a call would return before the body has run: it is async, or has a `yield`."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return any(is_kind(one) for is_kind in kinds for one in (function, inspect.unwrap(function)))
