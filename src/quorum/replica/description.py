"""Describes an object's code, to check that a new process would compute the same as its worker.

Equal files are not enough: an application may have set a module's variable or registered a type
since the import. A needless difference only keeps the server within the worker.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from enum import Enum
from logging import Logger
from numbers import Number
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from quorum.machine.code_identity import identity_of, is_own
from quorum.machine.environment import describe_environment
from quorum.machine.source_files import is_library
from quorum.objects.custom_types import CUSTOM_TYPES
from quorum.objects.replicated_object import Replicated, part_of

DEPTH_MAX: Final = 4
"""Nested containers, and chains of attributes like `config.shop.fee`, are followed so far."""

_SIMPLE_TYPES: Final = (str, bytes, Number, Enum, date, time, timedelta, tzinfo, PurePath)


def describe(machine: Replicated[Any]) -> dict[str, object]:
    """Return all that must be equal. The keys are for messages; the values may be confidential."""
    kinds = [type(part_of(machine.state, path)) for path in machine.paths]
    return {
        "the code": (machine.command_code.identity, identity_of(kinds)),  # the latter for queries
        "the schema": machine.encode_schema(),
        "the list of registered types": sorted(map(repr, CUSTOM_TYPES)),
        "a setting of Python": describe_environment(),
        **dict(sorted(_variables(kinds))),
    }


def _variables(kinds: list[type]) -> Iterator[tuple[str, str]]:
    """Yield the variables that the methods of these classes name, also through their helpers."""
    packages = {base.__module__.partition(".")[0] for kind in kinds for base in kind.__mro__}
    found: list[object] = list(kinds)
    for code in found:  # the list grows meanwhile
        for function in _functions(code):
            is_installed = re.search("(site|dist)-packages", function.__code__.co_filename)
            if is_installed and function.__module__.partition(".")[0] not in packages:
                continue
            names = sorted(set(_names(function.__code__)))
            scope = {**os.environ, **function.__globals__}
            roots = {name: scope[name] for name in names if name in scope}
            for name, value in _with_attributes(roots | {"self": code}, names, DEPTH_MAX):
                yield f"`{name}` in {function.__qualname__}", _text(value, DEPTH_MAX)
                if issubclass(type(value), type | FunctionType) and value not in found:
                    found.append(value)


def _functions(code: Any) -> Iterator[FunctionType]:
    """Yield the application's functions of a class, or the one behind a decorator."""
    bases = code.__mro__ if isinstance(code, type) else ()
    for member in [each for base in bases for each in vars(base).values()] or [code]:
        with suppress(Exception):  # a proxy may raise anything
            function = inspect.unwrap(getattr(member, "fget", member))
            is_generated = function.__code__.co_filename.startswith("<")
            if isinstance(function, FunctionType) and is_own(function) and not is_generated:
                yield function


def _names(code: CodeType) -> Iterator[str]:
    """Yield the names in a function, and those texts that may name an environment variable."""
    yield from (name for name in code.co_names if not name.startswith("__"))
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
        elif isinstance(constant, str) and constant in os.environ:
            yield constant


def _with_attributes(
    values: dict[str, object], names: list[str], depth: int
) -> Iterator[tuple[str, object]]:
    for path, value in values.items():
        yield path, value
        # Python's own modules and objects, such as `sys` and loggers, differ between processes.
        is_standard_module = type(value) is ModuleType and is_library(value.__name__)
        if not depth or is_standard_module or type(value) is Logger:
            continue
        attributes = {}
        for name in names:
            with suppress(Exception):  # most names belong to other objects
                attributes[f"{path}.{name}"] = getattr(value, name)
        yield from _with_attributes(attributes, names, depth - 1)


def _text(value: Any, depth: int) -> str:
    """Return a text that is equal in all processes: the content of data, or else only a name."""
    kind = type(value)
    if issubclass(kind, _SIMPLE_TYPES):
        return str(value) if issubclass(kind, tzinfo) else repr(value)
    if depth and issubclass(kind, dict | list | tuple | set | frozenset):
        items = value.items() if issubclass(kind, dict) else value
        texts = [_text(item, depth - 1) for item in list(items)]
        return f"[{', '.join(sorted(texts) if issubclass(kind, set | frozenset) else texts)}]"
    return str((value if issubclass(kind, type | FunctionType) else kind).__qualname__)
