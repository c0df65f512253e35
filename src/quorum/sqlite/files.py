"""The database file of one server: its connections, its copies, and its replacement by a snapshot.

    database-<n>.sqlite   the one with the highest number counts; a snapshot gets the next number
    incoming              a snapshot that is being written

Readers of the old file are not disturbed by a snapshot, because it has another name. The file is in
WAL mode, and a commit does not sync it: after a power cut the Raft log supplies what is missing.

SQLite can begin its write-ahead log anew only while nothing reads it. So once that log is too long,
and the reads of that moment have ended, new reads wait for those that have begun since.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from math import inf
from pathlib import Path
from tempfile import mkdtemp
from threading import Condition
from typing import Final

import trio

from quorum.errors import ConfigError, MachineFailed, Stopped
from quorum.sqlite.connection import QUERY_STEPS_MAX, Reader, quoted
from quorum.sqlite.preparation import Prepare, call_prepare
from quorum.sqlite.writer import Writer
from quorum.storage.disk import RealDisk
from quorum.storage.snapshot_file import SNAPSHOT_SYNC_BYTES
from quorumkit.system import remove_unless_open

WAL_PAGES: Final = 4000
"""SQLite moves its write-ahead log into the database, with two syncs, after so many pages."""

WAL_BYTES_KEPT: Final = 16 << 20
"""SQLite cuts its write-ahead log to this size after it has grown behind a long read."""

WAL_BYTES_MAX: Final = 32 << 20
"""The write-ahead log exceeds this size at most by what is written during two reads."""

WAIT_MS: Final = 100
"""How long a checkpoint waits for readers, so that the write-ahead log can begin anew."""

POLL_SECONDS: Final = 0.02
"""How often a read that is held back looks whether its caller still waits."""

NUMBERS_APART_MAX: Final = 100
"""A replaced database stays only while a query has it open, so files further apart are not ours."""

_OWN_FILE: Final = re.compile(r"database-([1-9][0-9]*)\.sqlite(-wal|-shm|-journal)?")
"""Matches the names that a server gives. All other files, such as a user's copy, are left alone."""

TABLES: Final = (
    "SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND type != 'view' "
    "ORDER BY name"
)
"""Selects each table and its kind: `table`, `virtual`, or the `shadow` of a virtual one."""


