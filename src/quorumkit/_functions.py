"""Validates and calls user-supplied functions."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

SCRIPT_MODULES: Final = frozenset({"__main__", "__mp_main__"})
"""The module names of every script: when run, and in a worker that `multiprocessing` spawns."""


def is_deferred(function: Callable[..., object]) -> bool:
    """Return whether a call would return before the body has run: it is async, or has a `yield`."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return any(
        is_kind(layer) for is_kind in kinds for layer in (function, inspect.unwrap(function))
    )


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function whose annotations may name classes that follow it."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 - older versions lack the module

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


class Binder:
    """Names the arguments of calls, several times faster than `inspect.Signature.bind`."""

    def __init__(self, signature: inspect.Signature) -> None:
        self._signature = signature
        parameters = signature.parameters.values()
        self._positional = [
            param.name for param in parameters if param.kind is param.POSITIONAL_OR_KEYWORD
        ]
        self._defaults = {param.name: param.default for param in parameters}
        self._required = {param.name for param in parameters if param.default is param.empty}
        self._has_only_names = all(
            param.kind in (param.POSITIONAL_OR_KEYWORD, param.KEYWORD_ONLY) for param in parameters
        )

    def bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return all arguments by name and in order, with their defaults, or raise TypeError."""
        if not kwargs and len(args) == len(self._positional) == len(self._defaults):
            return dict(zip(self._positional, args, strict=True))
        given = dict(zip(self._positional, args, strict=False), **kwargs)
        bound = self._defaults | given
        has_no_others = len(given) == len(args) + len(kwargs) and len(bound) == len(self._defaults)
        if self._has_only_names and has_no_others and given.keys() >= self._required:
            return bound
        fallback = self._signature.bind(*args, **kwargs)
        fallback.apply_defaults()
        return fallback.arguments
