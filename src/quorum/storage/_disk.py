"""The file operations that a journal needs, as a protocol, so that tests can inject faults.

`RealDisk` uses the operating system. The `FaultyDisk` in our tests loses data that was not synced,
tears writes and fails on demand. All calls block, and any of them may raise OSError.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from quorumkit import _system as system


class File(Protocol):
    """A file that is open for writing."""

    def write_at(self, data: bytes, offset: int) -> None:
        """Write all of the data at this offset."""
        ...

    def allocate(self, size: int, offset: int) -> None:
        """Extend the file by zeros that take space, if possible without writing them."""
        ...

    def sync(self) -> None:
        """Return when all written data, and the file's size, are durable."""
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class Source(Protocol):
    """A file that is open for reading; it stays readable after it was removed."""

    @property
    def size(self) -> int:
        """The size of the file in bytes."""
        ...

    def read_at(self, size: int, offset: int) -> bytes:
        """Return `size` bytes from this offset, or fewer if the file ends first."""
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class Lock(Protocol):
    """A lock that this process holds."""

    def close(self) -> None:
        """Release the lock."""
        ...


class Disk(Protocol):
    """A file system."""

    def make_directory(self, path: Path) -> None:
        """Make a directory and its parents durably, unless they exist."""
        ...

    def lock(self, path: Path) -> Lock:
        """Lock this file, and create it if needed; raise BlockingIOError if it is locked."""
        ...

    def names(self, directory: Path) -> list[str]:
        """Return the names of the files in this directory, sorted."""
        ...

    def read(self, path: Path) -> bytes:
        """Return the whole content of a file."""
        ...

    def open(self, path: Path) -> Source:
        """Open a file for reading; raise FileNotFoundError if it does not exist."""
        ...

    def create(self, path: Path) -> File:
        """Create an empty file, and open it for writing; it replaces an existing one."""
        ...

    def reopen(self, path: Path) -> File:
        """Open an existing file for writing, with its content."""
        ...

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file; it replaces an existing `target`."""
        ...

    def truncate(self, path: Path, size: int) -> None:
        """Truncate a file to this size."""
        ...

    def remove(self, path: Path) -> None:
        """Remove a file."""
        ...

    def sync_directory(self, directory: Path) -> None:
        """Make all changes to this directory's entries durable."""
        ...


def commit_file(disk: Disk, file: File, path: Path, name: str, *, sync: bool) -> None:
    """Make a complete file durable under its final name; a crash leaves all of it or nothing."""
    if sync:
        file.sync()
    disk.rename(path, path.with_name(name))
    if sync:
        disk.sync_directory(path.parent)


class _RealFile:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write_at(self, data: bytes, offset: int) -> None:
        written = system.write_at(self._descriptor, data, offset)
        while written < len(data):  # a signal, or more than the system writes at once
            with memoryview(data) as view:
                written += system.write_at(self._descriptor, view[written:], offset + written)

    def allocate(self, size: int, offset: int) -> None:
        if sys.platform == "linux":
            with suppress(OSError):  # not every file system can; a full one fails again below
                return os.posix_fallocate(self._descriptor, offset, size)
        return self.write_at(bytes(size), offset)

    def sync(self) -> None:
        system.sync_file(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class _RealSource:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.size = os.fstat(descriptor).st_size

    def read_at(self, size: int, offset: int) -> bytes:
        parts: list[bytes] = []
        while size > 0 and (data := system.read_at(self._descriptor, size, offset)):
            parts.append(data)
            size = size - len(data)
            offset = offset + len(data)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def close(self) -> None:
        os.close(self._descriptor)


class RealDisk:
    """Files of the operating system; only their owner can read new ones."""

    def make_directory(self, path: Path) -> None:
        """See `Disk.make_directory`."""
        if path.is_dir():
            return
        self.make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(path.parent)

    def lock(self, path: Path) -> Lock:
        """See `Disk.lock`. The system releases it when the process exits."""
        return system.lock_file(path)

    def names(self, directory: Path) -> list[str]:
        """See `Disk.names`."""
        return sorted(path.name for path in directory.iterdir())

    def read(self, path: Path) -> bytes:
        """See `Disk.read`."""
        return path.read_bytes()

    def open(self, path: Path) -> Source:
        """See `Disk.open`."""
        return _RealSource(system.open_file(path, os.O_RDONLY))

    def create(self, path: Path) -> File:
        """See `Disk.create`."""
        return _RealFile(system.open_file(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC))

    def reopen(self, path: Path) -> File:
        """See `Disk.reopen`."""
        return _RealFile(system.open_file(path, os.O_RDWR))

    def rename(self, source: Path, target: Path) -> None:
        """See `Disk.rename`."""
        source.replace(target)

    def truncate(self, path: Path, size: int) -> None:
        """See `Disk.truncate`."""
        os.truncate(path, size)

    def remove(self, path: Path) -> None:
        """See `Disk.remove`."""
        path.unlink()

    def sync_directory(self, directory: Path) -> None:
        """See `Disk.sync_directory`."""
        system.sync_directory(directory)
