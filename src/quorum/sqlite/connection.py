"""The connection on which commands run. It makes them atomic and deterministic.

Several commands share one transaction, and each has a savepoint. Servers group the commands
differently, and restart at different times, so nothing that a command sees may depend on the
transaction or on the connection's history. What cannot be made equal is refused.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import shake_128
from pathlib import Path
from typing import Any, Final, NoReturn
from weakref import WeakSet

from quorum.errors import MachineFailed
from quorum.machine.local_errors import is_local

PREFIX: Final = "quorum_"
"""The beginning of the names of our own table and savepoint."""

_DATE_FUNCTIONS: Final = {"date": 1, "time": 1, "datetime": 1, "julianday": 1, "unixepoch": 1}
_DATE_FUNCTIONS.update(strftime=2, timediff=2)
"""SQLite's date functions, and the number of arguments below which they use the current time."""

_LOCAL_TIMES: Final = frozenset({"now", "localtime", "utc"})
_CLOCKS: Final = ("current_date", "current_time", "current_timestamp")
_NO_CLOCK: Final = "depends on the clock or the time zone: pass the time as an argument"
_LOCAL_FUNCTIONS: Final = {
    "total_changes": 0,
    "sqlite_version": 0,
    "sqlite_source_id": 0,
    "sqlite_compileoption_get": 1,
    "sqlite_compileoption_used": 1,
    "sqlite_offset": 1,
    "fts3_tokenizer": 1,
    "fts5_source_id": 0,
}
"""Functions that describe one server, and their numbers of arguments."""

_ONE_TRANSACTION: Final = "a command is one transaction: return to commit, or raise to roll back"
_ROWID_MAX: Final = 2**63 - 1
"""After this row ID SQLite chooses random ones, or reports a full disk."""

_LOCAL_TABLES: Final = (PREFIX, "dbstat", "sqlite_dbpage", "sqlite_stmt")
_SCHEMA_PRAGMAS: Final = frozenset(
    {"table_info", "table_xinfo", "index_list", "index_info", "index_xinfo", "foreign_key_list"}
    | {"foreign_key_check"}
)
_EXTENSION_PRAGMAS: Final = frozenset({"data_version", "page_size"})
"""Pragmas that SQLite's own extensions read, such as the full-text search."""

