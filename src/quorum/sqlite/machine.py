"""The state machine of a `Database`.

A run of commands is one transaction. It also stores the index of the last entry and the sessions
that have changed, so after any crash the file has a state that existed, and says which one. The
file alone is a complete snapshot.

Our table `quorum_state` has single values (see `_Key`), and a row for each session under its
negated ID, with the results that its client may ask for again. A commit writes whole pages, so a
second table would make that of a single command a quarter larger.
"""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from enum import IntEnum
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final, TypeVar

import cbor2
from attrs import frozen

from quorum.core.messages import Entries, Index
from quorum.errors import ConfigError, MachineTooOld, UnsupportedFormat
from quorum.machine.session_snapshot import Row
from quorum.machine.sessions import StoredSessions
from quorum.machine.state_machine import Failed, SnapshotData, WithoutResult
from quorum.objects.object_graph import field_names
from quorum.objects.replicated_object import Replicated
from quorum.objects.schema_in_force import SchemaInForce
from quorum.sqlite.connection import PREFIX, Connection
from quorum.sqlite.files import Files, tables
from quorumkit.versions import check_format

S = TypeVar("S")
R = TypeVar("R")

SQLITE_VERSION_MIN: Final = (3, 37)

DIGEST_CHUNK_BYTES: Final = 1 << 16

FORMAT: Final = 1
"""The version of the layout of `quorum_state`. Every later one has it under `_Key.FORMAT`."""


class _Key(IntEnum):
    """The single values in `quorum_state`. Row 0 belongs to the `Connection`."""

    INDEX = 1
    CLOCK = 2
    VERSION = 3
    COMMAND_SCHEMA = 4
    SQL_SCHEMA = 5
    SYNCS = 6
    FORMAT = 7


def bound(state: S, connection: sqlite3.Connection) -> S:
    """Return a new object of this one's class, whose methods use this connection."""
    other = object.__new__(type(state))
    vars(other)["db"] = connection
    return other


@frozen
class _NoFields:
    """The state that a `Database` has in memory."""


class _Commands(Replicated[Any]):
    """Calls the methods of a `Database`: commands in savepoints, and queries on readers."""

    files: Files
    reads_concurrently = True

    def __init__(self, state: object, call_bytes_max: float) -> None:
        super().__init__(state, call_bytes_max=call_bytes_max)
        self.uncommitted: list[tuple[bytes, Index, int]] = []
        """The successful commands of the open transaction."""

    def _fields_of(self, state: object) -> object:
        kind: Any = type(state)
        if field_names(kind):
            raise ConfigError(f"{kind.__name__} has fields, which would not be saved: use tables")
        return _NoFields()

    def upgrade(self, version: int) -> None:
        if version > self.in_force:  # a restart passes through the versions that the file has had
            super().upgrade(version)

    def rehearsal(self, _version: int) -> None:
        return None

    def look(self, question: Callable[[Any], R]) -> R:
        with self.files.reading() as reader:
            return question(bound(self.state, reader))

    def _apply(self, payload: bytes, index: Index, stamp: int) -> bytes | Failed | WithoutResult:
        writer = self.files.writer
        writer.begin_command(f"entry {index} {stamp}")
        result = super()._apply(payload, index, stamp)
        problem = writer.end_command(keep=not isinstance(result, Failed))
        if not writer.in_transaction:  # `OR ROLLBACK` has undone the earlier commands, too
            earlier, self.uncommitted = self.uncommitted, []
            writer.run("BEGIN IMMEDIATE")
            for each in earlier:
                self._apply(*each)
        if isinstance(result, Failed):
            return result
        if problem:
            return Failed(f"NotSupportedError: {problem}")
        self.uncommitted.append((payload, index, stamp))
        return result


