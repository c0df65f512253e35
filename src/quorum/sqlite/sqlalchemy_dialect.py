"""A dialect of SQLAlchemy with which Alembic's rebuilding of a table loses nothing.

It completes the reflection, writes the same definitions on all servers, and refuses a rebuild that
would still lose a clause or change a value.
"""

# mypy: disable-error-code="no-untyped-call"
from __future__ import annotations

import re
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from quorum.sqlite.connection import quoted
from quorum.sqlite.rules import has_autoincrement, without_comments, without_texts
from quorumkit.extras import from_extra

with from_extra("sqlalchemy"):
    from sqlalchemy import (
        CheckConstraint,
        Column,
        Connection,
        Insert,
        MetaData,
        String,
        Table,
        event,
    )
    from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDDLCompiler, SQLiteDialect
    from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
    from sqlalchemy.schema import CreateIndex, CreateTable
    from sqlalchemy.sql import visitors
    from sqlalchemy.types import BLOB, NullType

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

_TEXT_TYPES: Final = frozenset({"DATE", "TIME", "DATETIME", "TIMESTAMP", "JSON", "UUID"})
"""The types whose values are texts, but which SQLite takes for numbers."""


class _CopyingCompiler(SQLiteCompiler):
    """Keeps the values of a column whose type Alembic changes. A cast cuts a date to its year."""

    def visit_cast(self, cast: Any, **kw: Any) -> Any:
        """In the statement that fills a rebuilt table, make no cast to a type of texts."""
        if _fills_rebuilt_table(self.statement) and cast.type.compile(self.dialect) in _TEXT_TYPES:
            return self.process(cast.clause, **kw)
        return super().visit_cast(cast, **kw)


def _fills_rebuilt_table(statement: Any) -> bool:
    is_copy = isinstance(statement, Insert) and statement.select is not None
    return is_copy and statement.table.name.startswith(_REBUILT)


def _check_copy(cursor: Any, insert: Any) -> None:
    """Refuse a rebuild in which a column with a new type has lost a value."""
    types = "SELECT name, upper(type) FROM pragma_table_info(?)"
    (source,), target = insert.select.get_final_froms(), insert.table
    old_types, new_types = (dict(cursor.execute(types, (it.name,))) for it in (source, target))
    for old in (it for it in visitors.iterate(insert.select) if isinstance(it, Column)):
        new = target.columns[old.key]
        if old_types[old.name] == (kind := new_types[new.name]):
            continue
        meaning = _as_text if kind in _TEXT_TYPES else _as_number
        kept = set(map(meaning, _values(cursor, new)))
        for value in _values(cursor, old):
            if meaning(value) not in kept:
                raise sqlite3.NotSupportedError(
                    f"the type {kind} would change the value {value!r:.80} of {old}: convert "
                    f"such values with UPDATE first, or choose another type"
                )


def _values(cursor: Any, column: Any) -> Iterator[object]:
    name, table = quoted(column.name), quoted(column.table.name)
    return (row[0] for row in cursor.execute(f"SELECT {name} FROM {table} WHERE {name} NOTNULL"))  # noqa: S608


def _as_text(value: object) -> str:
    return value.decode(errors="surrogateescape") if isinstance(value, bytes) else str(value)


def _as_number(value: object) -> Decimal | str:
    """Return the exact number that a value shows, or else its text."""
    with suppress(ArithmeticError):
        if (number := Decimal(_as_text(value))).is_finite():
            return number
    return _as_text(value)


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


class Dialect(SQLiteDialect_pysqlite):
    """Also reflects what SQLAlchemy does not find in a definition that was written by hand."""

    supports_statement_cache = True
    statement_compiler = _CopyingCompiler
    ddl_compiler = _SortingCompiler

    def on_connect(self) -> Any:
        """Create no functions, which only `prepare_connection` may do."""

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Check the values with which Alembic fills a rebuilt table."""
        cursor.execute(statement, parameters)
        if context and context.compiled and _fills_rebuilt_table(context.compiled.statement):
            _check_copy(cursor, context.compiled.statement)

    def get_table_options(self, connection: Any, table_name: str, *args: Any, **kw: Any) -> Any:
        """Add `AUTOINCREMENT`."""
        options: dict[str, Any] = {}
        if "get_table_options" in vars(SQLiteDialect):  # SQLAlchemy 2.0.30 lacks it
            options = super().get_table_options(connection, table_name, *args, **kw)
        if has_autoincrement(_definition(connection, table_name)):
            return {**options, "sqlite_autoincrement": True}
        return options

    def get_columns(self, connection: Any, table_name: str, *args: Any, **kw: Any) -> Any:
        """Add the collations."""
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
        """Add the actions that stand beside a column."""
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
        """Add those that only SQLite's list of indexes shows."""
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
    if not (isinstance(connection.dialect, Dialect) and new.name.startswith(_REBUILT)):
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
