"""SQLAlchemy, SQLModel and Alembic's operations in the methods of a `Database`.

    @command
    def add(self, name: str) -> None:
        with open_session(self.db) as session:
            session.add(User(name=name))

This needs `pip install quorumkit[sqlalchemy]`. A transaction of SQLAlchemy is a savepoint, so its
`commit` and `rollback` work, and an exception from the command still undoes everything.
"""

# mypy: disable-error-code="no-untyped-call"
from __future__ import annotations

import itertools
import re
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, TypeVar, overload
from weakref import WeakSet

from quorum.sqlite.rules import has_autoincrement, without_comments, without_texts
from quorumkit.caching import per_type
from quorumkit.extras import from_extra

with from_extra("sqlalchemy"):
    from sqlalchemy import (
        CheckConstraint,
        Connection,
        Engine,
        MetaData,
        NullPool,
        String,
        Table,
        create_engine,
        event,
        inspect,
    )
    from sqlalchemy.dialects import registry
    from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDDLCompiler, SQLiteDialect
    from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
    from sqlalchemy.orm import PassiveFlag, Session
    from sqlalchemy.orm.attributes import get_history
    from sqlalchemy.schema import CreateIndex, CreateTable
    from sqlalchemy.types import BLOB, NullType

__all__ = ["open_connection", "open_session"]

S = TypeVar("S", bound=Session)


_ONLY_READS: Final = re.compile(
    r"(?is)\s*(select|pragma|with(?!.*\b(insert|update|delete|into)\b))\b"
)
_BEGINS: Final = re.compile(r"(?i)\s*begin\b")
_COLLATED: Final = re.compile(r"""(?is)\s*(?:"([^"]*)"|\W?(\w+)).*\bcollate\W+(\w+)""")
"""Matches the definition of a column with a collation: its name, quoted or not, and that."""

_KEYWORDS: Final = (
    r"check|collate|desc|on\s+conflict|strict|without\s+rowid|cascade|restrict|set\s+\w+"
    r"|autoincrement|where|and|or|is"
)
"""The clauses, and the parts of conditions, that reflection can miss."""

_CLAUSES: Final = re.compile(rf"""(?i)('[^']*')|"({_KEYWORDS})"|"[^"]*"|\b({_KEYWORDS})\b""")
"""Finds strings and keywords; also quoted ones, because SQLAlchemy quotes a column `desc`."""

_REBUILT: Final = "_alembic_tmp_"
"""Alembic's prefix for the table that replaces another. It cuts the name to 50 characters."""

_CAST_OF_TEXT: Final = re.compile(r"CAST\((.*) AS (?:DATE|TIME|DATETIME|TIMESTAMP|JSON|UUID)\)")
"""Matches a cast to a type whose values are texts, but which SQLite takes for a number."""

_numbers: Final = itertools.count()
_db: Final[ContextVar[sqlite3.Connection]] = ContextVar("db")
"""The database of the call under way, also for code that connects through `connection.engine`."""


class _Borrowed(sqlite3.Connection):
    """A DB-API connection whose transactions are savepoints of `db`, which it never closes.

    Applications register listeners that prepare the connections of all engines. They run before
    `db` is set, and so they only change an empty database in memory.

    As in `sqlite3`, a transaction begins with its first write. Else the rollback of a session that
    has only read would undo what another session has committed since.
    """

    db: sqlite3.Connection | None = None
    _savepoint = ""

    def cursor(self) -> Any:  # type: ignore[override]
        return super().cursor() if self.db is None else _Cursor(self.db.cursor(), self._prepare)

    # The shortcuts of `sqlite3` do not call `cursor`, so they would use the empty database.

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Any:
        return self.cursor().executescript(script)

    def _prepare(self, sql: str) -> str:
        if _BEGINS.match(sql):
            return ""
        if self.db and not self._savepoint and not _ONLY_READS.match(sql):
            self._savepoint = f"sqlalchemy_{next(_numbers)}"
            self.db.execute(f"SAVEPOINT {self._savepoint}")
        return sql

    def commit(self) -> None:
        self._end("RELEASE {0}")

    def rollback(self) -> None:
        # These mean that the whole command is undone, and must not hide the reason for that.
        with suppress(sqlite3.OperationalError, sqlite3.NotSupportedError):
            self._end("ROLLBACK TO {0}; RELEASE {0}")

    def _end(self, script: str) -> None:
        name, self._savepoint = self._savepoint, ""
        try:
            if self.db and name:
                self.db.executescript(script.format(name))
        except sqlite3.OperationalError as error:
            if name not in str(error):
                raise
            raise sqlite3.ProgrammingError(
                "two sessions have written at once, and the earlier one has ended the transaction "
                "of both: commit one before the other writes, or use only one"
            ) from None


