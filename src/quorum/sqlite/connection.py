"""The base class of our SQLite connections, and the read-only connection for queries.

A connection serves many calls, so nothing that one call opens or sets may outlive it. Cursors are
closed at its end. Its handle refuses settings; `quorum.sqlite.preparation` has the exceptions.
"""

from __future__ import annotations

import re
import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from quorum.sqlite.handle import ENDED, OUTLIVES, Handle
from quorum.sqlite.preparation import Prepare, call_prepare

STEPS_MAX: Final = 200_000_000
"""Steps of SQLite's virtual machine, some seconds, after which a command's statement fails."""

QUERY_STEPS_MAX: Final = 10 * STEPS_MAX
"""The same for all statements of a query, whose caller can also cancel it."""

PROGRESS_STEPS: Final = 100_000
"""Steps, some milliseconds, after which SQLite asks whether a statement may go on."""

DESCRIBING_PRAGMAS: Final = frozenset(
    {"table_info", "table_xinfo", "table_list", "index_list", "index_info", "index_xinfo"}
    | {"foreign_key_list", "foreign_key_check", "quick_check", "integrity_check"}
)
"""Pragmas whose argument names a table or an index. They set nothing."""

QUOTED: Final = r""""[^"]*"|'[^']*'|`[^`]*`|\[[^\]]*\]"""
COMMENT: Final = r"--[^\n]*|/\*(?s:.*?)\*/"
"""Patterns for a string or a quoted name, and for a comment. Neither has SQL in it."""


def watched(method: Callable[..., Any]) -> Any:
    """Wrap a method of a cursor, so that its connection sees each error before the caller does."""

    def call(cursor: Cursor, *args: Any, **kwargs: Any) -> Any:
        connection = cursor._owner  # noqa: SLF001 - this becomes its method
        connection.before_step()
        outer, connection.running = connection.running, cursor  # a function may run SQL, too
        try:
            return method(cursor, *args, **kwargs)
        except (sqlite3.Error, MemoryError, SystemError, UnicodeDecodeError) as error:
            problem = connection.judge(error)
        finally:
            connection.running = outer
        raise problem

    return call


class Cursor(sqlite3.Cursor):
    """A cursor of a `Connection`."""

    _owner: Any
    connection: Any = property(lambda self: self._owner.handle)
    execute = watched(sqlite3.Cursor.execute)
    executemany = watched(sqlite3.Cursor.executemany)

    def executescript(self, script: str, /) -> Cursor:
        """Run several statements. Unlike in `sqlite3`, this does not commit."""
        for statement in _statements(script):
            self.execute(statement)
        return self


