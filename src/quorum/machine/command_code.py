"""Checksums of the code of commands, by which a server notices that a command was edited.

A checksum covers a function's bytecode, and what the function reaches by name in the application's
own code: other functions, methods and constants. It does not cover libraries, files or objects
that are looked up while the command runs. So an equal checksum is good evidence, but no proof.
`quorum.trio.replay_check` therefore compares states and results first, and relies on these
checksums only for the commands after the last digest of the state.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, timedelta
from enum import Enum
from functools import partial
from numbers import Number
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final
from zlib import crc32

from quorum.machine.sessions import Sessions
from quorum.machine.state_machine import OnDisk, StateMachine

_LIBRARIES: Final = frozenset({"quorum", "catalog", "quorumkit", *sys.stdlib_module_names})
"""The packages whose code an application does not edit."""

_CONSTANTS: Final = (type(None), Number, str, bytes, Enum, date, timedelta, re.Pattern)

_INITIALIZERS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
"""The methods that run when a command creates an object, although it does not name them."""

TRIGGERS_OF: Final = "the triggers of "
"""With the name of a table of `catalog`, the key of the checksum of that table's triggers."""

ITEMS_MAX: Final = 1000
"""A larger collection in a global variable is data rather than code, and is left out."""


def command_code_of(machine: StateMachine) -> Mapping[str, int] | None:
    """Return the checksum of each command of a replicated class or of a `catalog` store.

    Return None for any other machine. Its author decides what happens to old commands.
    """
    if isinstance(machine, OnDisk):
        return None
    inner = machine.machine if isinstance(machine, Sessions) else machine
    return getattr(inner, "command_code", None)


def edited_code(before: Mapping[str, int], now: Mapping[str, int]) -> list[str]:
    """Return the names of the code that may give old log entries another effect.

    A removed command is not among them, because a server stops at an entry that calls it. But no
    entry names a trigger, so a server would replay its log without a removed one, and lose rows.
    """
    removed_triggers = {name: 0 for name in before if name.startswith(TRIGGERS_OF)}
    now = {**removed_triggers, **now}
    return sorted(name for name in now if before.get(name, now[name]) != now[name])


def checksum_of_code(functions: Iterable[object], owner: type | None = None) -> int:
    """Return a checksum of functions, or methods of `owner`; 0 if all are part of a library."""
    functions = list(functions)
    walk = _Walk({_package_of(each) for each in (*functions, owner)}, owner)
    return crc32("\n".join(part for each in functions for part in walk.parts(each)).encode())


class _Walk:
    """Describes code, and all that it refers to, by strings that are equal in each process."""

    def __init__(self, own_packages: set[str], owner: type | None) -> None:
        self._own_packages = own_packages
        self._owners = [] if owner is None else [owner]
        self._seen: dict[int, object] = {}

    def parts(self, value: Any) -> Iterator[str]:
        """Yield the description of a value, or nothing if it is neither code nor a constant."""
        if isinstance(value, _CONSTANTS):
            yield ascii(value)
        elif isinstance(value, tuple) and len(value) <= ITEMS_MAX:
            yield from (part for item in value for part in self.parts(item))
        elif id(value) not in self._seen:
            self._seen[id(value)] = value
            yield from self._parts_of_object(value)

    def _parts_of_object(self, value: Any) -> Iterator[str]:
        match value:
            case set() | frozenset() if len(value) <= ITEMS_MAX:
                yield from sorted(ascii(item) for item in value if isinstance(item, _CONSTANTS))
            case list() if len(value) <= ITEMS_MAX:
                yield from self.parts(tuple(value))
            case dict() if len(value) <= ITEMS_MAX:
                yield from self.parts(tuple(value.items()))
            case CodeType():
                yield f"{value.co_code.hex()} {value.co_exceptiontable.hex()} {value.co_names!a}"
                yield from self.parts(value.co_consts)
            case FunctionType() if self._is_own(value):
                yield from self._parts_of_function(value)
            case property():
                yield from self.parts((value.fget, value.fset))
            case partial():
                yield from self.parts((value.func, value.args, value.keywords))
            case type() if self._is_own(value):
                yield from self._look_up(_INITIALIZERS, self._namespaces(value))
            case _ if callable(value) or isinstance(value, classmethod):
                if (wrapped := getattr(value, "__wrapped__", None)) is not None:
                    yield from self.parts(wrapped)

    def _parts_of_function(self, function: FunctionType) -> Iterator[str]:
        cells = []
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                cells.append(cell.cell_contents)
        code = function.__code__
        yield from self.parts((code, function.__defaults__, function.__kwdefaults__, *cells))
        # `order.total()` may call the method of any class that the function's module knows.
        namespaces: list[Mapping[str, Any]] = [function.__globals__]
        for holder in (*self._owners, *cells, *function.__globals__.values()):
            namespaces += self._namespaces(holder)
        yield from self._look_up(sorted(_names_in(code)), namespaces)

    def _look_up(self, names: Iterable[str], spaces: list[Mapping[str, Any]]) -> Iterator[str]:
        for name in names:
            found = {id(space[name]): space[name] for space in spaces if name in space}
            yield from self.parts(tuple(found.values()))

    def _namespaces(self, holder: object) -> list[Mapping[str, Any]]:
        if issubclass(type(holder), type):  # `isinstance` would evaluate a proxy such as Flask's
            return [vars(base) for base in holder.__mro__ if self._is_own(base)]  # type: ignore[attr-defined]
        return [vars(holder)] if type(holder) is ModuleType and self._is_own(holder) else []

    def _is_own(self, value: object) -> bool:
        """Return whether a function, class or module belongs to the application."""
        package = _package_of(value)
        if package in _LIBRARIES:
            return False
        file = getattr(sys.modules.get(package), "__file__", None) or ""
        return package in self._own_packages or not re.search("(site|dist)-packages", file)


def _package_of(value: object) -> str:
    if type(value) is FunctionType:  # a wrapper has the `__module__` of the function in it
        name = value.__globals__.get("__name__")
    else:
        name = value.__name__ if type(value) is ModuleType else getattr(value, "__module__", None)
    return str(name).partition(".")[0]


def _names_in(code: CodeType) -> set[str]:
    inner = (_names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return set(code.co_names).union(*inner)