class _Cursor:
    """A cursor that returns tuples, and passes each statement through `prepare`."""

    def __init__(self, cursor: sqlite3.Cursor, prepare: Callable[[str], str]) -> None:
        cursor.row_factory = None
        self._cursor, self._prepare = cursor, prepare

    def execute(self, sql: str, parameters: Any = ()) -> sqlite3.Cursor:
        return self._cursor.execute(self._prepare(sql), parameters)

    def executemany(self, sql: str, parameters: Any) -> sqlite3.Cursor:
        return self._cursor.executemany(self._prepare(sql), parameters)

    def executescript(self, script: str) -> sqlite3.Cursor:
        self._prepare("")
        return self._cursor.executescript(script)

    def __iter__(self) -> Iterator[Any]:
        return self._cursor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)


class _CopyingCompiler(SQLiteCompiler):
    """Keeps the values of a column whose type Alembic changes. A cast cuts a date to its year."""

    def visit_cast(self, cast: Any, **kw: Any) -> str:
        """Leave out such a cast from the statement that fills a rebuilt table."""
        sql: str = super().visit_cast(cast, **kw)
        table = getattr(self.statement, "table", None)
        is_rebuild = isinstance(table, Table) and table.name.startswith(_REBUILT)
        return found[1] if is_rebuild and (found := _CAST_OF_TEXT.fullmatch(sql)) else sql


class _SortingCompiler(SQLiteDDLCompiler):
    """Sorts a table's constraints. Alembic takes them from a set, whose order differs by server."""

    def create_table_constraints(self, table: Any, *args: Any, **kw: Any) -> str:
        """Return the constraints that SQLAlchemy would write, in the order of their texts."""
        unsorted = super().create_table_constraints(table, *args, **kw)
        texts = filter(None, map(self.process, table.constraints))
        return ", \n\t".join(sorted(text for text in texts if text in unsorted))


class _SortedIndexes(set[Any]):
    """A table's indexes. SQLite chooses between equally good ones by the order of creation."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=lambda index: str(index.name)))


@event.listens_for(Table, "after_parent_attach")
@event.listens_for(Table, "before_create")  # for tables that are older than this listener
def _sort_indexes(table: Table, *_args: object, **_kw: object) -> None:
    table.indexes = _SortedIndexes(table.indexes)


class _Dialect(SQLiteDialect_pysqlite):
    """The dialect for `_Borrowed`.

    Alembic rebuilds a table from its reflection, and loses what that lacks. So this adds what
    SQLAlchemy does not find in a definition that was written by hand.
    """

    supports_statement_cache = True
    statement_compiler = _CopyingCompiler
    ddl_compiler = _SortingCompiler

    def on_connect(self) -> Any:
        return None

    def get_table_options(self, connection: Any, table_name: str, *args: Any, **kw: Any) -> Any:
        options: dict[str, Any] = {}
        if "get_table_options" in vars(SQLiteDialect):  # SQLAlchemy 2.0.30 lacks it
            options = super().get_table_options(connection, table_name, *args, **kw)
        if has_autoincrement(_definition(connection, table_name)):
            return {**options, "sqlite_autoincrement": True}
        return options

    def get_columns(self, connection: Any, table_name: str, *args: Any, **kw: Any) -> Any:
        columns = super().get_columns(connection, table_name, *args, **kw)
        body, count = without_texts(_definition(connection, table_name)).partition("(")[2], 1
        while count:
            body, count = re.subn(r"\([^()]*\)", " ", body)
        found = filter(None, map(_COLLATED.match, body.split(",")))
        collations = {each[1] or each[2]: each[3] for each in found}
        for column in columns:
            if column["name"] in collations and isinstance(column["type"], String):
                column["type"].collation = collations[column["name"]]
        return columns

    def get_check_constraints(self, *args: Any, **kw: Any) -> Any:
        """Name each by its condition, as SQLite's errors do. Alembic omits those without a name."""
        return [
            {**each, "name": each["name"] or " ".join(each["sqltext"].replace('"', "").split())}
            for each in super().get_check_constraints(*args, **kw)
        ]

    def get_foreign_keys(self, connection: Any, table_name: str, *args: Any, **kw: Any) -> Any:
        keys = super().get_foreign_keys(connection, table_name, *args, **kw)
        sql = 'SELECT "table", "from", on_update, on_delete FROM pragma_foreign_key_list(?)'
        for parent, column, *actions in connection.exec_driver_sql(sql, (table_name,)).all():
            options = zip(("onupdate", "ondelete"), actions, strict=True)
            for key in keys:
                if (key["referred_table"], key["constrained_columns"]) == (parent, [column]):
                    key["options"].update(each for each in options if each[1] != "NO ACTION")
        return keys

    def get_unique_constraints(
        self, connection: Any, table_name: str, *args: Any, **kw: Any
    ) -> Any:
        known = list(super().get_unique_constraints(connection, table_name, *args, **kw))
        sql = "SELECT name FROM pragma_index_list(?) WHERE origin = 'u'"
        for index in connection.exec_driver_sql(sql, (table_name,)).all():
            rows = connection.exec_driver_sql("SELECT name FROM pragma_index_info(?)", (*index,))
            if (names := rows.scalars().all()) not in [each["column_names"] for each in known]:
                known.append({"name": None, "column_names": names})
        return known