_TABLE_IS_SECOND: Final = frozenset(
    {sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_CREATE_TRIGGER}
    | {sqlite3.SQLITE_SAVEPOINT}
)
_USES_ROWS: Final = frozenset({sqlite3.SQLITE_READ, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
_DEFERRED: Final = re.compile(r"(?is)\b(create|alter)\b.*\binitially\s+deferred\b")


def _watched(method: Callable[..., Any]) -> Any:
    """Wrap a method of a cursor, so that its connection sees each error before the command does."""

    def call(cursor: Cursor, *args: Any, **kwargs: Any) -> Any:
        connection: Any = cursor.connection
        connection.check_usable()
        try:
            result = method(cursor, *args, **kwargs)
        except (sqlite3.Error, MemoryError) as error:
            problem = connection.judge(error)
        else:
            if cursor.lastrowid == _ROWID_MAX:
                connection.problem = f"the row ID {_ROWID_MAX} is reserved"
            return result
        raise problem

    return call


class Cursor(sqlite3.Cursor):
    """A cursor of a `Connection`."""

    execute = _watched(sqlite3.Cursor.execute)
    executemany = _watched(sqlite3.Cursor.executemany)
    fetchone = _watched(sqlite3.Cursor.fetchone)
    fetchmany = _watched(sqlite3.Cursor.fetchmany)
    fetchall = _watched(sqlite3.Cursor.fetchall)
    __next__ = _watched(sqlite3.Cursor.__next__)

    def executescript(self, script: str, /) -> Cursor:
        """Run several statements. Unlike in `sqlite3`, this does not commit."""
        for statement in _statements(script):
            self.execute(statement)
        return self


class Connection(sqlite3.Connection):
    """The one connection that writes a server's database."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, isolation_level=None, check_same_thread=False)
        self.fault: BaseException | None = None
        """The error of this computer, after which nothing is committed any more."""
        self.problem = ""
        """The reason why the command under way must be undone, even if it succeeds."""
        self._own = sqlite3.Cursor(self)
        self._is_trusted = self._in_command = self._changes_tables = False
        self._refusal = ""
        self._cursors: WeakSet[Cursor] = WeakSet()
        self._seed, self._draws = "", 0
        self._dates = sqlite3.connect(":memory:", check_same_thread=False)
        self.set_authorizer(self._authorize)
        self.create_function("random", 0, self._random)
        self.create_function("randomblob", 1, self._random_bytes)
        for name in _DATE_FUNCTIONS:
            self.create_function(name, -1, partial(self._date, name), deterministic=True)
        for name in _CLOCKS:
            self.create_function(name, 0, partial(self._refuse, f"{name} {_NO_CLOCK}"))
        for name, arity in _LOCAL_FUNCTIONS.items():
            self.create_function(name, arity, partial(self._refuse, f"{name}() differs by server"))

    # For commands.

    def cursor(self) -> Cursor:  # type: ignore[override]
        """Return a cursor, which is closed at the end of the command."""
        cursor = Cursor(self)
        cursor.row_factory = self.row_factory
        self._cursors.add(cursor)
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

    def commit(self) -> NoReturn:
        """Refuse to end the transaction, which is the state machine's."""
        raise sqlite3.NotSupportedError(_ONE_TRANSACTION)

    rollback = __enter__ = commit

    # For the state machine.

    def run(self, sql: str, *parameters: Any) -> list[Any]:
        """Run a statement of our own, and return its rows."""
        if self.fault is not None:
            raise self.fault
        self._is_trusted = True
        try:  # the comment keeps a command from finding this statement in the cache, authorized
            return self._own.execute(f"{sql} -- trusted", parameters).fetchall()
        finally:
            self._is_trusted = False

    def begin_command(self, seed: str) -> None:
        """Begin a command or a migration, whose random numbers depend only on the seed."""
        if not self.in_transaction:
            self.run("BEGIN IMMEDIATE")
        self.run("REPLACE INTO quorum_state (key) VALUES (0)")  # resets `last_insert_rowid()`
        self.run("SAVEPOINT quorum_command")
        self._seed, self._draws, self._in_command, self.problem = seed, 0, True, ""

    def end_command(self, *, keep: bool) -> str:
        """Keep or undo the changes of a command. Return a reason if they cannot be kept."""
        self._in_command, self.row_factory, self.text_factory = False, None, str
        for cursor in tuple(self._cursors) if self._cursors else ():
            cursor.close()
        if self.fault is not None:
            raise self.fault
        if not self.in_transaction:
            return "a ROLLBACK conflict clause or trigger has undone the command"
        problem = self.problem
        if self._changes_tables:
            self._changes_tables = False
            tables = self.run("SELECT sql FROM sqlite_schema WHERE type = 'table'")
            if any(_DEFERRED.search(sql) for (sql,) in tables):
                problem = "foreign keys cannot be INITIALLY DEFERRED: commands share a transaction"
        if problem or not keep:
            self.run("ROLLBACK TO quorum_command")
        self.run("RELEASE quorum_command")
        return problem

    def abort(self) -> None:
        """End the statement under way, and refuse all others. Any thread may call this."""
        self.fault = MachineFailed("the server has stopped")
        with suppress(sqlite3.ProgrammingError):  # it is closed already
            self.interrupt()

    def close(self) -> None:
        """Close the connection, and roll back what is not committed."""
        self._dates.close()
        super().close()

    # For cursors.

    def check_usable(self) -> None:
        """Raise if the command has caught an error after which it must not go on."""
        if self.fault is not None:
            raise self.fault
        if self._in_command and not self.in_transaction:
            raise sqlite3.OperationalError("this command was rolled back, and cannot go on")
        self._refusal = ""

    def judge(self, error: Exception) -> Exception:
        """Return the exception for the command, and remember an error of this computer."""
        if getattr(error, "sqlite_errorcode", None) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            # We hold the write lock, so the command is in its own way, as on all other servers.
            return sqlite3.OperationalError(
                f"{error}: fetch all rows of its other statements first"
            )
        if is_local(error):
            self.fault = error
        elif self._refusal:
            return sqlite3.NotSupportedError(self._refusal)
        return error

    # Callbacks of SQLite.

    def _authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None, _: object
    ) -> int:
        if self._is_trusted:
            return sqlite3.SQLITE_OK
        name = ((second if action in _TABLE_IS_SECOND else first) or "").lower()
        if action == sqlite3.SQLITE_TRANSACTION:
            self._refusal = _ONE_TRANSACTION
        elif action == sqlite3.SQLITE_PRAGMA:
            if name in _SCHEMA_PRAGMAS or (name in _EXTENSION_PRAGMAS and second is None):
                return sqlite3.SQLITE_OK
            self._refusal = f"PRAGMA {name} is not replicated"
        elif action == sqlite3.SQLITE_ATTACH or (schema == "temp" and action not in _USES_ROWS):
            self._refusal = "attached and temporary tables are not replicated: use ordinary ones"
        elif name.startswith(_LOCAL_TABLES) and action != sqlite3.SQLITE_ANALYZE:
            self._refusal = f"the name {name} is reserved"
        else:
            if action in (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_ALTER_TABLE):
                self._changes_tables = True
            return sqlite3.SQLITE_OK
        return sqlite3.SQLITE_DENY

    def _refuse(self, reason: str, *_: object) -> NoReturn:
        self._refusal = reason
        raise ValueError(reason)

    def _date(self, name: str, *arguments: Any) -> Any:
        """Call SQLite's own date function, unless it would read the clock or the time zone."""
        texts = (x.decode("latin-1") if isinstance(x, bytes) else str(x) for x in arguments)
        words = [text.partition("\0")[0].lower() for text in texts]
        times = words[_DATE_FUNCTIONS[name] - 1 :]
        if not times or times[0].startswith("subsec") or not _LOCAL_TIMES.isdisjoint(words):
            self._refuse(f"this call of {name}() {_NO_CLOCK}")
        places = ", ".join("?" * len(arguments))
        return self._dates.execute(f"SELECT {name}({places})", arguments).fetchone()[0]

    def _random(self) -> int:
        return int.from_bytes(self._random_bytes(8), signed=True)

    def _random_bytes(self, size: Any) -> bytes:
        size = max(1, int(size or 0))
        if size > self.getlimit(sqlite3.SQLITE_LIMIT_LENGTH):
            raise OverflowError
        self._draws += 1
        return shake_128(f"{self._seed} {self._draws}".encode()).digest(size)


def _statements(script: str) -> Iterator[str]:
    """Split a script at the semicolons that end a statement."""
    statement = ""
    for part in script.split(";"):
        statement += f"{part};"
        if sqlite3.complete_statement(statement):
            yield statement
            statement = ""
    yield statement
