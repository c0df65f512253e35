"""Moves a database from an ordinary `.sqlite` file into a running cluster, and back."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorum_sqlite.protocol import PAGE, SOCKET_NAME

TIMEOUT: Final = 30.0
"""Seconds to wait for a majority, and for other writers."""


def import_file(file: Path, directory: Path, *, replace: bool) -> None:
    """Make the content of a file that of the cluster, in one transaction."""
    with closing(_open_file(file)) as source, _open_cluster(directory) as cluster:
        _check_structure(source, file)
        if not replace and cluster.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
            raise ValueError("the cluster's database is not empty: add --replace to overwrite it")
        if source.execute("PRAGMA page_size").fetchone() == (PAGE,):
            return _copy(source, cluster)
        with TemporaryDirectory(dir=directory / "state") as folder:
            source.execute(f"PRAGMA page_size = {PAGE}")
            source.execute("VACUUM INTO ?", (f"{folder}/converted",))
            with closing(sqlite3.connect(f"{folder}/converted")) as converted:
                return _copy(converted, cluster)


def export_file(directory: Path, file: Path) -> None:
    """Save the cluster's database as it is at one moment. Writers go on meanwhile."""
    if os.path.lexists(file):
        raise ValueError(f"{file} exists: choose another name")
    with _open_cluster(directory) as cluster, TemporaryDirectory(dir=file.parent) as folder:
        unfinished = Path(folder, file.name)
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
def _open_cluster(directory: Path) -> Iterator[sqlite3.Connection]:
    """Connect, and add the server's reason to any error in the block."""
    if not (directory / "state" / SOCKET_NAME).exists():
        raise ValueError(f"{directory} is not the directory of a server: start the server first")
    with closing(sqlite3.connect(directory, timeout=TIMEOUT)) as cluster:
        try:
            yield cluster
        except sqlite3.OperationalError as error:
            (reason,) = cluster.execute("PRAGMA quorum_error").fetchone()
            if not reason:
                raise
            raise sqlite3.OperationalError(f"{error}: {reason}") from error


def _copy(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    def refuse_to_wait(status: int, _remaining: int, _total: int) -> None:
        if status == sqlite3.SQLITE_BUSY:  # Python would repeat the step for ever
            raise sqlite3.OperationalError("database is locked")

    source.backup(target, progress=refuse_to_wait)
