"""Converts between ordinary SQLite files and the backups of a cluster."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from quorum.core.messages import Members, SnapshotMark
from quorum.errors import ConfigError, StorageError
from quorum.sqlite.database import Database
from quorum.sqlite.machine import create_state_table
from quorum.sqlite.rules import ROWID_RESERVED, check_foreign_keys, last_rowid_query, schema_problem
from quorum.storage import CHUNK_BYTES
from quorum.storage.disk import RealDisk
from quorum.storage.snapshot_file import Draft
from quorum.trio.backup_file import open_backup


def import_file(file: str | Path, backup: str | Path, kind: type[Database] = Database) -> None:
    """Turn an ordinary SQLite file into a backup, which `quorum.backup.restore` takes.

    The file is only read. Its tables become version 1, so the class's `schema` is not run: it
    should create the same tables, for tests.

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
            _adopt(copy, kind)
        except sqlite3.Error as error:
            raise ConfigError(f"{file} cannot be imported, nothing was written: {error}") from error
        mark = SnapshotMark(index=1, term=1, members=Members(voters=("imported",)))
        draft = Draft(RealDisk(), backup.with_name(f"{backup.name}.new"), mark, sync=True)
        try:
            with copy.open("rb") as source:
                while chunk := source.read(CHUNK_BYTES):
                    draft.write(chunk)
            draft.save(backup.name)
        finally:
            draft.discard()


def export_file(backup: str | Path, file: str | Path) -> None:
    """Turn the backup of a `Database` into an ordinary SQLite file, which must not exist.

    Raises:
        StorageError: the backup is damaged, or is not that of a database; nothing was written.
        OSError: a file cannot be read or written.

    """
    file, disk = Path(file), RealDisk()
    with _scratch_file(file) as copy:
        try:
            with open_backup(Path(backup)) as (_, chunks), copy.open("wb") as target:
                target.writelines(chunks)
            with closing(sqlite3.Connection(copy)) as db:
                db.executescript("PRAGMA journal_mode = DELETE; DROP TABLE quorum_state")
        except sqlite3.Error as error:
            raise StorageError(f"{backup} is not the backup of a database: {error}") from error
        with closing(disk.reopen(copy)) as written:
            written.sync()
        disk.rename(copy, file)
        disk.sync_directory(file.parent)


@contextmanager
def _scratch_file(result: Path) -> Iterator[Path]:
    """Yield a name in a temporary folder beside a result, which is never overwritten."""
    if result.exists():
        raise FileExistsError(f"{result} exists, and was not changed: choose another name")
    with TemporaryDirectory(dir=result.parent) as folder:
        yield Path(folder, "database")


def _copy_compactly(file: Path, copy: Path, kind: type[Database]) -> None:
    with closing(sqlite3.Connection(f"{file.absolute().as_uri()}?mode=ro", uri=True)) as db:
        kind.prepare_connection(db)
        db.execute("PRAGMA temp_store = MEMORY")
        db.row_factory = None
        if db.execute("PRAGMA auto_vacuum").fetchall() == [(0,)]:
            db.execute("PRAGMA auto_vacuum = FULL")  # this changes only the copy
        db.execute("VACUUM INTO ?", (str(copy),))


def _adopt(path: Path, kind: type[Database]) -> None:
    """Check that a file keeps the rules of a `Database`, and add our table."""
    with closing(sqlite3.Connection(path)) as db:
        kind.prepare_connection(db)
        db.row_factory, db.text_factory = None, str
        definitions = db.execute("SELECT sql FROM sqlite_schema WHERE type = 'table'").fetchall()
        if problem := schema_problem([sql for (sql,) in definitions], set()):
            raise sqlite3.NotSupportedError(problem)
        if db.execute(last_rowid_query(lambda sql: db.execute(sql).fetchall())).fetchall():
            raise sqlite3.NotSupportedError(ROWID_RESERVED)
        check_foreign_keys(db.execute("PRAGMA foreign_key_check").fetchmany(1))
        db.execute("PRAGMA auto_vacuum = FULL")  # it may have been incremental
        db.execute("DROP TABLE IF EXISTS quorum_state")  # it may be the file of a server
        create_state_table(lambda sql, *values: db.execute(sql, values), None)
        db.commit()
