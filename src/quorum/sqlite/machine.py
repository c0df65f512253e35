"""The state machine of a `Database`.

A run of commands is one transaction. It also stores the index of the last entry and the sessions
that have changed, so after any crash the file has a state that existed, and says which one. The
file alone is a complete snapshot.

Our table `quorum_state` has single values (see `_Key`), and a row for each session under its
negated ID, with the results that its client may ask for again. A commit writes whole pages, so a
second table would make that of a single command a quarter larger.
"""

from __future__ import annotations

import re
import sqlite3
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from enum import IntEnum
from functools import partial
from math import inf
from pathlib import Path
from time import time_ns
from typing import Any, Final

import cbor2

from quorum.core.messages import Entries, Index
from quorum.errors import ConfigError, MachineTooOld, UnsupportedFormat
from quorum.machine.session_snapshot import Row
from quorum.machine.sessions import StoredSessions
from quorum.machine.state_machine import SnapshotData
from quorum.objects.active_schema import ActiveSchema
from quorum.sqlite.builds import Builds
from quorum.sqlite.calls import Calls, MustBeAlone
from quorum.sqlite.connection import quoted
from quorum.sqlite.digest import content
from quorum.sqlite.files import Files
from quorum.sqlite.writer import Writer
from quorumkit.versions import check_format

SQLITE_VERSION_MIN: Final = (3, 37, 2)
"""Earlier ones can keep changes after `ROLLBACK TO`, if temporary data is in memory."""

FORMAT: Final = 2
"""The version of the layout of `quorum_state`. Every later one has it under `_Key.FORMAT`."""


class _Key(IntEnum):
    """The single values in `quorum_state`. Row 0 belongs to the `Writer`."""

    INDEX = 1
    CLOCK = 2
    VERSION = 3
    COMMAND_SCHEMA = 4
    SQL_SCHEMA = 5
    SYNCS = 6
    FORMAT = 7
    TIME = 8
    BUILDS = 9
    INDEXED_BY = 10


VERSION_QUERY: Final = f"SELECT value FROM quorum_state WHERE key = {_Key.VERSION}"  # noqa: S608

_SAVE_PROGRESS: Final = (
    f"REPLACE INTO quorum_state (key, value) "  # noqa: S608 - only constants
    f"VALUES ({_Key.INDEX}, ?), ({_Key.CLOCK}, ?), ({_Key.TIME}, ?)"
)

_COMPUTED_INDEXES: Final = """
    SELECT DISTINCT i.name
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.rootpage AND (i.partial OR c.cid = -2
        OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2))
"""
"""Selects the indexes with a condition, an expression, or a generated column that is not stored."""

_NOT_UNDERSTOOD: Final = re.compile("malformed database schema|(unknown|no such) function")
"""Matches the errors of a build that lacks what a definition uses."""


def create_state_table(run: Callable[..., object], schema: str | None, version: int = 1) -> None:
    """Add our table to a database. Without a schema, the first server's class supplies it."""
    run("CREATE TABLE quorum_state (key INTEGER PRIMARY KEY, value, active)")
    initial = (0, 0, version, None, schema, 0, FORMAT, 0, Builds().to_bytes(), None)
    for key, value in zip(_Key, initial, strict=True):
        run("INSERT INTO quorum_state VALUES (?, ?, NULL)", key, value)