class DatabaseMachine(StoredSessions):
    """An `OnDisk` state machine with sessions, for one `Database`."""

    def __init__(
        self, state: object, schema: str, *, call_bytes_max: float = inf, **limits: int
    ) -> None:
        if sqlite3.sqlite_version_info < SQLITE_VERSION_MIN:
            raise ConfigError(f"SQLite is at {sqlite3.sqlite_version}, must be at least 3.37")
        self._commands = _Commands(state, call_bytes_max)
        super().__init__(self._commands, **limits)
        self._sql_schema = schema
        self._saved_schema: SchemaInForce | None = None
        self._files: Files | None = None

    @property
    def _writer(self) -> Connection:
        return self._commands.files.writer

    # The interface of a machine on disk.

    def open(self, directory: Path | None) -> Index:
        """See `OnDisk`."""
        self._files = self._commands.files = Files(directory)
        self._commands.in_thread = directory is not None
        if directory is None:  # the simulator closes no machine
            weakref.finalize(self._commands, self._files.close)
        if not self._writer.run("SELECT 1 FROM sqlite_schema WHERE name = 'quorum_state'"):
            self._create()
        return self._load()

    def sync(self, index: Index) -> None:
        """See `OnDisk`."""
        self._commit(index)
        with self._commands.files.syncing():
            self._writer.run("UPDATE quorum_state SET value = value + 1 WHERE key = ?", _Key.SYNCS)

    def export(self) -> Callable[[Path], None]:
        """See `OnDisk`."""
        files, stack = self._commands.files, ExitStack()
        reader = stack.enter_context(files.reading())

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
        """Apply a run of commands in one transaction."""
        results = super().apply(entries)
        self._commit(entries.last)
        return results

    def migrate(self, version: int) -> None:
        """See `StateMachine.migrate`."""
        self._change(f"version {version}", partial(super().migrate, version))
        self._set(_Key.VERSION, version)
        if not self._commands.files.is_durable:  # else `sync` follows
            self._commit(0)

    def after_recovery(self, index: Index, stamp: int) -> None:
        """See `StateMachine.after_recovery`."""
        self._change(f"recovery {index}", partial(super().after_recovery, index, stamp))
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
        chunks = _content(stack.enter_context(files.reading()), stack)
        return chunks if files.is_durable else b"".join(chunks)

    # Our own table.

    def _create(self) -> None:
        writer = self._writer
        writer.run("BEGIN IMMEDIATE")
        writer.run("CREATE TABLE quorum_state (key INTEGER PRIMARY KEY, value, active)")
        initial = (0, 0, 1, None, _without_layout(self._sql_schema), 0, FORMAT)
        for key, value in zip(_Key, initial, strict=True):
            self._set(key, value)
        try:
            self._change("schema", partial(writer.executescript, self._sql_schema))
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
        if values[_Key.SQL_SCHEMA] != _without_layout(self._sql_schema):
            raise MachineTooOld(
                f"{type(commands.state).__name__}.schema is not the one that the database was "
                f"created with, so this server stops: make the change in a `@migration`, and keep "
                f"the schema at {values[_Key.SQL_SCHEMA]!r:.2000}"
            )
        commands.state = bound(commands.state, writer)
        commands.in_force, data = values[_Key.VERSION], values[_Key.COMMAND_SCHEMA]
        commands.schema = self._saved_schema = data and SchemaInForce(data, commands.schemas)
        rows = writer.run("SELECT -key, value FROM quorum_state WHERE key < 0 ORDER BY active")
        self.load(values[_Key.CLOCK], [Row(key, *cbor2.loads(data)) for key, data in rows])
        index: Index = values[_Key.INDEX]
        return index

    def _change(self, seed: str, change: Callable[[], object]) -> None:
        """Make a change that is no command, under the same rules. Its failure stops the server."""
        self._writer.begin_command(seed)
        change()
        if problem := self._writer.end_command(keep=True):
            raise sqlite3.NotSupportedError(problem)

    def _commit(self, index: Index) -> None:
        """Commit the open transaction, with the sessions and the index that belong to it."""
        writer, schema = self._writer, self._commands.schema
        if not writer.in_transaction:
            writer.run("BEGIN IMMEDIATE")
        for key, active, row in self.take_changes():
            if row is None:
                writer.run("DELETE FROM quorum_state WHERE key = ?", -key)
            else:
                data = cbor2.dumps((row.ttl_ms, row.heard, row.below, row.results))
                writer.run("REPLACE INTO quorum_state VALUES (?, ?, ?)", -key, data, active)
        if schema is not self._saved_schema:
            self._set(_Key.COMMAND_SCHEMA, schema and schema.data)
            self._saved_schema = schema
        both = "REPLACE INTO quorum_state VALUES (?, ?, NULL), (?, ?, NULL)"
        writer.run(both, _Key.INDEX.value, index, _Key.CLOCK.value, self.clock)
        writer.run("COMMIT")
        self._commands.uncommitted.clear()

    def _set(self, key: _Key, value: object) -> None:
        self._writer.run("REPLACE INTO quorum_state VALUES (?, ?, NULL)", key, value)


def _without_layout(sql: str) -> str:
    return " ".join(sql.split())


def _content(reader: sqlite3.Connection, opened: AbstractContextManager[Any]) -> Iterator[bytes]:
    """Yield the definitions and rows of the application's tables, and then close the reader."""
    with opened:
        queries = ["SELECT name, sql FROM sqlite_schema ORDER BY name"]
        for table in tables(reader, "table", "virtual"):
            if not table.startswith((f'"{PREFIX}', '"sqlite_schema', '"sqlite_stat')):
                queries.append(f"SELECT * FROM {table} NOT INDEXED")  # noqa: S608, PERF401 - quoted
        reader.text_factory = bytes  # SQLite allows text that is not UTF-8
        chunk = bytearray()
        for query in queries:
            chunk += query.encode()
            for row in reader.execute(query):
                chunk += cbor2.dumps(row)
                if len(chunk) >= DIGEST_CHUNK_BYTES:
                    yield bytes(chunk)
                    chunk.clear()
        yield bytes(chunk)
