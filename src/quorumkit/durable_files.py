"""Small files that survive a power cut."""

from __future__ import annotations

import os
from pathlib import Path

from quorumkit.system import open_file, sync_directory, sync_file


def check_replaceable(path: Path) -> None:
    """Raise `OSError` for a link, a pipe or a device: renaming a file to it would destroy it."""
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise OSError(
            f"{path} is a link, a directory, a pipe or a device, so nothing was written: give the "
            f"path of an ordinary file"
        )


def write_durably(path: Path, data: bytes, *, mode: int = 0o644) -> None:
    """Replace a file such that after a power cut it is the old one or the new one.

    Raises:
        OSError: the file is the old one.

    """
    temporary = path.with_name(f"{path.name}.tmp")
    descriptor = open_file(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        sync_file(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def fixed_path(path: str | os.PathLike[str]) -> Path:
    """Return a path that outlasts a change of the working directory, with `~` expanded."""
    return Path(path).expanduser().absolute()
