"""SQLAlchemy, SQLModel and Alembic's operations in the methods of a `Database`.

    @command
    def add(self, name: str) -> None:
        with open_session(self.db) as session:
            session.add(User(name=name))

This needs `pip install quorumkit[sqlalchemy]`. A transaction of SQLAlchemy is a savepoint, so its
`commit` and `rollback` work, and an exception from the command still undoes everything.
"""

from __future__ import annotations

import itertools
import re
import sqlite3
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, TypeVar, overload

from quorum.sqlite.connection import COMMENT, QUOTED
from quorum.sqlite.handle import connection_of
from quorum.sqlite.sqlalchemy_dialect import Dialect
from quorum.sqlite.sqlalchemy_order import ordered
from quorum.sqlite.writer import Writer
from quorumkit.extras import from_extra

with from_extra("sqlalchemy"):
    from sqlalchemy import Connection, Engine, NullPool, create_engine, event, inspect
    from sqlalchemy.dialects import registry
    from sqlalchemy.orm import Session

__all__ = ["open_connection", "open_session"]

S = TypeVar("S", bound=Session)


_ONLY_READS: Final = re.compile(
    r"(?is)\s*(select|values|explain|pragma|with(?!.*\b(insert|update|delete|into)\b))\b"
)
_NO_KEYWORDS: Final = re.compile(f"{QUOTED}|{COMMENT}")
_BEGINS: Final = re.compile(r"(?i)\s*begin\b")
_LOCKED: Final = (
    "database is locked: another session of this command has uncommitted writes. Commit that one "
    "before this one writes, or use only one"
)
_numbers: Final = itertools.count()
_db: Final[ContextVar[sqlite3.Connection]] = ContextVar("db")
"""The database of the call under way, also for code that connects through `connection.engine`."""


class _Borrowed:
    """A DB-API connection whose transactions are savepoints of `db`, which it never closes.

    Applications register listeners that prepare the connections of all engines. They run before
    `db` is set, and so they only change an empty database in memory.

    As with a file, a transaction begins with its first write, and only one can be open. Else the
    rollback of one session would undo what another has committed since.
    """

    def __init__(self) -> None:
        self.db: Any = None
        self._empty = sqlite3.Connection(":memory:", check_same_thread=False)
        self._uncommitted: dict[_Borrowed, Any] = {}
        """The connection of this command that has written, if any, with its savepoint."""
        self._is_abandoned = False

    def borrow(self, _record: object, proxy: object) -> None:
        """Begin to use the database of the call under way."""
        self.db, self._proxy = _db.get(), weakref.ref(proxy)
        self._uncommitted = getattr(connection_of(self.db), "uncommitted", {})

    def __getattr__(self, name: str) -> Any:
        """Leave all else to `db`, which refuses what would outlive the call."""
        return getattr(self.db or self._empty, name)

    def cursor(self) -> Any:
        return _Cursor(self.db.cursor(), self._prepare) if self.db else self._empty.cursor()

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Any:
        return self.cursor().executescript(script)

    def _prepare(self, sql: str) -> str:
        words = _NO_KEYWORDS.sub(" ", sql)
        if _BEGINS.match(words) or (words.startswith("ROLLBACK") and self._abandon()):
            return ""
        current = getattr(connection_of(self.db), "uncommitted", self._uncommitted)
        if current is not self._uncommitted:
            raise sqlite3.ProgrammingError("the command that opened this connection has ended")
        if self.db and self not in self._uncommitted and not _ONLY_READS.match(words):
            if self._uncommitted:
                raise sqlite3.OperationalError(_LOCKED)
            name = f"sqlalchemy_{next(_numbers)}"
            self.db.execute(f"SAVEPOINT {name}")
            self._uncommitted[self] = name, self._proxy()  # whose collection would roll back
        return sql

    def commit(self) -> None:
        try:
            self._end("RELEASE {0}")
        except sqlite3.Error as error:  # SQLAlchemy takes the writes for undone, and they are not
            writer = connection_of(self.db)
            if isinstance(writer, Writer) and not writer.problem:
                writer.problem = f"a commit has failed, which undoes all: {error}"
            raise

    def _abandon(self) -> bool:
        """Return whether a generator is being closed, which the collector may do at any time.

        Its rollback would differ by server. So the writes stay uncommitted, and are refused.
        """
        is_closing = isinstance(sys.exc_info()[1], GeneratorExit)
        self._is_abandoned |= is_closing and self in self._uncommitted
        return is_closing

    def rollback(self) -> None:
        if self._abandon():
            return
        # These mean that the whole command is undone, and must not hide the reason for that.
        with suppress(sqlite3.OperationalError, sqlite3.NotSupportedError):
            self._end("ROLLBACK TO {0}; RELEASE {0}")

    def close(self) -> None:
        self.rollback()  # `Session.invalidate` closes without that
        self._empty.close()

    def _end(self, script: str) -> None:
        if not self.db or self._is_abandoned or self not in self._uncommitted:
            return
        name, _ = self._uncommitted.pop(self)
        self.db.executescript(script.format(name))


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


@cache
def _engine() -> Engine:
    """Return the one engine, which caches compiled statements for all connections."""
    registry.register("sqlite.quorum", Dialect.__module__, Dialect.__name__)
    engine = create_engine("sqlite+quorum://", creator=_Borrowed, poolclass=NullPool)
    event.listen(engine, "checkout", _Borrowed.borrow)
    return engine


@contextmanager
def open_connection(db: sqlite3.Connection) -> Iterator[Connection]:
    """Yield a connection of SQLAlchemy for `self.db`. It commits, unless the block raises.

    For Alembic use `Operations(MigrationContext.configure(connection))` in a `@migration`.
    """
    _db.set(db)
    with _engine().connect() as connection:
        yield connection
        _commit(connection)


@overload
@contextmanager
def open_session(db: sqlite3.Connection) -> Iterator[Session]: ...
@overload
@contextmanager
def open_session(db: sqlite3.Connection, kind: type[S]) -> Iterator[S]: ...
@contextmanager
def open_session(db: sqlite3.Connection, kind: type[Session] = Session) -> Iterator[Session]:
    """Yield a session of the ORM for `self.db`. It commits, unless the block raises.

    A commit within the block expires the objects, as with an engine. After the block their columns
    can be read.

    Args:
        db: the connection of a command, a migration or a query.
        kind: the class of the session, such as `sqlmodel.Session`.

    """
    kind = ordered(kind)
    with open_connection(db) as connection, kind(connection) as session:
        yield session
        session.expire_on_commit = False
        session.commit()
        _commit(connection)
        _reload_expired(session)


def _commit(connection: Connection) -> None:
    connection.commit()
    if not connection.closed:
        connection.connection.commit()  # SQLAlchemy has not seen the writes of a raw cursor


def _reload_expired(session: Session) -> None:
    """Load the columns that have expired, so that a method can return their objects.

    The garbage collector decides which objects are left, so this must neither write nor fail.
    """
    session.autoflush = False
    for each in list(session):
        state = inspect(each)
        expired = state.expired_attributes & state.unloaded
        if columns := expired.intersection(state.mapper.column_attrs.keys()):
            with suppress(Exception):
                session.refresh(each, columns)
