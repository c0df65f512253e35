"""The connection on which commands and migrations run. It makes them atomic and deterministic.

Several commands share one transaction, and each has a savepoint. Servers group the commands
differently, and restart at different times, so nothing that a command sees may depend on the
transaction or on the connection's history. What cannot be made equal is refused.

A few failures depend on both, or undo the other commands. Such a failure is no result: the command
is repeated *alone*, in a transaction of its own on a new connection, as on every other server.

- SQLite counts the steps of a cached statement across its runs, also inside virtual tables. So a
  command that is not alone has a much lower limit.
- `ROLLBACK TO` ends open statements if any command of the transaction has changed the schema.
- An earlier command's cursor that the garbage collector is about to free can lock a table.
- A damaged full-text index fails in another way on a connection that has used it before.
- If a collation gets text that is not UTF-8, the error depends on when the steps are counted.
- SQLite reports the end of the row IDs as a full disk. Alone, each statement is checked for that.
  If a single one gets there and fails, it is repeated *in memory*, where no disk can be the cause.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, NoReturn, SupportsIndex

from quorum.errors import MachineFailed
from quorum.machine.local_errors import is_local, raise_if_local
from quorum.sqlite.connection import (
    DESCRIBING_PRAGMAS,
    PROGRESS_STEPS,
    STEPS_MAX,
    Connection,
    Cursor,
    too_many_steps,
    watched,
)
from quorum.sqlite.functions import Functions
from quorum.sqlite.preparation import Prepare
from quorum.sqlite.rules import (
    ROWID_MAX,
    ROWID_RESERVED,
    Dependents,
    added_functions,
    check_foreign_keys,
    index_problem,
    last_rowid_query,
    merge_problem,
    possible_shadow_targets,
    schema_problem,
    shadow_problem,
)

_ONE_TRANSACTION: Final = "a command is one transaction: return to commit, or raise to roll back"
_UNFINISHED: Final = (
    "a session or connection of SQLAlchemy has written, and was neither committed nor closed: "
    "use it in a `with` block"
)

_FINAL_ONLY_ALONE: Final = frozenset(
    {sqlite3.SQLITE_ABORT_ROLLBACK, sqlite3.SQLITE_CORRUPT_VTAB, sqlite3.SQLITE_FULL}
    | {sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_LOCKED_VTAB}
)

_UNDECODABLE: Final = "a collation could not be called: look for text that is not UTF-8"
_AGGREGATE_METHODS: Final = ("step", "finalize", "value", "inverse")

_RESERVED: Final = frozenset(
    {"quorum_state", "quorum_command", "dbstat", "sqlite_dbpage", "sqlite_stmt"}
)
_REPLICATED_PRAGMAS: Final = DESCRIBING_PRAGMAS | {"user_version", "application_id"}
_READABLE_PRAGMAS: Final = frozenset({"data_version", "page_size", "foreign_keys"})
"""Pragmas that libraries read, and SQLite's own extensions, such as the full-text search."""

_MIGRATION_PRAGMAS: Final = frozenset({"foreign_keys", "defer_foreign_keys", "legacy_alter_table"})
"""Pragmas that scripts for changing a table set. Only the last has an effect in a migration."""

