"""The tables, commands and queries of all features of a server, checked for conflicts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol, get_args, get_origin

from catalog.errors import ConfigError
from catalog.rpc.codec import arrived, form_of, loads
from catalog.rpc.converters import is_ours
from catalog.rpc.request import Request
from catalog.store.command import Command, tag_of
from catalog.store.content import BaseTable
from catalog.store.immutable import check_immutable
from catalog.store.leases import HOLDER_COMMANDS, ExpireRow
from catalog.store.query import Query, Reply, request_class
from catalog.store.restore import PENDING_RESTORE, AppendChunk
from catalog.store.table import Table
from catalog.store.transactions import parts_of
from catalog.store.versions import RaiseVersions
from catalog.store.write import COMPOUNDS, CommandFormat
from quorum.objects.active_schema import ActiveSchema
from quorum.objects.object_graph import field_names
from quorum.objects.pydantic_models import is_model
from quorumkit.caching import per_type
from quorumkit.functions import is_deferred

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


class FeatureSet:
    """Everything that a store knows; raises `ConfigError` if two declarations conflict."""

    def __init__(self, features: Sequence[Declarations]) -> None:
        self.supported = {one.name: one.version for one in features if one.tables or one.commands}
        """The versions of the features that have replicated state, by name."""
        self.tables: dict[str, BaseTable[Any, Any]] = {PENDING_RESTORE.name: PENDING_RESTORE}
        self.commands: dict[str, type[Command[Any]]] = {
            tag_of(kind): kind for kind in (RaiseVersions, AppendChunk, ExpireRow)
        }
        self.owners: dict[object, str] = {}
        """The name of the feature of each table, command and query; the kernel's have none."""
        for feature in features:
            for table in feature.tables:
                if isinstance(table, Table):
                    check_immutable(table.row, table.name)  # now all annotations can be resolved
                _add(self.tables, "table", table.name, table)
                if table.holders is not None:
                    _add(self.tables, "table", table.holders.name, table.holders)
            for kind in feature.commands:
                _check_command(kind)
                _add(self.commands, "command", tag_of(kind), kind)
            for query in feature.queries:
                _check_query(query)
            declared = (*feature.tables, *feature.commands, *feature.queries)
            self.owners.update(dict.fromkeys(declared, feature.name))
        if any(table.holders for table in self.tables.values()):
            for kind in HOLDER_COMMANDS:
                _add(self.commands, "command", tag_of(kind), kind)
        self.queries = tuple(request_class(kind) for one in features for kind in one.queries)
        """The classes of the requests that carry the queries."""
        self._format = CommandFormat(self.commands)
        self._public = {kind for kind in self.commands.values() if not kind.internal}

    def is_public(self, command: Command[Any]) -> bool:
        """Return true if a command and all its parts are known here, and clients may send them."""
        return type(command) in self._public or self._public.issuperset(
            map(type, parts_of(command))
        )

    def decode(
        self, payload: bytes, *, validate: bool = False, active: ActiveSchema | None = None
    ) -> Command[Any]:
        """Return the command in a request, or in a log entry in these schemas; see `loads`."""
        kind = self._format
        if active is not None and not active.is_own:
            kind = CommandFormat(self.commands, active=active)
        command: Command[Any] = loads(payload, kind, validate=validate)
        return command


def check_result(source: Command[Any] | Query[Any], value: object) -> None:
    """Raise `TypeError` unless the result of a command or a query would arrive unchanged.

    Otherwise a command would take effect, and its sender would get something else, or an error.
    """
    kind = type(source)
    if not is_ours(kind):
        arrived(value, _result_type(kind), f"{kind.__name__}.result")


@per_type
def _result_type(kind: Any) -> Any:
    return get_args(kind.RESULT)[0] if get_origin(kind.RESULT) is Reply else kind.RESULT


def _add(declared: dict[str, Any], what: str, name: str, new: object) -> None:
    if name in declared:
        raise ConfigError(
            f"the {what} {name!r} is declared twice, as {declared[name]!r} and as {new!r}: the "
            f"name identifies it between servers, so rename one, or pass it only once"
        )
    declared[name] = new


def _check_synchronous(method: Any) -> None:
    if is_deferred(method):
        raise ConfigError(
            f"{method.__qualname__} must not be async, or have a `yield`: nothing else may change "
            f"the tables while it runs. Do I/O before you send the request, or in "
            f"`Feature.on_leader`"
        )


def _check_query(kind: Any) -> None:
    if not (isinstance(kind, type) and issubclass(kind, Query)):
        raise ConfigError(
            f"{kind!r} is not a query: derive it from catalog.Query, and add @attrs.frozen"
        )
    if is_model(kind):
        raise ConfigError(
            f"the query {kind.__name__} is a pydantic model: make it a frozen dataclass. "
            f"Its fields and its result may be models"
        )
    _check_synchronous(kind.run)
    _check_types(request_class(kind))


def _check_types(kind: Any) -> None:
    try:
        if not is_ours(kind):
            form_of(kind), form_of(_result_type(kind))
    except TypeError as error:
        raise ConfigError(f"{kind.__name__} cannot be sent: {error}") from None


def _check_command(kind: Any) -> None:
    if not (isinstance(kind, type) and issubclass(kind, Command) and field_names(kind) is not None):
        raise ConfigError(
            f"{kind!r} is not a command: derive it from catalog.Command, and add @attrs.frozen"
        )
    if not any("apply" in vars(base) for base in kind.__mro__ if base is not Command):
        raise ConfigError(f"the command {kind.__name__} needs a method `apply(self, db)`")
    _check_synchronous(kind.apply)
    if tag_of(kind) in COMPOUNDS:
        raise ConfigError(f"every registry has a command {kind.__name__}: rename yours")
    if hidden := sorted(RESERVED_FIELDS.intersection(field_names(kind) or ())):
        raise ConfigError(
            f"{kind.__name__}.{hidden[0]} is a field, but all commands have an attribute of this "
            f"name: rename the field, or annotate it with ClassVar if you meant that attribute"
        )
    _check_types(kind)
