"""The marker file that `quorum accept` writes to tell a server to trust its state.

The file is a copy of the `AppliedRecord`, so it identifies the incident that the operator saw and
has no effect once the server has moved on.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from quorum.storage import Storage
from quorum.storage._applied_record import AppliedRecord, unpack_record
from quorum.storage._journal_files import APPLIED_FILE

ACCEPTED_FILE: Final = "accepted"


def accept(directory: Path) -> None:
    """Accept the current state of the server with this directory. Raise `OSError`."""
    file = directory / ACCEPTED_FILE
    file.write_bytes((directory / APPLIED_FILE).read_bytes())
    file.chmod(0o644)  # the server must be able to read it, even after `sudo` with a strict umask


async def load_accepted(storage: Storage) -> AppliedRecord | None:
    """Return the record that an operator accepted most recently, if any."""
    if (directory := directory_of(storage)) is None:
        return None
    try:
        return unpack_record(await trio.Path(directory, ACCEPTED_FILE).read_bytes())
    except FileNotFoundError:
        return None


async def forget_accepted(storage: Storage) -> None:
    """Delete the file, because a quiet cluster could repeat the very same incident."""
    if directory := directory_of(storage):
        await trio.Path(directory, ACCEPTED_FILE).unlink(missing_ok=True)


def directory_of(storage: Storage) -> Path | None:
    """Return the data directory; None for a storage in memory, or on a simulated disk."""
    folder = storage.state_directory
    return folder and folder.parent