def _definition(connection: Connection, name: str) -> str:
    sql = "SELECT sql FROM sqlite_schema WHERE type != 'trigger' AND name = ? COLLATE NOCASE"
    return connection.exec_driver_sql(sql, (name,)).scalar() or ""


@event.listens_for(Table, "before_create")
def _check_rebuild(new: Table, connection: Connection, **_kw: object) -> None:
    """Refuse a rebuild by Alembic that would lose what the reflection still lacks."""
    if not (isinstance(connection.dialect, _Dialect) and new.name.startswith(_REBUILT)):
        return
    sql = "SELECT name FROM sqlite_schema WHERE substr(? || name, 1, 50) = ? COLLATE NOCASE"
    names = connection.exec_driver_sql(f"{sql} AND type = 'table'", (_REBUILT, new.name))
    for name in names.scalars().all():
        old = Table(name, MetaData(), autoload_with=connection)
        for column in old.columns:
            if isinstance(column.type, NullType):
                column.type = BLOB()  # or it could not be compiled
        if lost := _lost(connection, name, CreateTable(old), CreateTable(new)):
            raise sqlite3.NotSupportedError(
                f"Alembic would rebuild the table {name} without {lost}: rebuild it with SQL"
            )
        for index in old.indexes:
            if lost := _lost(connection, str(index.name), CreateIndex(index)):
                raise sqlite3.NotSupportedError(
                    f"Alembic would rebuild the index {index.name} without {lost}: drop it before "
                    f"`batch_alter_table`, and create it again afterwards"
                )
        _check_conditions(old, new)


def _check_conditions(old: Table, new: Table) -> None:
    """Refuse a condition that quotes a column which is gone. SQLite would take it for a string."""
    gone = {it.name.lower() for it in old.columns} - {it.name.lower() for it in new.columns}
    checks = [it for it in new.constraints if isinstance(it, CheckConstraint)]
    conditions: list[tuple[object, object]] = [(it.name, it.sqltext) for it in checks]
    conditions += [(it.name, it.dialect_options["sqlite"]["where"]) for it in old.indexes]
    for name, condition in conditions:
        for column in sorted(gone):
            if f'"{column}"' in without_texts(str(condition)).lower():
                raise sqlite3.NotSupportedError(
                    f"the condition of {name!r} uses the column {column}, which {old.name} would "
                    f"no longer have: drop that constraint or index first"
                )


def _lost(connection: Connection, name: str, *copies: CreateTable | CreateIndex) -> str:
    """List the clauses of a table's or an index's definition that all these copies lack."""
    kept: Counter[str] = Counter()
    for copy in copies:
        kept |= _clauses(str(copy.compile(connection)))
    return ", ".join(_clauses(_definition(connection, name)) - kept)


def _clauses(sql: str) -> Counter[str]:
    found = filter(any, _CLAUSES.findall(without_comments(sql)))
    return Counter(
        text or " ".join((quoted or bare).upper().split()) for text, quoted, bare in found
    )


