"""The marker file that `quorum init` writes to tell a server to bootstrap a cluster.

The file lives in the data directory and is consumed by the next start. A server that loses its disk
therefore does not bootstrap a second cluster, even though its settings are unchanged.
"""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Final

from quorum._core.log import Log
from quorum.errors import AlreadyBootstrapped, ConfigError, StorageError
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import first_segment_header, read_segments
from quorum.storage._recovery import recover
from quorumkit._durable_files import absolute_path, write_durably

INIT_FILE: Final = "bootstrap-requested"

_INIT_FILES: Final = (INIT_FILE, "found-a-cluster")
"""The second name is in directories that 0.9 has prepared."""


def init(data_dir: str | Path) -> None:
    """Make the next server started in this directory bootstrap a new single-server cluster.

    Call this once per cluster, on one machine, as the user that runs the server. Never call it on
    every start: losing the disk would then create a second cluster. The other servers use `join`.

    Raises:
        ConfigError: the path is empty, or already belongs to a cluster; nothing was changed.
        StorageError: a server is using the directory, or its journal is corrupt.
        OSError: the directory is not writable.

    """
    if data_dir == "":  # as from an unset variable; `Path` would take the working directory
        raise ConfigError("data_dir is empty: give the path of a directory")
    path = absolute_path(data_dir)
    RealDisk().make_directory(path)
    if not is_new(path):
        _discard_unused_journal(path)
    write_durably(path / INIT_FILE, b"The next server in this directory bootstraps a cluster.\n")


def is_bootstrap_requested(directory: Path) -> bool:
    """Return whether `init` has been called for the next start."""
    # Unlike `Path.exists`, this leaves it to the storage to report a lack of permissions.
    return any(os.path.exists(directory / name) for name in _INIT_FILES)  # noqa: PTH110


def remove_init_file(directory: Path) -> None:
    """Delete the file, once it has had its effect or is not needed."""
    if is_bootstrap_requested(directory):
        for name in _INIT_FILES:
            (directory / name).unlink(missing_ok=True)


def is_new(directory: Path) -> bool:
    """Return whether it is certain that no server has ever started in this directory."""
    try:
        return not any(name.startswith("journal-") for name in RealDisk().names(directory))
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def _stored_log(directory: Path) -> Log | None:
    """Return the log of a stopped server; None if it has no journal with a readable header."""
    if (header := first_segment_header(RealDisk(), directory)) is None:
        return None
    segments = read_segments(RealDisk(), directory)
    path = str(directory)
    recovery = recover(segments, node=header.node, cluster=header.cluster, directory=path)
    recovered = recovery.replay.recovered()
    return Log(recovered.mark, recovered.entries, recovered.base_term)


def _discard_unused_journal(directory: Path) -> None:
    """Delete the journal of a server that has only waited to be added, and refuse any other."""
    try:
        lock = RealDisk().lock(directory / "lock")
    except BlockingIOError:
        raise StorageError(f"a server is using {directory}: stop it first") from None
    with closing(lock):
        log = _stored_log(directory)
        if log is None or log.last_index or log.members.everyone:
            raise AlreadyBootstrapped(
                f"{directory} belongs to a cluster already, and was not changed: just start its "
                f"server. For a new cluster, use another directory"
            )
        for segment in directory.glob("journal-*"):
            segment.unlink()
