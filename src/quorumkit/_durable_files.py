"""Small files that survive a power failure."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from quorumkit._system import open_file, sync_directory, sync_file


def check_replaceable(path: Path) -> None:
    """Raise `OSError` for a link, a pipe or a device: renaming a file to it would destroy it."""
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise OSError(
            f"{path} is a link, a directory, a pipe or a device: give the path of an ordinary file"
        )


def temporary_path(path: Path) -> Path:
    """Return a random sibling path that collides with no user file or other writer."""
    return path.with_name(f"{path.name}.{os.urandom(6).hex()}.new")


def write_durably(path: Path, data: bytes, *, mode: int = 0o644, shared: bool = False) -> None:
    """Replace a file atomically, so that a power failure leaves the old or the new contents.

    If the directory is `shared` with other programs, the temporary file gets a random name.
    Otherwise its name is fixed, so that crashes do not accumulate leftovers. In that case, writers
    must take turns, and each should gather its data only once its turn has come.

    Raises:
        OSError: the file still has its old contents.

    """
    temporary = temporary_path(path) if shared else path.with_name(f"{path.name}.tmp")
    try:
        descriptor = open_file(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        temporary.replace(path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    sync_directory(path.parent)


def absolute_path(path: str | os.PathLike[str]) -> Path:
    """Return a path that outlasts a change of the working directory, with `~` expanded."""
    return Path(path).expanduser().absolute()