class _OrderedSession(Session):
    """Refuses to insert objects in the order of a set, which differs by server.

    The ORM inserts objects in the order in which they have entered the session.
    """

    def __init__(self, *args: Any, **kw: Any) -> None:
        super().__init__(*args, **kw)
        self._entered_singly: WeakSet[Any] = WeakSet()
        event.listen(self, "before_flush", _OrderedSession._check_sets)
        event.listen(self, "before_flush", _OrderedSession._check_links)

    def add(self, instance: object, *args: Any, **kw: Any) -> None:
        if (state := inspect(instance, raiseerr=False)) and getattr(state, "transient", False):
            self._entered_singly.add(state)
        super().add(instance, *args, **kw)

    def add_all(self, instances: Iterable[object]) -> None:
        for instance in instances:
            self.add(instance)

    def merge(self, instance: Any, **kw: Any) -> Any:
        merged = super().merge(instance, **kw)
        if merged is not instance:
            self._entered_singly.add(inspect(merged))
        return merged

    def _check_sets(self, *_args: object) -> None:
        unordered = []
        for owner in map(inspect, (*self.new, *self.dirty)):
            for key, relationship in owner.mapper.relationships.items():
                if isinstance(members := owner.dict.get(key), set):
                    states = (it for it in map(inspect, members) if it and it.pending)
                    if sum(it not in self._entered_singly for it in states) > 1:
                        unordered.append(str(relationship))
        if unordered:
            raise sqlite3.NotSupportedError(
                f"the new objects in the set {min(unordered)} would be inserted in another order "
                f"on each server: make it a list, or pass each object to `session.add` before the "
                f"set or its owner brings it into the session"
            )

    def _check_links(self, *_args: object) -> None:
        """The ORM also keeps the owners of many-to-many links in a set."""
        unordered: Counter[str] = Counter()
        also_unloaded = PassiveFlag.PASSIVE_NO_INITIALIZE | PassiveFlag.INCLUDE_PENDING_MUTATIONS
        for owner in map(inspect, (*self.new, *self.dirty)):
            for key, relationship in owner.mapper.relationships.items():
                has_id = getattr(relationship.secondary, "autoincrement_column", None) is not None
                if has_id and not relationship.viewonly:
                    added = len(get_history(owner.object, key, also_unloaded).added or ())
                    is_list = isinstance(owner.dict.get(key), list)
                    unordered[str(relationship)] += min(added, 1) if is_list else added
        if names := [name for name, count in unordered.items() if count > 1]:
            raise sqlite3.NotSupportedError(
                f"the new links of {min(names)} would get other IDs on each server: make the two "
                f"foreign keys the primary key of their table, or flush after each link"
            )


@per_type
def _ordered(kind: type[Session]) -> type[Session]:
    """Return a class of sessions that also has the check of `_OrderedSession`."""
    return type(kind.__name__, (_OrderedSession, kind), {})


@cache
def _engine() -> Engine:
    """Return the one engine, which caches compiled statements for all connections."""
    registry.register("sqlite.quorum", __name__, _Dialect.__name__)
    engine = create_engine(
        "sqlite+quorum://", creator=lambda: _Borrowed(":memory:"), poolclass=NullPool
    )
    event.listen(engine, "checkout", lambda borrowed, *_: setattr(borrowed, "db", _db.get()))
    return engine


@contextmanager
def open_connection(db: sqlite3.Connection) -> Iterator[Connection]:
    """Yield a connection of SQLAlchemy for `self.db`. It commits, unless the block raises.

    For Alembic use `Operations(MigrationContext.configure(connection))` in a `@migration`.
    """
    _db.set(db)
    with _engine().connect() as connection:
        yield connection
        connection.commit()
        if not connection.closed:
            connection.connection.commit()  # SQLAlchemy has not seen the writes of a raw cursor


@overload
@contextmanager
def open_session(db: sqlite3.Connection) -> Iterator[Session]: ...
@overload
@contextmanager
def open_session(db: sqlite3.Connection, kind: type[S]) -> Iterator[S]: ...
@contextmanager
def open_session(db: sqlite3.Connection, kind: type[Session] = Session) -> Iterator[Session]:
    """Yield a session of the ORM for `self.db`. It commits, unless the block raises.

    Args:
        db: the connection of a command, a migration or a query.
        kind: the class of the session, such as `sqlmodel.Session`.

    """
    kind = _ordered(kind)
    with open_connection(db) as connection, kind(connection, expire_on_commit=False) as session:
        yield session
        session.commit()
