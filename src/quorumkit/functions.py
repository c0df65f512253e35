"""Checks of the functions that users give to the library."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable


def is_deferred(function: Callable[..., object]) -> bool:
    """Return whether a call would return before the body has run: it is async, or has a `yield`."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return any(is_kind(one) for is_kind in kinds for one in (function, inspect.unwrap(function)))


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function whose annotations may name classes that follow it."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 - older versions lack the module

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)
