"""The tables, commands and queries of all features of a server, checked for conflicts."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from inspect import iscoroutinefunction
from typing import Any, Final, Protocol, get_args, get_origin

import attrs

from catalog.errors import ConfigError
from catalog.rpc.codec import loads, tag_of
from catalog.rpc.request import Request
from catalog.store.command import Command
from catalog.store.content import BaseTable
from catalog.store.leases import ExpireRow
from catalog.store.query import Query, Reply
from catalog.store.restore import PENDING_RESTORE, AppendChunk
from catalog.store.transactions import parts_of
from catalog.store.versions import RaiseVersions
from catalog.store.write import COMPOUNDS, CommandFormat

RESERVED_FIELDS: Final = frozenset(name for name in vars(Command) if not name.startswith("_"))
"""The attributes of `Command`, which a field of the same name would hide."""


class Declarations(Protocol):
    """The classes and tables that a `Feature` declares, without the code that it runs on nodes."""

    @property
    def name(self) -> str:
        """The name of the feature."""

    @property
    def version(self) -> int:
        """Its highest supported version."""

    @property
    def tables(self) -> Sequence[BaseTable[Any, Any]]:
        """Its tables."""

    @property
    def commands(self) -> Sequence[type[Command[Any]]]:
        """Its commands."""

    @property
    def queries(self) -> Sequence[type[Query[Any]]]:
        """Its queries."""

    @property
    def requests(self) -> Sequence[type[Request[Any]]]:
        """The further requests that its parts answer."""


class Schema:
    """Everything that a store knows; raises `ConfigError` if two declarations conflict."""

    def __init__(self, features: Sequence[Declarations]) -> None:
        self.supported = {one.name: one.version for one in features if one.tables or one.commands}
        """The versions of the features that have replicated state, by name."""
        self.tables: dict[str, BaseTable[Any, Any]] = {PENDING_RESTORE.name: PENDING_RESTORE}
        self.commands: dict[str, type[Command[Any]]] = {
            tag_of(kind): kind for kind in (RaiseVersions, AppendChunk, ExpireRow)
        }
        self.queries = tuple(kind for feature in features for kind in feature.queries)
        self.owners: dict[object, str] = {}
        """The name of the feature of each table, command and query; the kernel's have none."""
        for feature in features:
            for table in feature.tables:
                _add(self.tables, "table", table.name, table)
            for kind in feature.commands:
                _check_command(kind)
                _add(self.commands, "command", tag_of(kind), kind)
            for query in feature.queries:
                _check_query(query)
            declared = (*feature.tables, *feature.commands, *feature.queries)
            self.owners.update(dict.fromkeys(declared, feature.name))
        self._format = CommandFormat(self.commands)
        self._public = {kind for kind in self.commands.values() if not kind.internal}

    def is_public(self, command: Command[Any]) -> bool:
        """Return true if a command and all its parts are known here, and clients may send them."""
        return type(command) in self._public or self._public.issuperset(
            map(type, parts_of(command))
        )

    def decode(self, payload: bytes, *, validate: bool = False) -> Command[Any]:
        """Return the command in a log entry or a request; see `loads`."""
        command: Command[Any] = loads(payload, self._format, validate=validate)
        return command


def check_result(source: object, value: object) -> None:
    """Raise `TypeError` if a command or a query has returned another class than it declares.

    Otherwise a command would take effect, and its sender would only learn of an encoding error.
    """
    kind: type = type(source)
    if not isinstance(value, _result_classes(kind)):
        raise TypeError(
            f"{type(source).__name__} returned a value of the class {type(value).__name__}: "
            f"correct that, or the type in the brackets of its base class"
        )


@cache
def _result_classes(kind: Any) -> tuple[type, ...]:
    """Return the classes that the outermost type of a result permits."""
    result = kind.RESULT
    if get_origin(result) is Reply:
        (result,) = get_args(result)
    result = get_origin(result) or result
    if result in (tuple, list):
        return tuple, list
    if result is float:
        return float, int
    is_exact = result in (int, str, bytes, bool) or (isinstance(result, type) and attrs.has(result))
    return (result,) if is_exact else (object,)


def _add(declared: dict[str, Any], what: str, name: str, new: object) -> None:
    if name in declared:
        raise ConfigError(
            f"the {what} {name!r} is declared twice, as {declared[name]!r} and as {new!r}: the "
            f"name identifies it between servers, so rename one, or pass it only once"
        )
    declared[name] = new


def _check_synchronous(method: Any) -> None:
    if iscoroutinefunction(method):
        raise ConfigError(
            f"{method.__qualname__} must not be async: nothing else may change the tables while it "
            f"runs. Do I/O before you send the request, or in `Feature.on_leader`"
        )


def _check_query(kind: Any) -> None:
    if not (isinstance(kind, type) and issubclass(kind, Query)):
        raise ConfigError(
            f"{kind!r} is not a query: derive it from catalog.Query, and add @attrs.frozen"
        )
    _check_synchronous(kind.run)


def _check_command(kind: Any) -> None:
    if not (isinstance(kind, type) and attrs.has(kind) and issubclass(kind, Command)):
        raise ConfigError(
            f"{kind!r} is not a command: derive it from catalog.Command, and add @attrs.frozen"
        )
    if not any("apply" in vars(base) for base in kind.__mro__ if base is not Command):
        raise ConfigError(f"the command {kind.__name__} needs a method `apply(self, db)`")
    _check_synchronous(kind.apply)
    if tag_of(kind) in COMPOUNDS:
        raise ConfigError(f"every registry has a command {kind.__name__}: rename yours")
    if hidden := sorted(RESERVED_FIELDS & attrs.fields_dict(kind).keys()):
        raise ConfigError(
            f"{kind.__name__}.{hidden[0]} is a field, but all commands have an attribute of this "
            f"name: rename the field, or annotate it with ClassVar if you meant that attribute"
        )