class Connection(sqlite3.Connection, ABC):
    """The common part of `Reader` and `quorum.sqlite.writer.Writer`."""

    _cursor_class: type[Cursor] = Cursor

    def __init__(self, path: Path, prepare: Prepare, *, mode: str) -> None:
        # Tracers replace `sqlite3.connect` by a function that returns a proxy, so it is never used.
        uri = f"{path.absolute().as_uri()}?mode={mode}"
        super().__init__(uri, uri=True, isolation_level=None, check_same_thread=False)
        self.handle: Any = self
        """What the application sees. Only `prepare_connection` can reach the connection itself."""
        self._own = sqlite3.Cursor(self)
        self._is_trusted, self._in_call = True, False
        self.is_guarded = True
        """False lets a test's invariants use the connection between two calls."""
        self._refusal = ""
        """The reason why a callback has made the statement under way fail."""
        self.running: Any = None
        """The cursor whose statement is under way."""
        self._opened: WeakSet[Any] = WeakSet()
        with ExitStack() as on_error:
            on_error.callback(self.dispose)
            self._set_up(prepare)
            on_error.pop_all()
        self.set_progress_handler(self._must_stop, PROGRESS_STEPS)
        self.set_authorizer(self._authorize)
        self.handle, self._is_trusted = Handle(self), False

    def _set_up(self, prepare: Prepare) -> None:
        self._own.execute("PRAGMA temp_store = MEMORY")  # only the data directory may be writable
        self._row_factory = call_prepare(prepare, self)

    # For the application.

    def cursor(self, factory: object = sqlite3.Cursor) -> Cursor:  # type: ignore[override]
        """Return a cursor, which is closed at the end of the call."""
        if factory is not sqlite3.Cursor:
            raise sqlite3.NotSupportedError("a cursor cannot have its own class: set `row_factory`")
        cursor = self._cursor_class(self)
        cursor._owner, cursor.row_factory = self, self.row_factory  # noqa: SLF001 - our cursor
        self._opened.add(cursor)
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        """See `sqlite3.Connection.execute`."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        """See `sqlite3.Connection.executemany`."""
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """See `Cursor.executescript`."""
        return self.cursor().executescript(script)

    def _refuse_mode(self, _: object) -> None:
        raise sqlite3.NotSupportedError("the mode cannot be set: each call is one transaction")

    isolation_level: Any = property(lambda _: None, _refuse_mode)
    autocommit: Any = property(lambda _: -1, _refuse_mode)  # the default of `sqlite3`

    # For the state machine.

    def run(self, sql: str, *parameters: Any) -> list[Any]:
        """Run a statement of our own, and return its rows."""
        was_trusted, self._is_trusted = self._is_trusted, True
        text_factory, self.text_factory = self.text_factory, str
        try:  # the comment keeps a command from finding this statement in the cache, authorized
            return self._own.execute(f"{sql} -- trusted", parameters).fetchall()
        finally:
            self._is_trusted, self.text_factory = was_trusted, text_factory

    def dispose(self) -> None:
        """Close the connection, and roll back what is not committed."""
        self._end_call()  # while a cursor has a statement, SQLite would keep the transaction
        self.close()

    def _begin_call(self) -> None:
        self.handle._revoke()  # noqa: SLF001 - hidden only from the application
        self.handle, self._in_call = Handle(self), True
        self.row_factory, self.text_factory = self._row_factory, str

    def _end_call(self) -> None:
        self._in_call, self.row_factory, self.text_factory = False, None, str
        for opened in tuple(self._opened) if self._opened else ():
            opened.close()
            self._opened.discard(opened)

    # For cursors, and callbacks of SQLite.

    def before_step(self) -> None:
        """Raise if a cursor must not run."""
        if self.is_guarded and not (self._in_call or self._is_trusted):
            raise sqlite3.ProgrammingError(ENDED)
        self._refusal = ""

    def judge(self, error: Exception) -> Exception:
        """Return the exception that the application gets for this error of SQLite."""
        return sqlite3.NotSupportedError(self._refusal) if self._refusal else error

    def _authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None, _: object
    ) -> int:
        if self._is_trusted:
            return sqlite3.SQLITE_OK
        if self._is_ignored(action, first):
            return sqlite3.SQLITE_IGNORE
        if refusal := self._refusal_of(action, first, second, schema):
            self._refusal = refusal
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    def _is_ignored(self, _action: int, _first: str | None, /) -> bool:
        """Return whether a statement is to do nothing."""
        return False

    @abstractmethod
    def _refusal_of(
        self, action: int, first: str | None, second: str | None, schema: str | None
    ) -> str:
        """Return the reason why a statement must not do this, if there is one."""

    @abstractmethod
    def _must_stop(self) -> bool:
        """Count `PROGRESS_STEPS` steps, and return whether the statement is to be interrupted."""


class Reader(Connection):
    """A read-only connection. Each query sees one state, and has SQLite's own functions."""

    def __init__(self, path: Path, prepare: Prepare, is_abandoned: Callable[[], bool]) -> None:
        self._is_abandoned = is_abandoned
        self._steps_left = 0.0
        super().__init__(path, prepare, mode="ro")

    def commit(self) -> None:
        """Do nothing: the transaction ends with the query."""

    rollback = commit

    def blobopen(self, *args: Any, **kwargs: Any) -> sqlite3.Blob:
        """Return a blob, which is closed at the end of the query."""
        blob = super().blobopen(*args, **kwargs)
        self._opened.add(blob)
        return blob

    def begin_query(self, steps_max: float) -> None:
        """Fix the state that the next statements see."""
        self._steps_left = steps_max
        self.run("BEGIN")
        self.run("SELECT 1 FROM sqlite_schema LIMIT 1")
        self._begin_call()

    def end_query(self) -> bool:
        """Release that state. Return False if a statement still has it."""
        self._end_call()
        # An interrupt has no effect unless a statement is open. That of a cursor can be, if the
        # garbage collector has cleared our weak reference, and has not freed the cursor yet.
        self.interrupt()
        try:
            self.run("ROLLBACK")
        except sqlite3.Error:
            return False
        return True

    def _refusal_of(
        self, action: int, first: str | None, second: str | None, _schema: str | None
    ) -> str:
        if action == sqlite3.SQLITE_TRANSACTION:
            return "a query is one transaction, which ends when it returns"
        if action == sqlite3.SQLITE_ATTACH:
            return f"ATTACH {OUTLIVES}"
        is_setting = action == sqlite3.SQLITE_PRAGMA and second is not None
        if is_setting and (first or "").lower() not in DESCRIBING_PRAGMAS:
            return f"PRAGMA {first} {OUTLIVES}"
        return ""

    def _must_stop(self) -> bool:
        if not self._in_call:
            return False
        self._steps_left -= PROGRESS_STEPS
        if self._steps_left < 0:
            self._refusal = too_many_steps(QUERY_STEPS_MAX)
        return self._steps_left < 0 or self._is_abandoned()


def too_many_steps(limit: int) -> str:
    """Return the reason for stopping a statement."""
    return (
        f"a statement was stopped after {limit:,} steps: look for a recursion that meets a cycle, "
        f"add an index, or split the work"
    )


def quoted(name: str) -> str:
    """Return the name of a table as it is written in SQL."""
    return '"' + name.replace('"', '""') + '"'


def _statements(script: str) -> Iterator[str]:
    """Split a script at the semicolons that end a statement."""
    script, start = f"{script};", 0
    for found in re.finditer(f";|{QUOTED}|{COMMENT}", script):
        if found[0] == ";" and sqlite3.complete_statement(script[start : found.end()]):
            yield script[start : found.end()]
            start = found.end()
    yield script[start:]