class Files:
    """An open database. Only the methods for reading may be called from several threads."""

    def __init__(self, directory: Path | None, prepare: Prepare) -> None:
        """Open the database in this directory, or a temporary one that is never synced."""
        self.is_durable = directory is not None
        self.directory = directory or Path(mkdtemp(prefix="quorum-"))
        self._prepare = prepare
        self._lock = Condition()  # reentrant: the garbage collector may end a `reading` at any time
        self._idle: list[Reader] = []
        self._active: set[Reader] = set()
        self._awaited: set[Reader] | None = None
        """While the write-ahead log is too long: the reads before whose end none is held back."""
        self._wal_bytes_max = WAL_BYTES_MAX
        self._checks_foreign_keys = True
        self._is_closed = False
        self._number = self._find_number()
        self.writer = self._connect()

    @property
    def path(self) -> Path:
        """The file of the database."""
        return self._path(self._number)

    @property
    def is_first(self) -> bool:
        """False if the name of the file is one that only a snapshot gets."""
        return self._number == 1

    def _path(self, number: int) -> Path:
        return self.directory / f"database-{number}.sqlite"

    def _own_files(self) -> dict[Path, int]:
        """Return each database and each file that SQLite keeps beside one, with its number."""
        matches = {path: _OWN_FILE.fullmatch(path.name) for path in self.directory.iterdir()}
        return {path: int(match[1]) for path, match in matches.items() if match}

    def databases(self) -> dict[Path, int]:
        """Return each database in the directory, with its number."""
        return {path: n for path, n in self._own_files().items() if path.suffix == ".sqlite"}

    def _find_number(self) -> int:
        """Return the number of the database. A copy that is named by its date must not win."""
        numbers = list(self.databases().values()) or [1]
        first, last = min(numbers), max(numbers)
        if last - first > NUMBERS_APART_MAX:
            raise ConfigError(
                f"either {self._path(last)} or {self._path(first).name} is not this server's "
                f"database, so nothing was started or deleted: move the copy out of that folder"
            )
        return last

    def _connect(self) -> Writer:
        path = self.path
        self._wal = Path(f"{path.resolve()}-wal")  # SQLite follows a symbolic link
        writer = Writer(path, self._prepare)
        with ExitStack() as on_error:
            on_error.callback(writer.dispose)
            writer.run(f"PRAGMA synchronous = {'NORMAL' if self.is_durable else 'OFF'}")
            writer.run("PRAGMA fullfsync = ON")  # only macOS has it; see `system.sync_file`
            writer.run("PRAGMA journal_mode = WAL")
            writer.run(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
            writer.run(f"PRAGMA journal_size_limit = {WAL_BYTES_KEPT}")
            writer.run("PRAGMA foreign_keys = ON")
            on_error.pop_all()
        writer.is_guarded = self.is_durable
        return writer

    def delete_others(self) -> None:
        """Delete what the database has replaced. Call this once it is known to be ours."""
        if self.is_durable:
            RealDisk().sync_directory(self.directory)  # the name of the file that stays
        others = [path for path, number in self._own_files().items() if number != self._number]
        for path in (*others, *self.directory.glob("incoming")):
            remove_unless_open(path)  # by a query; then the next call removes it

    def close(self) -> None:
        """Close all connections. Queries that are running end soon."""
        with self._lock:
            self._is_closed = True
            self._close_idle()
        self.writer.dispose()
        if not self.is_durable:
            shutil.rmtree(self.directory, ignore_errors=True)

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().dispose()

    # Writing.

    def begin(self, *, foreign_keys: bool = True) -> None:
        """Begin a transaction, unless one is open. Only now can foreign keys be switched."""
        if self.writer.in_transaction:
            return
        if self.is_durable and not self._wal.exists():
            raise MachineFailed(
                f"another program has deleted {self._wal}, so this server stops: restart it. A "
                f"reader does that after this process has opened the database without `sqlite3`, "
                f"as to copy it, which releases SQLite's locks"
            )
        if foreign_keys != self._checks_foreign_keys:
            self.writer.run(f"PRAGMA foreign_keys = {foreign_keys:d}")
            self._checks_foreign_keys = foreign_keys
        with self._lock:
            self._limit_wal()
            self.writer.run("BEGIN IMMEDIATE")

    def reconnect(self) -> None:
        """Replace the writer, which has no transaction, by one that has no history."""
        with self._lock:
            old = self._replace_writer()
        old.dispose()
        if old.must_be_in_memory:
            self.writer.keep_in_memory()

    def _replace_writer(self) -> Writer:
        old, self.writer = self.writer, self._connect()
        self._checks_foreign_keys = True
        if old.fault is not None:  # another thread has stopped it meanwhile
            self.writer.abort()
        return old

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Make all earlier commits durable, by the commit of a change in this block."""
        self.writer.run("PRAGMA synchronous = FULL")
        self.begin()
        yield
        self.writer.run("COMMIT")
        self.writer.run("PRAGMA synchronous = NORMAL")
        self._checkpoint("RESTART")

    def _limit_wal(self) -> None:
        """Empty the write-ahead log if it is too long, and nothing uses it. Hold the lock."""
        if self.writer.in_transaction:  # a large one must not hold reads back; `begin` looks again
            return
        if self._awaited is None and self._wal_bytes() > self._wal_bytes_max:
            self._awaited = set(self._active)
        if self._awaited is not None and not self._active:
            self._checkpoint("TRUNCATE")
            self._awaited = None
            self._wal_bytes_max = self._wal_bytes() + WAL_BYTES_MAX  # another program may read
            self._lock.notify_all()

    def _wal_bytes(self) -> int:
        try:
            return self._wal.stat().st_size
        except FileNotFoundError:
            return 0

    def _checkpoint(self, mode: str) -> None:
        """Move the write-ahead log into the database. After an error it stays as it is."""
        if shutil.disk_usage(self.directory).free < 2 * WAL_BYTES_KEPT:
            return  # that could take the space that the compaction of the Raft log needs
        path = self.path
        with suppress(sqlite3.Error), closing(sqlite3.Connection(path)) as other:
            other.executescript(
                f"PRAGMA busy_timeout = {WAIT_MS};"
                f"PRAGMA synchronous = {'NORMAL' if self.is_durable else 'OFF'};"
                f"PRAGMA fullfsync = ON; PRAGMA wal_checkpoint({mode})"
            )

    # Reading.

    @contextmanager
    def reading(self, *, is_query: bool = True) -> Iterator[Reader]:
        """Yield a read-only connection that sees the state at this moment, whatever follows.

        A copy or a digest is no query: it has no limit of steps, and is never held back.
        """
        with self._lock:
            self._wait_for_turn(may_wait=is_query and not trio.lowlevel.in_trio_run())
            number = self._number
            reader = self._idle.pop() if self._idle else self._connect_reader(self._path(number))
            reader.begin_query(QUERY_STEPS_MAX if is_query else inf)
            self._active.add(reader)
            if not is_query and self._awaited is not None:
                self._awaited.add(reader)
        try:
            yield reader
        finally:
            is_reusable = reader.end_query()
            with self._lock:
                self._active.discard(reader)
                if self._awaited is not None:
                    self._awaited.discard(reader)
                if is_reusable and number == self._number and not self._is_closed:
                    self._idle.append(reader)
                else:
                    reader.dispose()
                self._lock.notify_all()

    def _wait_for_turn(self, *, may_wait: bool) -> None:
        while not self._is_closed:
            if may_wait:
                self._limit_wal()
            if not may_wait or self._awaited != set():
                return
            _check_cancelled()
            self._lock.wait(POLL_SECONDS)
        raise Stopped("this server has stopped, and its database is closed: ask another")

    def _connect_reader(self, path: Path) -> Reader:
        return Reader(path, self._prepare, self._is_abandoned)

    def _is_abandoned(self) -> bool:
        try:
            _check_cancelled()
        except trio.Cancelled:
            return True
        return self._is_closed

    # Snapshots.

    def copy(self, reader: Reader, path: Path) -> None:
        """Write the state that a reader sees to a new file, and check the pages of its tables."""
        with closing(RealDisk().create(path)) as file, closing(sqlite3.Connection(path)) as copy:

            def after_step(*_: int) -> None:
                _check_cancelled()
                if self.is_durable:  # so that the log's syncs never wait for much
                    file.sync()

            copy.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            ((page_bytes,),) = reader.run("PRAGMA page_size")
            reader.backup(copy, pages=SNAPSHOT_SYNC_BYTES // page_bytes, progress=after_step)
            # `PRAGMA quick_check` would read backwards, which takes minutes without a warm cache.
            call_prepare(self._prepare, copy)
            copy.execute("PRAGMA cell_size_check = ON")
            for table, kind in copy.execute(TABLES).fetchall():
                _check_cancelled()
                if kind != "virtual":
                    copy.execute(f"SELECT count(*) FROM {quoted(table)} NOT INDEXED")  # noqa: S608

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
            old = self._replace_writer()
        old.dispose()
        self.delete_others()


def _check_cancelled() -> None:
    """Raise `trio.Cancelled` in a thread of trio whose task was cancelled."""
    with suppress(RuntimeError):
        trio.from_thread.check_cancelled()
