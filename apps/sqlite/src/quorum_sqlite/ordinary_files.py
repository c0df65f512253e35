"""Moves a database from an ordinary `.sqlite` file into a running cluster, and back."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorum_sqlite.protocol import PAGE
from quorumkit import note_progress

TIMEOUT: Final = 30.0
"""Seconds to wait for a majority, and for other writers."""

EXPORT_TIMEOUT: Final = 5.0
"""Seconds to wait for a majority, before the local copy is exported."""

STEP_PAGES: Final = 1024
"""The number of pages copied between two progress reports."""


def import_file(file: Path, database: Path, *, replace: bool) -> None:
    """Replace the cluster's database with the contents of a file, in one transaction."""
    with closing(_open_file(file)) as source, _open_cluster(database, TIMEOUT) as cluster:
        note_progress(f"checking {file}")
        _check_structure(source, file)
        if not replace and cluster.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
            raise ValueError("the cluster's database is not empty: add --replace to overwrite it")
        if source.execute("PRAGMA page_size").fetchone() == (PAGE,):
            return _copy(source, cluster)
        with TemporaryDirectory(dir=database if database.is_dir() else database.parent) as folder:
            note_progress(f"converting {file} to pages of {PAGE} bytes")
            source.execute(f"PRAGMA page_size = {PAGE}")
            source.execute("VACUUM INTO ?", (f"{folder}/converted",))
            with closing(sqlite3.connect(f"{folder}/converted")) as converted:
                return _copy(converted, cluster)


def export_file(database: Path, file: Path) -> bool:
    """Save the database as it is at one moment. Writers are not blocked.

    Return False if no majority has confirmed that this server's copy is current.
    """
    if os.path.lexists(file):
        raise ValueError(f"{file} exists: choose another name")
    with _open_cluster(database, EXPORT_TIMEOUT) as cluster:
        if _is_readable(cluster):
            _save(cluster, file)
            return True
    with _open_cluster(database, 0, "salvage=1") as local:
        if local.execute("PRAGMA page_count").fetchone() == (0,):
            raise ValueError("this server has no data, and reaches no majority: try another one")
        _save(local, file)
        return False


def _is_readable(cluster: sqlite3.Connection) -> bool:
    try:
        cluster.executescript("BEGIN; PRAGMA schema_version")
    except sqlite3.OperationalError:
        return False
    return True


def _save(cluster: sqlite3.Connection, file: Path) -> None:
    with TemporaryDirectory(dir=file.parent) as folder:
        unfinished = Path(folder, file.name)
        unfinished.touch(0o600)
        with closing(sqlite3.connect(unfinished)) as copy:
            _copy(cluster, copy)
        unfinished.replace(file)


def _open_file(file: Path) -> sqlite3.Connection:
    if not file.is_file():  # SQLite would create it
        raise ValueError(f"{file} is not a file: name the SQLite database that you want to import")
    return sqlite3.connect(file)


def _check_structure(source: sqlite3.Connection, file: Path) -> None:
    """Refuse a damaged file. One that needs the application's own functions cannot be checked."""
    try:
        (problem,) = source.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_ERROR:  # such as "unknown function"
            return
        raise ValueError(f"{file} cannot be read: {error}") from error
    if problem != "ok":
        raise ValueError(f"{file} is damaged ({problem}): repair it with SQLite's `.recover`")


@contextmanager
def _open_cluster(database: Path, timeout: float, query: str = "") -> Iterator[sqlite3.Connection]:
    """Connect, and add the server's reason to any error in the block."""
    problem = f"{database} is not the --database or the directory of a server: start that first"
    uri = f"{database.resolve().as_uri()}?mode=rw&{query}"
    try:
        cluster = sqlite3.connect(uri, timeout=timeout, uri=True)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_PERM:
            problem = f"this user lacks the permission to read {database} or {database}-quorum"
        raise ValueError(problem) from error
    with closing(cluster):
        if not cluster.execute("PRAGMA quorum_error").fetchall():
            raise ValueError(problem)
        try:
            yield cluster
        except sqlite3.OperationalError as error:
            (reason,) = cluster.execute("PRAGMA quorum_error").fetchone()
            if not reason:
                raise
            raise sqlite3.OperationalError(f"{error}: {reason}") from error


def _copy(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    def after_step(status: int, remaining: int, total: int) -> None:
        if status == sqlite3.SQLITE_BUSY:  # Python would repeat the step for ever
            raise sqlite3.OperationalError("database is locked")
        if remaining > STEP_PAGES:
            note_progress("copying", (total - remaining) * PAGE, total * PAGE)
        else:  # the last step waits until the target has stored all pages
            note_progress(f"committing {total * PAGE / 1e6:.0f} MB")

    if not source.in_transaction:  # otherwise each write to the source would restart the copy
        source.executescript("BEGIN; PRAGMA schema_version")
    source.backup(target, pages=STEP_PAGES, progress=after_step)
