"""Describes an object's code, to check that a new process would compute the same as its worker.

Equal files are not enough: an application may have set a module's variable or registered a type
since the import. All variables count, whether or not a command uses them, because a needless
difference only keeps the server within the worker. `docs/reference/limits.md` lists what is unseen.
"""

from __future__ import annotations

import copyreg
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pickle import DEFAULT_PROTOCOL, PicklingError
from secrets import token_hex
from types import FunctionType, ModuleType, NoneType
from typing import Any, Final, TypeAlias

from quorum.machine.code_identity import identity_of, is_own
from quorum.machine.environment import describe_environment
from quorum.machine.source_files import own_modules
from quorum.objects.custom_types import CUSTOM_TYPES
from quorum.objects.replicated_object import Replicated, part_of

Description: TypeAlias = dict[str, dict[str, object]]
"""Subjects and their values for each module. Those of the whole process are under `""`."""

_SIMPLE_TYPES: Final = (str, bytes, int, float, bool, NoneType)


def describe(machine: Replicated[Any]) -> Description:
    """Return all that must be equal."""
    kinds = [type(part_of(machine.state, path)) for path in machine.paths]
    roots = {base.__module__ for kind in kinds for base in kind.__mro__ if is_own(base)}
    modules = {name for root in roots & sys.modules.keys() for name in own_modules(root)}
    general: dict[str, object] = {
        "the code": (machine.command_code.identity, identity_of(kinds)),  # the latter for queries
        "the schema": machine.encode_schema(),
        "the list of registered types": sorted(map(repr, CUSTOM_TYPES)),
        "a setting of Python": describe_environment(),
    }
    imported = sorted(modules & sys.modules.keys())
    return {"": general} | {name: dict(_variables(name, modules)) for name in imported}


def differences(one: Description, other: Description) -> Iterator[str]:
    """Yield the subjects that differ, in the modules that both processes have imported."""
    for module in sorted(one.keys() & other.keys()):
        for subject in one[module] | other[module]:
            if one[module].get(subject) != other[module].get(subject):
                yield subject


def _variables(module: str, own: set[str]) -> Iterator[tuple[str, object]]:
    hashes = _Hashes(own)
    for name, value in _attributes(sys.modules[module]):
        if value is not sys.modules.get(f"{module}.{name}", ...):  # imports add these to a package
            try:
                hashed = hashes.of(value)
            except Exception:  # noqa: BLE001 - a value that cannot be read counts as changed
                hashed = token_hex()
            yield f"`{module}.{name}`", hashed


def _attributes(owner: object) -> list[tuple[str, object]]:
    """Leave out names like `__this__` and `_this_`, in which Python and libraries keep caches."""
    return [
        (name, each) for name, each in sorted(vars(owner).items()) if name[0] + name[-1] != "__"
    ]


class _Hashes:
    """Hashes values by their content. Unlike a pickle, the result is equal in all processes."""

    def __init__(self, own: set[str]) -> None:
        self._own = own
        self._known: dict[int, tuple[str, object]] = {}
        """Each value is kept beside its hash, so that no other one gets its ID."""

    def of(self, value: Any) -> str:
        """Return the hash of a value, or the text of a simple one."""
        kind = type(value)
        if kind in _SIMPLE_TYPES:
            return repr(value)
        if id(value) not in self._known:
            self._known[id(value)] = "a cycle", value
            parts = [self.of(part) for part in self._parts(value)]
            text = f"{kind.__name__}{sorted(parts) if issubclass(kind, set | frozenset) else parts}"
            self._known[id(value)] = sha256(text.encode()).hexdigest(), value
        return self._known[id(value)][0]

    def _parts(self, value: Any) -> Iterator[object]:
        kind = type(value)  # `isinstance` would ask a proxy, which may raise anything
        is_standard = kind.__module__.partition(".")[0] in sys.stdlib_module_names
        if issubclass(kind, type | FunctionType):
            yield value.__module__, value.__qualname__
            if value.__module__ in self._own:
                yield from _parts_of_definition(value)
        elif issubclass(kind, ModuleType):
            yield value.__name__
        elif kind in (list, tuple) or issubclass(kind, set | frozenset):
            yield from list(value)
        elif is_standard or kind.__module__ in self._own:
            yield from _parts_of_object(value)
        else:
            yield from _parts_of_foreign_object(value)


def _parts_of_definition(code: Any) -> Iterator[object]:
    yield _attributes(code)
    if isinstance(code, FunctionType):
        yield code.__code__.co_firstlineno, code.__defaults__, code.__kwdefaults__
        for cell in code.__closure__ or ():
            with suppress(ValueError):  # the cell is empty
                yield cell.cell_contents


def _parts_of_object(value: Any) -> Iterator[object]:
    """Yield the parts that `pickle` would store."""
    if value is os.environ:  # the new process inherits it
        return
    reduce = copyreg.dispatch_table.get(type(value))
    try:
        parts = reduce(value) if reduce else value.__reduce_ex__(DEFAULT_PROTOCOL)
    except (TypeError, PicklingError):  # such as a lock or a file
        return
    yield from (list(part) if isinstance(part, Iterator) else part for part in parts)


def _parts_of_foreign_object(value: Any) -> Iterator[object]:
    """Yield only the settings in an object of a library, such as Django's `settings.FEE`.

    The rest differs in each process, as does a web framework's application once it has started.
    """
    if issubclass(type(value), dict):
        yield list(value.items())
    with suppress(Exception):  # a proxy may raise anything
        for name in filter(str.isupper, dir(value)):
            if not isinstance(setting := getattr(value, name), dict | list):  # Django fills these
                yield name, setting
