"""The database file of one server: its connections, its copies, and its replacement by a snapshot.

    database-<n>.sqlite   the one with the highest number counts; a snapshot gets the next number
    incoming              a snapshot that is being written

Readers of the old file are not disturbed by a snapshot, because it has another name. The file is in
WAL mode, and a commit does not sync it: after a power cut the Raft log supplies what is missing.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp
from threading import RLock
from typing import Final

import trio

from quorum.errors import Stopped
from quorum.sqlite.connection import Connection
from quorum.storage.disk import RealDisk
from quorum.storage.snapshot_file import SNAPSHOT_SYNC_BYTES
from quorumkit.system import remove_unless_open

WAL_PAGES: Final = 4000
"""SQLite moves its write-ahead log into the database, with two syncs, after so many pages."""

WAL_BYTES_KEPT: Final = 16 << 20
"""SQLite cuts its write-ahead log to this size after it has grown behind a long read."""

WAIT_MS: Final = 100
"""How long a sync waits for readers, so that the write-ahead log can begin anew."""

CANCEL_STEPS: Final = 1_000_000
"""Steps of a query, some milliseconds, after which it looks whether its caller still waits."""


class Files:
    """An open database. Only the methods for reading may be called from several threads."""

    def __init__(self, directory: Path | None) -> None:
        """Open the database in this directory, or a temporary one that is never synced."""
        self.is_durable = directory is not None
        self.directory = directory or Path(mkdtemp(prefix="quorum-"))
        self._lock = RLock()  # the garbage collector may end a `reading` at any time
        self._idle: list[sqlite3.Connection] = []
        self._is_closed = False
        found = self.directory.glob("database-*.sqlite")
        self._number = max((int(path.stem.partition("-")[2]) for path in found), default=1)
        self.writer = self._connect()
        self._delete_others()

    def _path(self, number: int) -> Path:
        return self.directory / f"database-{number}.sqlite"

    def _connect(self) -> Connection:
        writer = Connection(self._path(self._number))
        with ExitStack() as on_error:
            on_error.callback(writer.close)
            writer.run(f"PRAGMA synchronous = {'NORMAL' if self.is_durable else 'OFF'}")
            writer.run("PRAGMA fullfsync = ON")  # only macOS has it; see `system.sync_file`
            writer.run("PRAGMA journal_mode = WAL")
            writer.run(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
            writer.run(f"PRAGMA journal_size_limit = {WAL_BYTES_KEPT}")
            writer.run("PRAGMA foreign_keys = ON")
            on_error.pop_all()
        return writer

    def _delete_others(self) -> None:
        if self.is_durable:
            RealDisk().sync_directory(self.directory)  # the name of the file that stays
        for path in (*self.directory.glob("database-*"), *self.directory.glob("incoming")):
            if not path.name.startswith(self._path(self._number).name):
                remove_unless_open(path)  # by a query; then the next call removes it

    def close(self) -> None:
        """Close all connections. Queries that are running end soon."""
        with self._lock:
            self._is_closed = True
            self._close_idle()
        self.writer.close()
        if not self.is_durable:
            shutil.rmtree(self.directory, ignore_errors=True)

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Make all earlier commits durable, by the commit of a change in this block."""
        self.writer.run("PRAGMA synchronous = FULL")
        yield
        self.writer.run("PRAGMA synchronous = NORMAL")
        if shutil.disk_usage(self.directory).free < 2 * WAL_BYTES_KEPT:
            return  # moving pages into the database could take the space that compaction needs
        ((patience,),) = self.writer.run("PRAGMA busy_timeout")
        self.writer.run(f"PRAGMA busy_timeout = {WAIT_MS}")
        self.writer.run("PRAGMA wal_checkpoint(RESTART)")  # overlapping reads prevent SQLite's own
        self.writer.run(f"PRAGMA busy_timeout = {patience}")

    # Reading.

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Yield a read-only connection that sees the state at this moment, whatever follows."""
        with self._lock:
            if self._is_closed:
                raise Stopped("this server has stopped, and its database is closed: ask another")
            number = self._number
            reader = self._idle.pop() if self._idle else self._connect_reader()
            reader.execute("BEGIN")
            reader.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
        is_reusable = False
        try:
            yield reader
            reader.rollback()
            reader.row_factory, reader.text_factory, is_reusable = None, str, True
        finally:
            with self._lock:
                if is_reusable and number == self._number and not self._is_closed:
                    self._idle.append(reader)
                else:  # a traceback may keep a cursor, and with it an old state
                    reader.close()

    def _connect_reader(self) -> sqlite3.Connection:
        uri = f"{self._path(self._number).absolute().as_uri()}?mode=ro"
        reader = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
        reader.set_progress_handler(self._is_abandoned, CANCEL_STEPS)
        return reader

    def _is_abandoned(self) -> bool:
        try:
            _check_cancelled()
        except trio.Cancelled:
            return True
        return self._is_closed

    # Snapshots.

    def copy(self, reader: sqlite3.Connection, path: Path) -> None:
        """Write the state that a reader sees to a new file, and check the pages of its tables."""
        with closing(RealDisk().create(path)) as file, closing(sqlite3.connect(path)) as copy:

            def after_step(*_: int) -> None:
                _check_cancelled()
                if self.is_durable:  # so that the log's syncs never wait for much
                    file.sync()

            copy.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            ((page_bytes,),) = reader.execute("PRAGMA page_size")
            reader.backup(copy, pages=SNAPSHOT_SYNC_BYTES // page_bytes, progress=after_step)
            # `PRAGMA quick_check` would read backwards, which takes minutes without a warm cache.
            copy.execute("PRAGMA cell_size_check = ON")
            for table in tables(copy, "table", "shadow"):
                _check_cancelled()
                copy.execute(f"SELECT count(*) FROM {table} NOT INDEXED").fetchall()  # noqa: S608

    def receive(self, chunks: Iterable[bytes]) -> None:
        """Write a snapshot beside the database."""
        with closing(RealDisk().create(self.directory / "incoming")) as file:
            size = synced = 0
            for chunk in chunks:
                file.write_at(chunk, size)
                size += len(chunk)
                if self.is_durable and size - synced >= SNAPSHOT_SYNC_BYTES:
                    file.sync()
                    synced = size
            if self.is_durable:
                file.sync()

    def install(self) -> None:
        """Replace the database by the snapshot that was received."""
        (self.directory / "incoming").rename(self._path(self._number + 1))
        with self._lock:
            self._number += 1
            self._close_idle()
            old, self.writer = self.writer, self._connect()
        old.close()
        self._delete_others()


def tables(connection: sqlite3.Connection, *kinds: str) -> list[str]:
    """Return the quoted names of the tables of these kinds (see `PRAGMA table_list`), sorted."""
    rows = connection.execute("SELECT name, type FROM pragma_table_list WHERE schema = 'main'")
    return sorted('"' + name.replace('"', '""') + '"' for name, kind in rows if kind in kinds)


def _check_cancelled() -> None:
    """Raise `trio.Cancelled` in a thread of trio whose task was cancelled."""
    with suppress(RuntimeError):
        trio.from_thread.check_cancelled()
