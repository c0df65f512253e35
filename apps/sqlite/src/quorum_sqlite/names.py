"""The name under which an application opens the database. `names.h` is the extension's side.

The file of that name is a *marker*: a short text file that plain SQLite refuses to open. The server
puts a *pointer* next to it, with two lines: the full name, and the server's directory. A copy of
either file therefore leads nowhere, and the name stays replicated if the marker is overwritten or
deleted. A new disk has neither file, and there only the application's own `declare` protects the
name.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from quorumkit import write_durably

POINTER_SUFFIX: Final = "-quorum"

DECLARED_VARIABLE: Final = "SQLITE_REPLICATED_NAMES"
"""Has a line for each declared name. The prefix `QUORUM_` is reserved for a server's settings."""

MARKER_START: Final = b"This file stands for a replicated SQLite database"
MARKER: Final = MARKER_START + (
    b", and has no data.\n"
    b"A copy of it is not a backup. NAME below is the name of the original.\n\n"
    b"To make a backup:   quorum-sqlite export NAME backup.sqlite3\n"
    b"To load a backup:   quorum-sqlite import --replace backup.sqlite3 NAME\n"
    b"To open it:         quorum-sqlite run -- sqlite3 NAME\n"
)


def declare(database: str | Path) -> str:
    """Declare that a file name refers to a replicated database, and return its absolute path.

    From now on this process never opens the name as a local database, even if it starts before its
    server on a new disk. Statements wait for the server whose `--database` is this name. The file
    is created if it is missing, so that the application does not mistake its database for a new
    one.

    Raises:
        FileExistsError: a file with other content has this name. It is left untouched.
        PermissionError: this user may not read the file, or the `-quorum` file next to it.
        OSError: the file cannot be created.

    """
    path = Path(database).resolve()
    if not (path.is_dir() or _points_to(path, path)):  # a server's directory may be moved aside
        create_marker(path)
    declared = os.environ.get(DECLARED_VARIABLE, "")
    if str(path) not in declared.splitlines():
        os.environ[DECLARED_VARIABLE] = f"{declared}{path}\n"
    return str(path)


def write_pointer(database: Path, directory: Path) -> None:
    """Lead the connections to this name to the server of this directory."""
    database = database.resolve()
    directory = directory.resolve()
    if not _points_to(database, directory):
        _write_atomically(*_pointer_file(database, directory))


def _pointer_file(database: Path, directory: Path) -> tuple[Path, bytes]:
    return Path(f"{database}{POINTER_SUFFIX}"), os.fsencode(f"{database}\n{directory}\n")


def _points_to(database: Path, directory: Path) -> bool:
    file, content = _pointer_file(database, directory)
    return file.exists() and file.read_bytes() == content


def create_marker(path: Path) -> None:
    """Write the marker if it is missing. Raise `FileExistsError` rather than hide any data."""
    if _has_data(path):
        with path.open("rb") as file:
            if file.read(len(MARKER_START)) == MARKER_START:
                return
    for leftover in (path, Path(f"{path}-wal"), Path(f"{path}-journal")):
        if _has_data(leftover):
            raise FileExistsError(
                f"{leftover} has local data, but {path.name} is to be replicated. Stop the "
                "application, and move the database to another folder, together with its -wal or "
                "-journal file. Start the server, and load the data with `quorum-sqlite import`"
            )
    path.parent.mkdir(parents=True, exist_ok=True)
    _write_atomically(path, MARKER)


def _has_data(path: Path) -> bool:
    return path.exists() and path.stat().st_size > 0


def _write_atomically(path: Path, content: bytes) -> None:
    """Write a file atomically, because plain SQLite would take an empty one for a database."""
    write_durably(path, content, mode=0o666, shared=True)  # the umask decides, as with `open`
