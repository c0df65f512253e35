"""SQLAlchemy, SQLModel and Alembic's operations in the methods of a `Database`.

    @command
    def add(self, name: str) -> None:
        with open_session(self.db) as session:
            session.add(User(name=name))

This needs `pip install quorumkit[sqlalchemy]`. A transaction of SQLAlchemy is a savepoint, so its
`commit` and `rollback` work, and an exception from the command still undoes everything.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, TypeVar, overload

from quorumkit.extras import from_extra

with from_extra("sqlalchemy"):
    from sqlalchemy import Connection, Engine, NullPool, create_engine
    from sqlalchemy.dialects import registry
    from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
    from sqlalchemy.orm import Session

__all__ = ["open_connection", "open_session"]

S = TypeVar("S", bound=Session)


class _Borrowed:
    """A DB-API connection whose transactions are savepoints of another, which it never closes."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._has_begun = False

    def cursor(self) -> sqlite3.Cursor:
        cursor = self._db.cursor()
        cursor.row_factory = None
        return cursor

    def begin(self) -> None:
        self._db.execute("SAVEPOINT sqlalchemy")
        self._has_begun = True

    def commit(self) -> None:
        if self._has_begun:
            self._has_begun = False
            self._db.execute("RELEASE sqlalchemy")

    def rollback(self) -> None:
        if self._has_begun:
            self._db.execute("ROLLBACK TO sqlalchemy")
            self.commit()

    close = rollback


class _Dialect(SQLiteDialect_pysqlite):
    """The dialect for `_Borrowed`. It sets nothing on the connection."""

    supports_statement_cache = True

    def on_connect(self) -> Any:
        return None

    def get_isolation_level(self, dbapi_connection: Any) -> Any:  # noqa: ARG002 - an override
        return "SERIALIZABLE"

    def do_begin(self, dbapi_connection: Any) -> None:
        dbapi_connection.begin()


_lent: ContextVar[sqlite3.Connection] = ContextVar("lent")


@cache
def _engine() -> Engine:
    """Return the one engine, which caches compiled statements for all connections."""
    registry.register("sqlite.quorum", __name__, _Dialect.__name__)
    return create_engine(
        "sqlite+quorum://", creator=lambda: _Borrowed(_lent.get()), poolclass=NullPool
    )


@contextmanager
def open_connection(db: sqlite3.Connection) -> Iterator[Connection]:
    """Yield a connection of SQLAlchemy for `self.db`. It commits, unless the block raises.

    For Alembic use `Operations(MigrationContext.configure(connection))` in a `@migration`.
    """
    token = _lent.set(db)
    try:
        with _engine().connect() as connection:
            yield connection
            connection.commit()
    finally:
        _lent.reset(token)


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
    with open_connection(db) as connection, kind(connection, expire_on_commit=False) as session:
        yield session
        session.commit()