_TABLE_IS_SECOND: Final = frozenset(
    {sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_CREATE_TRIGGER}
    | {sqlite3.SQLITE_SAVEPOINT}
)
_REMOVES: Final = frozenset(
    {sqlite3.SQLITE_DROP_TABLE, sqlite3.SQLITE_DROP_INDEX, sqlite3.SQLITE_DROP_TRIGGER}
    | {sqlite3.SQLITE_ALTER_TABLE}
)
_CHANGES_ROWS: Final = frozenset({sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
_MAY_NAME_TEMP: Final = _CHANGES_ROWS | {sqlite3.SQLITE_READ, sqlite3.SQLITE_ALTER_TABLE}
"""`ALTER TABLE` reads and updates the temporary schema, and passes a column in its place."""


class _WriterCursor(Cursor):
    """A cursor whose steps are counted, and whose errors cannot be hidden from the connection."""

    steps = 0

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        """See `sqlite3.Cursor.execute`."""
        return self._start(Cursor.execute, sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        """See `sqlite3.Cursor.executemany`."""
        return self._start(Cursor.executemany, sql, parameters)

    def _start(self, method: Any, sql: str, parameters: Any) -> Any:
        writer = self._owner
        self.steps = 0
        writer.before_statement()
        if tables := possible_shadow_targets(sql):
            self._refuse_shadow_tables(tables)
        method(self, sql, parameters)
        writer.after_statement(self)
        return self

    @watched
    def _refuse_shadow_tables(self, tables: Iterable[str]) -> None:
        if problem := shadow_problem(self._owner.run, tables):
            raise sqlite3.NotSupportedError(problem)

    fetchone = watched(sqlite3.Cursor.fetchone)
    fetchmany = watched(sqlite3.Cursor.fetchmany)
    fetchall = watched(sqlite3.Cursor.fetchall)
    __next__ = watched(sqlite3.Cursor.__next__)


class Writer(Connection):
    """The one connection that writes a server's database."""

    _cursor_class = _WriterCursor

    def __init__(self, path: Path, prepare: Prepare) -> None:
        self.fault: BaseException | None = None
        """The error of this computer, after which nothing is committed any more."""
        self.problem = ""
        """The reason why the command under way must be undone, even if it succeeds."""
        self.must_be_alone = False
        """True if the outcome of the last command counts only if that was alone."""
        self.must_be_in_memory = False
        """True if the last command has met either a full disk or the end of the row IDs."""
        self.is_in_memory = False
        self.uncommitted: dict[object, Any] = {}
        """SQLAlchemy's transactions that have written, kept from the garbage collector."""
        self._functions = Functions(self._refuse)
        self._changes_tables = self._in_migration = self._is_alone = self._is_over_limit = False
        self._rowid_query = (-1, "")
        """The version of the schema, and its `last_rowid_query`."""
        self._dropped: set[str] = set()
        """The tables and views that the statement under way drops."""
        self._removed: set[str] = set()
        """The tables, indexes and triggers that a migration has dropped or altered by name."""
        self._dependents: Dependents | None = None
        """What the migration under way can lose."""
        self._alters = False
        """True if the statement under way is an `ALTER TABLE`."""
        self._may_rebuild = False
        """True if a migration has created or dropped a table."""
        self._has_analyzed = False
        self._configured: set[str] = set()
        """The tables that a command has written, and that may hold a full-text index's options."""
        self._steps_max: float = STEPS_MAX
        super().__init__(path, prepare, mode="rwc")

    def _set_up(self, prepare: Prepare) -> None:
        if self.run("PRAGMA page_count") == [(0,)]:
            self.run("PRAGMA auto_vacuum = FULL")  # so no file, and no copy, has free pages
        self.run("PRAGMA secure_delete = FAST")
        super()._set_up(prepare)
        self._added_functions = added_functions(self.run)
        self._functions.register(self)

    # For the application.

    def commit(self) -> NoReturn:
        """Refuse to end the transaction, which is the state machine's."""
        raise sqlite3.NotSupportedError(_ONE_TRANSACTION)

    rollback = __enter__ = commit

    def blobopen(self, *_args: Any, **_kwargs: Any) -> NoReturn:
        """Refuse access that bypasses SQL, whose errors and results could differ by server."""
        raise sqlite3.NotSupportedError(
            "a command must use SQL: blobopen, backup, serialize and iterdump are for queries"
        )

    backup = serialize = iterdump = blobopen

    def create_function(self, name: str, narg: int, func: Any, **options: Any) -> None:
        """See `_guard`."""
        super().create_function(name, narg, func and self._guard(func), **options)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Any) -> None:
        """See `_guard`."""
        super().create_aggregate(name, n_arg, self._guard_class(aggregate_class))

    def create_window_function(self, name: str, count: int, aggregate_class: Any, /) -> None:
        """See `_guard`."""
        super().create_window_function(name, count, self._guard_class(aggregate_class))

    def create_collation(
        self, name: str, compare: Callable[[str, str], SupportsIndex] | None, /
    ) -> None:
        """Let an exception undo the command. `sqlite3` can turn it into a `SystemError`."""
        call = compare and self._guard(compare)

        def guarded(left: str, right: str) -> SupportsIndex:
            try:
                return call(left, right) if call else 0
            except Exception as error:  # noqa: BLE001 - the application's code
                self.problem = self.problem or f"the collation {name} has raised {error!r}"
                return 0

        super().create_collation(name, compare and guarded)

    @property
    def total_changes(self) -> NoReturn:
        """Refuse a count that begins anew with each restart."""
        raise sqlite3.NotSupportedError("total_changes differs by server: use a cursor's rowcount")

    # For the state machine.

    def run(self, sql: str, *parameters: Any) -> list[Any]:
        """See `Connection.run`."""
        if self.fault is not None:
            raise self.fault
        return super().run(sql, *parameters)

    def keep_in_memory(self) -> None:
        """Write nothing to a disk before a commit."""
        self.is_in_memory = True
        self.run("PRAGMA cache_spill = OFF")
        self.run("PRAGMA temp_store = MEMORY")

    def begin_command(self, seed: str, time: int | None, *, alone: bool) -> None:
        """Begin a command in the open transaction."""
        self._begin(seed, time, STEPS_MAX if alone else STEPS_MAX // 4, alone=alone)

    def end_command(self, *, keep: bool) -> str:
        """Keep or undo the changes of a command. Return a reason if they cannot be kept."""
        is_unfinished = keep and bool(self.uncommitted)
        self.uncommitted.clear()
        self.uncommitted = {}  # by which a connection of this command knows that it has ended
        problem = self._end() or (_UNFINISHED if is_unfinished else "")
        try:
            if self.in_transaction:
                self._release(keep=keep and not problem)
        except sqlite3.DatabaseError as error:
            if is_local(error):
                raise
            self.roll_back()
            self.must_be_alone, problem = True, f"a virtual table cannot save its changes: {error}"
        if self._configured:
            self._reload_options()
        if self._has_analyzed:
            self._reload_statistics()
        if problem or not keep:
            self._update_rowid_query()  # before another change gets the version that was undone
        return problem

    def roll_back(self) -> None:
        """Undo the open transaction, if there is one."""
        if self.in_transaction:
            self.run("ROLLBACK")
        self._rowid_query = (-1, "")
        self._reload_statistics()

    @contextmanager
    def migrating(self, seed: str, time: int, steps_max: float) -> Iterator[None]:
        """Run a migration in the open transaction, which must be rolled back if this raises."""
        dependents = self._dependents = Dependents(self.run)
        self._begin(seed, time, steps_max, alone=True)
        self._in_migration, self._removed, self._may_rebuild = True, set(), False
        try:
            yield
        finally:
            self._in_migration, self._dependents = False, None
            problem = self.end_command(keep=True)
            self.reset_pragmas()
            self.set_authorizer(self._authorize)  # for cached statements, too
        if problem := problem or dependents.problem(self._removed, may_rebuild=self._may_rebuild):
            raise sqlite3.NotSupportedError(problem)
        dependents.keep_counters(self._removed)
        if self.run("SELECT 1 FROM temp.sqlite_schema"):
            raise sqlite3.NotSupportedError("a migration must drop its temporary tables")
        check_foreign_keys(self.run("SELECT * FROM pragma_foreign_key_check LIMIT 1"))

    def index_problem(self) -> str:
        """Return the reason why an index depends on `prepare_connection`, if one does."""
        return index_problem(self.run, self._added_functions)

    def reset_pragmas(self) -> None:
        """Undo what a migration has set, so that this connection is like a new one."""
        self.run("PRAGMA legacy_alter_table = OFF")

    def abort(self) -> None:
        """End the statement under way, and refuse all others. Any thread may call this."""
        self.fault = MachineFailed("the server has stopped")
        with suppress(sqlite3.ProgrammingError):  # it is closed already
            self.interrupt()

    def dispose(self) -> None:
        """See `Connection.dispose`."""
        self._functions.close()
        super().dispose()

    def _begin(self, seed: str, time: int | None, steps_max: float, *, alone: bool) -> None:
        self.run("REPLACE INTO quorum_state (key) VALUES (0)")  # resets `last_insert_rowid()`
        self._functions.begin(seed, time)
        self._steps_max, self._is_alone, self.problem = steps_max, alone, ""
        self._is_over_limit = self.must_be_alone = False
        if alone:
            self._update_rowid_query()
        self.run("SAVEPOINT quorum_command")
        self._begin_call()

    def _end(self) -> str:
        self._end_call()
        if self.fault is not None:
            raise self.fault
        if not self.in_transaction:
            self.must_be_alone = True
            return self.problem or "a ROLLBACK conflict clause or trigger has undone the command"
        self._check_rows()
        if self._changes_tables:
            self.problem = self.problem or self.index_problem()
        if self._changes_tables or self._functions.asked_for_now:
            self._changes_tables = False
            definitions = self.run("SELECT sql FROM sqlite_schema WHERE type IN ('table', 'index')")
            asked = self._functions.asked_for_now
            return self.problem or schema_problem([sql or "" for (sql,) in definitions], asked)
        return self.problem

    def _update_rowid_query(self) -> None:
        ((version,),) = self.run("PRAGMA schema_version")
        if version != self._rowid_query[0]:
            self._rowid_query = version, last_rowid_query(self.run)

    def _check_rows(self) -> None:
        """Look for the rows after which SQLite would report a full disk."""
        self._update_rowid_query()
        if self.run(self._rowid_query[1]):
            self.problem = ROWID_RESERVED
        if self._configured:
            self.problem = self.problem or merge_problem(self.run, self._configured)

    def _release(self, *, keep: bool) -> None:
        if not keep:
            self.run("ROLLBACK TO quorum_command")
        self.run("RELEASE quorum_command")

    def _reload_statistics(self) -> None:
        """Plan statements by the statistics in the file. A rollback leaves others in memory."""
        self._has_analyzed = False
        self.run("PRAGMA writable_schema = RESET")

    def _reload_options(self) -> None:
        """Make all connections read a full-text index's options. SQLite notices a change late."""
        tables, self._configured = self._configured, set()
        is_shadow = "SELECT 1 FROM pragma_table_list(?) WHERE type = 'shadow'"
        if self.in_transaction and any(self.run(is_shadow, table) for table in tables):
            ((version,),) = self.run("PRAGMA schema_version")
            self.run(f"PRAGMA schema_version = {version + 1}")
            self._reload_statistics()

    # For cursors.

    def before_statement(self) -> None:
        """Forget what the last statement has done."""
        self._dropped.clear()
        self._alters = False

    def after_statement(self, cursor: Cursor) -> None:
        """Keep the command from going on after the last row ID, and keep a migration's counters."""
        if cursor.lastrowid == ROWID_MAX:
            self.problem = ROWID_RESERVED
        elif self._is_alone and self._in_call:
            self._check_rows()
        if self._alters and self._dependents:
            self._dependents.keep_counters(self._removed)

    def before_step(self) -> None:
        """Raise if the command has caught an error after which it must not go on."""
        if self.fault is not None:
            raise self.fault
        super().before_step()
        if self._in_call and self.problem:
            raise sqlite3.NotSupportedError(self.problem)
        if self._in_call and not self.in_transaction:
            raise sqlite3.OperationalError("this command was rolled back, and cannot go on")

    def judge(self, error: Exception) -> Exception:
        """Return the exception for the command, and remember an error of this computer."""
        code = getattr(error, "sqlite_errorcode", None)
        is_garbled = self._is_garbled(error)
        if (code in _FINAL_ONLY_ALONE or is_garbled) and self._in_call and not self._is_alone:
            self.must_be_alone, self.problem = True, "this attempt has ended, and is repeated"
            return sqlite3.OperationalError(self.problem)
        if code == sqlite3.SQLITE_FULL and self._may_have_used_last_rowid():
            self.must_be_in_memory = not self.is_in_memory
            self.problem = ROWID_RESERVED if self.is_in_memory else str(error)
            return sqlite3.NotSupportedError(self.problem)
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_LOCKED_VTAB):
            # We hold the write lock, so the command is in its own way, as on all other servers.
            return sqlite3.OperationalError(
                f"{error}: fetch all rows of its other statements first"
            )
        if code == sqlite3.SQLITE_INTERRUPT and self._is_over_limit:
            return sqlite3.OperationalError(self.problem)
        if is_garbled and is_local(error):
            self.problem = _UNDECODABLE
            return sqlite3.NotSupportedError(self.problem)
        if is_local(error):
            self.fault = error
            return error
        return super().judge(error)

    def _is_garbled(self, error: Exception) -> bool:
        """Return whether this may come from a collation whose text `sqlite3` could not decode.

        That exception stays pending, and makes the next callback or the caller fail.
        """
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_INTERRUPT:
            return self.fault is None and not self._is_over_limit
        cause = error.__cause__ if isinstance(error, SystemError) else error
        return isinstance(cause, UnicodeDecodeError)

    def _may_have_used_last_rowid(self) -> bool:
        """Return whether a command has `AUTOINCREMENT`. A migration is never repeated."""
        has_counters = '"sqlite_sequence"' in self._rowid_query[1]
        return has_counters and self._in_call and not self._in_migration

    # Callbacks of SQLite.

    def _guard(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Remember an error of this computer, which `sqlite3` would report like any other."""

        def guarded(*args: Any) -> Any:
            try:
                return function(*args)
            except Exception as error:
                try:
                    raise_if_local(error)
                except Exception as local:  # noqa: BLE001 - one of many classes
                    self.fault = self.fault or local
                raise

        return guarded

    def _guard_class(self, kind: Any) -> Any:
        def create() -> SimpleNamespace:
            made = kind()
            names = [name for name in _AGGREGATE_METHODS if hasattr(made, name)]
            return SimpleNamespace(**{name: self._guard(getattr(made, name)) for name in names})

        return kind and self._guard(create)

    def _must_stop(self) -> bool:
        if self._is_trusted or self.running is None:
            return False
        self.running.steps += PROGRESS_STEPS
        if self.running.steps > self._steps_max:
            self._is_over_limit = self.must_be_alone = True
            self.problem = too_many_steps(int(self._steps_max))
        return self._is_over_limit

    def _is_ignored(self, action: int, first: str | None) -> bool:
        """Let a migration's script have `BEGIN` and `COMMIT`, as in SQLite's procedure."""
        return self._in_migration and action == sqlite3.SQLITE_TRANSACTION and first != "ROLLBACK"

    def _refusal_of(
        self, action: int, first: str | None, second: str | None, schema: str | None
    ) -> str:
        name = ((second if action in _TABLE_IS_SECOND else first) or "").lower()
        if action == sqlite3.SQLITE_TRANSACTION:
            return _ONE_TRANSACTION
        if action == sqlite3.SQLITE_PRAGMA:
            return "" if self._allows_pragma(name, second) else f"PRAGMA {name} is not replicated"
        is_temporary = schema == "temp" and action not in _MAY_NAME_TEMP
        if action == sqlite3.SQLITE_ATTACH or (is_temporary and not self._in_migration):
            return "attached and temporary tables are not replicated: use ordinary ones"
        if action == sqlite3.SQLITE_CREATE_VTABLE and (second or "").lower() in _RESERVED:
            return f"the module {second} is reserved"
        if name in _RESERVED and action != sqlite3.SQLITE_ANALYZE:
            return f"the name {name} is reserved"
        return self._note_change(action, name)

    def _allows_pragma(self, name: str, argument: str | None) -> bool:
        return (
            name in _REPLICATED_PRAGMAS
            or (name in _READABLE_PRAGMAS and argument is None)
            or (name in _MIGRATION_PRAGMAS and self._in_migration)
        )

    def _note_change(self, action: int, table: str) -> str:
        """Note a change of tables. Refuse a `DROP TABLE` that would change the rows of another."""
        if action == sqlite3.SQLITE_ANALYZE or table.startswith("sqlite_stat"):
            self._has_analyzed = True
        if table.endswith("_config") and action in {sqlite3.SQLITE_INSERT, *_CHANGES_ROWS}:
            self._configured.add(table)
        if action in _REMOVES and self._in_migration and not self._dropped:
            self._removed.add(table)
        self._alters |= action == sqlite3.SQLITE_ALTER_TABLE
        self._may_rebuild |= action in (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_DROP_TABLE)
        if action in (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_ALTER_TABLE):
            self._changes_tables = True
            self._rowid_query = (-1, "")  # after a rollback the same version may come again
        elif action == sqlite3.SQLITE_CREATE_INDEX:
            self._changes_tables = True
        elif action in (sqlite3.SQLITE_DROP_TABLE, sqlite3.SQLITE_DROP_VIEW):
            self._rowid_query = (-1, "")
            self._dropped.add(table)
        elif action in _CHANGES_ROWS and self._dropped and not table.startswith("sqlite_"):
            refusal = f"this DROP TABLE would change the rows of {table}: use a `@migration`"
            return "" if table in self._dropped else refusal
        return ""

    def _refuse(self, reason: str) -> NoReturn:
        self._refusal = reason
        raise ValueError(reason)
