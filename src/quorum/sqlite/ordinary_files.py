"""Converts between ordinary SQLite files and the backups of a cluster."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from quorum.core.messages import Members, SnapshotMark
from quorum.errors import ConfigError, StorageError
from quorum.sqlite.database import Database
from quorum.sqlite.machine import VERSION_QUERY, create_state_table
from quorum.sqlite.preparation import call_prepare
from quorum.sqlite.rules import (
    ROWID_RESERVED,
    added_functions,
    check_foreign_keys,
    dangling_problem,
    index_problem,
    last_rowid_query,
    merge_problem,
    schema_problem,
)
from quorum.storage import CHUNK_BYTES
from quorum.storage.disk import RealDisk
from quorum.storage.snapshot_file import Draft
from quorum.trio.backup_file import open_backup
from quorumkit.durable_files import unfinished_path

_UNFINISHED: Final = "a crash has left a transaction unfinished: read the file once with sqlite3"


def import_file(file: str | Path, backup: str | Path, kind: type[Database] = Database) -> None:
    """Turn an ordinary SQLite file into a backup, which `quorum.backup.restore` takes.

    The file is only read. Its tables become version 1, so the class's `schema` is not run: it
    should create the same tables, for tests. A file from `export_file` keeps its version instead,
    so that no migration runs twice.

    Args:
        file: the database. Stop its application first, or later writes are missing.
        backup: the file to write, which must not exist.
        kind: your class, if the tables need its `prepare_connection`.

    Raises:
        ConfigError: the file is no database, or breaks a rule of `Database`; nothing was written.
        OSError: a file cannot be written.

    """
    backup = Path(backup)
    with _scratch_file(backup) as copy:
        try:
            _copy_compactly(Path(file), copy, kind)
            version = _adopt(copy, kind)
        except sqlite3.Error as error:
            code = getattr(error, "sqlite_errorcode", None)
            why = _UNFINISHED if code == sqlite3.SQLITE_READONLY_ROLLBACK else error
            raise ConfigError(f"{file} cannot be imported, nothing was written: {why}") from error
        mark = SnapshotMark(index=1, term=1, members=Members(voters=("imported",)), version=version)
        draft = Draft(RealDisk(), unfinished_path(backup), mark, sync=True)
        try:
            with copy.open("rb") as source:
                while chunk := source.read(CHUNK_BYTES):
                    draft.write(chunk)
            draft.save(backup.name)
        finally:
            draft.discard()


def export_file(backup: str | Path, file: str | Path) -> None:
    """Turn the backup of a `Database` into an ordinary SQLite file, which must not exist.

    After a migration the file has the view `quorum_version`, which `import_file` reads.

    Raises:
        StorageError: the backup is damaged, or is not that of a database; nothing was written.
        OSError: a file cannot be read or written.

    """
    file, disk = Path(file), RealDisk()
    with _scratch_file(file) as copy:
        copy.touch(mode=0o600)  # as private as the backup
        try:
            with open_backup(Path(backup)) as (mark, chunks), copy.open("wb") as target:
                target.writelines(chunks)
            with closing(sqlite3.Connection(copy)) as db:
                db.executescript("PRAGMA journal_mode = DELETE; DROP TABLE quorum_state")
                if mark.version > 1:
                    db.execute(f"CREATE VIEW quorum_version AS SELECT {mark.version} AS version")
        except sqlite3.Error as error:
            raise StorageError(f"{backup} is not the backup of a database: {error}") from error
        with closing(disk.reopen(copy)) as written:
            written.sync()
        disk.rename(copy, file)
        disk.sync_directory(file.parent)


@contextmanager
def _scratch_file(result: Path) -> Iterator[Path]:
    """Yield a name in a temporary folder beside a result, which is never overwritten."""
    for suffix in ("", "-wal", "-journal"):  # SQLite would apply these to the new file
        if (path := Path(f"{result}{suffix}")).exists():
            raise FileExistsError(f"{path} exists, and nothing was written: choose another name")
    with TemporaryDirectory(dir=result.parent) as folder:
        yield Path(folder, "database")


def _copy_compactly(file: Path, copy: Path, kind: type[Database]) -> None:
    """Copy the pages first: `VACUUM` of a read-only file renumbers the rows of some tables."""
    pages = copy.with_name("pages")
    with closing(sqlite3.Connection(pages, isolation_level=None)) as db:
        with closing(_open_source(file)) as source:
            source.execute("BEGIN")  # else `backup` would wait for a lock for ever
            if not source.execute("SELECT 1 FROM sqlite_schema").fetchall():
                raise sqlite3.NotSupportedError("it has no tables")
            source.backup(db)
        call_prepare(kind.prepare_connection, db)
        db.executescript("PRAGMA temp_store = MEMORY; PRAGMA auto_vacuum = FULL")
        db.execute("REINDEX")  # a missing entry would stop all servers when its row is deleted
        db.execute("VACUUM INTO ?", (str(copy),))
    pages.unlink()


def _open_source(file: Path) -> sqlite3.Connection:
    """Open a file so that reading changes nothing, and leaves nothing beside it."""
    file = file.resolve()
    # A writer would apply a log that it finds. But only a writer deletes the empty one it creates.
    has_log = any(Path(f"{file}{suffix}").exists() for suffix in ("-wal", "-journal"))
    return sqlite3.Connection(f"{file.as_uri()}?mode={'ro' if has_log else 'rw'}", uri=True)


def _adopt(path: Path, kind: type[Database]) -> int:
    """Check that a file keeps the rules of a `Database`, add our table, and return its version."""
    with closing(sqlite3.Connection(path)) as db:
        call_prepare(kind.prepare_connection, db)

        def run(sql: str, *parameters: Any) -> list[Any]:
            return db.execute(sql, parameters).fetchall()

        tables = dict(run("SELECT name, sql FROM sqlite_schema WHERE type = 'table'"))
        if problem := (
            index_problem(run, added_functions(run))
            or schema_problem(list(tables.values()), set())
            or dangling_problem(run)
            or merge_problem(run, (name for name in tables if name.endswith("_config")))
        ):
            raise sqlite3.NotSupportedError(problem)
        if run(last_rowid_query(run)):
            raise sqlite3.NotSupportedError(ROWID_RESERVED)
        check_foreign_keys(db.execute("PRAGMA foreign_key_check").fetchmany(1))
        version = _version_of(db)
        db.executescript("DROP TABLE IF EXISTS quorum_state; DROP VIEW IF EXISTS quorum_version")
        create_state_table(run, None, version)
        db.commit()
    return version


def _version_of(db: sqlite3.Connection) -> int:
    """Return the version of an exported file, or of a server's own file; else 1."""
    queries = {
        "quorum_version": "SELECT * FROM quorum_version",
        "quorum_state": VERSION_QUERY,
    }
    for (name,) in db.execute("SELECT name FROM sqlite_schema").fetchall():
        if name in queries:
            return int(db.execute(queries[name]).fetchall()[0][0])
    return 1