class DatabaseMachine(StoredSessions):
    """An `OnDisk` state machine with sessions, for one `Database`."""

    def __init__(self, state: Any, *, call_bytes_max: float = inf, **limits: int) -> None:
        if sqlite3.sqlite_version_info < SQLITE_VERSION_MIN:
            raise ConfigError(f"SQLite is at {sqlite3.sqlite_version}, must be at least 3.37.2")
        self._commands = Calls(state, call_bytes_max)
        super().__init__(self._commands, **limits)
        self._sql_schema, self._prepare = state.schema, state.prepare_connection
        self._saved_schema: ActiveSchema | None = None
        self._saved_builds: Builds | None = None
        self._files: Files | None = None

    @property
    def _writer(self) -> Writer:
        return self._commands.files.writer

    # The interface of a machine on disk.

    def open(self, directory: Path | None) -> Index:
        """See `OnDisk`."""
        try:
            return self._open_files(directory)
        except sqlite3.DatabaseError as error:
            if not _NOT_UNDERSTOOD.match(str(error)):
                raise
            raise MachineTooOld(
                f"SQLite {self._commands.build} does not understand the tables in {directory}: "
                f"{error}. Nothing was changed: start this server with the build and the "
                f"`prepare_connection` that it had before. If it has those, the file is damaged"
            ) from error

    def _open_files(self, directory: Path | None) -> Index:
        self._files = self._commands.files = Files(directory, self._prepare)
        self._commands.in_thread = directory is not None
        if directory is None:  # the simulator closes no machine
            weakref.finalize(self._commands, self._files.close)
        if not self._writer.run("SELECT 1 FROM sqlite_schema WHERE name = 'quorum_state'"):
            self._create()
        index, path = self._load(), self._files.path
        for other in self._files.databases():
            if other != path and _index_in(other) > index:  # a snapshot is never a step back
                raise ConfigError(
                    f"{path} is older than {other.name}, so nothing was started or deleted: "
                    f"move the copy out of that folder"
                )
        self._files.delete_others()
        return index

    def sync(self, index: Index) -> None:
        """See `OnDisk`."""
        self._commit(index)
        with self._commands.files.syncing():
            self._writer.run("UPDATE quorum_state SET value = value + 1 WHERE key = ?", _Key.SYNCS)

    def export(self) -> Callable[[Path], None]:
        """See `OnDisk`."""
        files, stack = self._commands.files, ExitStack()
        reader = stack.enter_context(files.reading(is_query=False))

        def write(path: Path) -> None:
            with stack:
                files.copy(reader, path)

        return write

    def interrupt(self) -> None:
        """See `StateMachine.interrupt`."""
        if self._files is not None:
            self._writer.abort()

    def close(self) -> None:
        """See `OnDisk`."""
        if self._files is not None:
            self._files.close()

    # The interface of any state machine.

    def apply(self, entries: Entries) -> Sequence[Any]:
        """Apply a run of commands in one transaction, except those that must be alone."""
        results: list[Any] = []
        end = entries.last + 1
        stop, alone = end, None
        while (first := entries.first + len(results)) < end:
            try:
                results += self._transact(entries.slice(first, stop), alone=first == alone)
            except MustBeAlone:
                alone = self._commands.index
                stop = max(alone, first + 1)
            else:
                stop = stop + 1 if stop == alone else end
        return results

    def migrate(self, version: int) -> None:
        """See `StateMachine.migrate`."""
        self._commands.files.begin(foreign_keys=False)
        super().migrate(version)
        self._set(_Key.VERSION, version)
        if not self._commands.files.is_durable:  # else `sync` follows
            self._commit(0)

    def after_recovery(self, index: Index, stamp: int) -> None:
        """See `StateMachine.after_recovery`."""
        change = partial(super().after_recovery, index, stamp)
        self._change(f"recovery {index}", time_ns() // 1_000_000, change)  # on one server only
        self._writer.run("DELETE FROM quorum_state WHERE key < 0")
        self._commit(index)

    def snapshot(self) -> bytes:
        """Return the whole file. Only a server without a data directory needs this."""
        path = self._commands.files.directory / "snapshot"
        try:
            self.export()(path)
            return path.read_bytes()
        finally:
            path.unlink(missing_ok=True)

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.restore_chunks(iter((snapshot,)))()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `StateMachine.restore_chunks`."""
        self._commands.files.receive(chunks)

        def install() -> None:
            self._commands.files.install()
            self._load()

        return install

    def is_large(self) -> bool:
        """Return False: a connection must not be used in a forked process."""
        return False

    def state_digest(self) -> SnapshotData:
        """Encode all tables and rows, however they are laid out in the file."""
        files, stack = self._commands.files, ExitStack()
        chunks = content(stack.enter_context(files.reading(is_query=False)), stack)
        return chunks if files.is_durable else b"".join(chunks)

    # Transactions.

    def _transact(self, entries: Entries, *, alone: bool) -> Sequence[Any]:
        """Apply entries and commit them, or raise `MustBeAlone` and change nothing."""
        commands = self._commands
        before = commands.time, commands.builds, commands.schema
        commands.is_alone = alone
        if alone:
            self._reconnect()
        try:
            results = super().apply(entries)
        except MustBeAlone:
            self._writer.roll_back()
            commands.time, commands.builds, commands.schema = before
            self._load_sessions()
            raise
        self._commit(entries.last)
        if self._writer.is_in_memory:
            self._reconnect()
        return results

    def _reconnect(self) -> None:
        commands = self._commands
        commands.files.reconnect()
        commands.bind_writer()

    # Our own table.

    def _create(self) -> None:
        writer, files = self._writer, self._commands.files
        has_tables = writer.run("SELECT 1 FROM sqlite_schema WHERE name NOT GLOB '_litestream_*'")
        if has_tables or not files.is_first:
            raise ConfigError(
                f"{files.path} is an ordinary SQLite file, and no server's database, so nothing "
                f"was started or deleted: move it away. To found a cluster from it, use "
                f"`quorum sqlite import`"
            )
        files.begin()
        create_state_table(writer.run, _without_layout(self._sql_schema))
        try:
            self._change("schema", None, partial(writer.executescript, self._sql_schema))
        except sqlite3.Error as error:
            if writer.fault is not None:
                raise
            raise ConfigError(f"`schema` is invalid, nothing was started: {error}") from error
        writer.run("COMMIT")

    def _load(self) -> Index:
        """Read everything that is kept in memory, and return the index of the last entry."""
        commands, writer = self._commands, self._writer
        values = dict(writer.run("SELECT key, value FROM quorum_state WHERE key > 0"))
        check_format(
            values.get(_Key.FORMAT, 0), FORMAT, file="the database", error=UnsupportedFormat
        )
        if values[_Key.SQL_SCHEMA] is None:  # the cluster was founded from an ordinary file
            self._set(_Key.SQL_SCHEMA, _without_layout(self._sql_schema))
        elif values[_Key.SQL_SCHEMA] != _without_layout(self._sql_schema):
            raise MachineTooOld(
                f"{type(commands.state).__name__}.schema is not the one that the database was "
                f"created with, so this server stops: make the change in a `@migration`, and keep "
                f"the schema at {values[_Key.SQL_SCHEMA]!r:.2000}"
            )
        if problem := writer.index_problem():  # this release replaces a function of SQLite
            raise MachineTooOld(f"this server stops, and needs its earlier release: {problem}")
        if values.get(_Key.INDEXED_BY) != commands.build:
            self._reindex()
        commands.bind_writer()
        commands.time = values[_Key.TIME]
        commands.builds = self._saved_builds = Builds.from_bytes(values[_Key.BUILDS])
        commands.active, data = values[_Key.VERSION], values[_Key.COMMAND_SCHEMA]
        commands.schema = self._saved_schema = data and ActiveSchema(data, commands.schemas)
        if commands.schema:
            commands.schema.check()
        self._load_sessions()
        index: Index = values[_Key.INDEX]
        return index

    def _reindex(self) -> None:
        """Compute index entries with our build, which might not find those of another."""
        writer, build = self._writer, self._commands.build
        self._commands.files.begin()
        for (name,) in writer.run(_COMPUTED_INDEXES):
            try:
                writer.run(f"REINDEX main.{quoted(name)}")
            except sqlite3.IntegrityError as error:
                raise MachineTooOld(
                    f"with SQLite {build} the index {name} would have duplicates, so this server "
                    f"stops, with its data intact: correct those rows with the earlier build"
                ) from error
        self._set(_Key.INDEXED_BY, build)
        writer.run("COMMIT")

    def _load_sessions(self) -> None:
        run = self._writer.run
        ((clock,),) = run("SELECT value FROM quorum_state WHERE key = ?", _Key.CLOCK)
        rows = run("SELECT -key, value FROM quorum_state WHERE key < 0 ORDER BY active")
        self.load(clock, [Row(key, *cbor2.loads(data)) for key, data in rows])

    def _change(self, seed: str, time: int | None, change: Callable[[], object]) -> None:
        """Make a change that is no command, under the same rules. Its failure stops the server."""
        self._commands.files.begin()
        self._writer.begin_command(seed, time, alone=True)
        self._commands.bind_writer()
        change()
        if problem := self._writer.end_command(keep=True):
            raise sqlite3.NotSupportedError(problem)

    def _commit(self, index: Index) -> None:
        """Commit the open transaction, with the sessions and the index that belong to it."""
        writer, commands, schema = self._writer, self._commands, self._commands.schema
        commands.files.begin()
        for key, active, row in self.take_changes():
            if row is None:
                writer.run("DELETE FROM quorum_state WHERE key = ?", -key)
            else:
                data = cbor2.dumps((row.ttl_ms, row.heard, row.below, row.results))
                writer.run("REPLACE INTO quorum_state VALUES (?, ?, ?)", -key, data, active)
        if schema is not self._saved_schema:
            self._set(_Key.COMMAND_SCHEMA, schema and schema.data)
            self._saved_schema = schema
        if commands.builds is not self._saved_builds:
            self._set(_Key.BUILDS, commands.builds.to_bytes())
            self._saved_builds = commands.builds
        writer.run(_SAVE_PROGRESS, index, self.clock, commands.time)
        writer.run("COMMIT")

    def _set(self, key: _Key, value: object) -> None:
        self._writer.run("REPLACE INTO quorum_state VALUES (?, ?, NULL)", key, value)


def _index_in(path: Path) -> Index:
    """Return the last entry that another file has; 0 if it is no readable database of a server."""
    uri = f"{path.absolute().as_uri()}?mode=ro"
    with suppress(sqlite3.Error), closing(sqlite3.Connection(uri, uri=True)) as db:
        for (index,) in db.execute("SELECT value FROM quorum_state WHERE key = ?", (_Key.INDEX,)):
            return int(index)
    return 0


def _without_layout(sql: str) -> str:
    return " ".join(sql.split())
