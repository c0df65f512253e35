"""A simulated disk that can fail, for tests of the journal and of everything that uses it.

It tracks for each file, and for the names of files, what was written and what was synced. So a test
can stop at any operation and examine every disk that a power cut could leave behind.

It treats failed syncs as Linux does (Rebello et al., "Can Applications Recover from fsync
Failures?", ATC 2020): the data stays readable, counts as written, and no later sync writes it. It
reaches the disk only if the program writes it again.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

from attrs import define, field

_Writes: TypeAlias = list[tuple[int, bytes | None]]
"""Writes (offset, data) and truncations (size, None), in order."""

_Fate: TypeAlias = Callable[[_Writes], _Writes]
"""Returns the part of some writes that a power cut leaves on the disk."""


class PowerCut(OSError):
    """The machine is off: this operation and all later ones do not happen."""


class _Inode:
    def __init__(self, content: bytes | bytearray = b"") -> None:
        self.content = bytearray(content)
        """The bytes that a program reads."""
        self.durable = bytearray(content)
        """The bytes on the disk if none of the data of failed syncs reached it."""
        self.durable_with_lost = bytearray(content)
        """The bytes on the disk if all data of failed syncs reached it."""
        self.pending: _Writes = []
        """Writes that were not synced."""

    def write(self, offset: int, data: bytes | None) -> None:
        _apply(self.content, [(offset, data)])
        self.pending.append((offset, data))

    def synced(self) -> None:
        _apply(self.durable, self.pending)
        self.sync_failed()

    def sync_failed(self) -> None:
        _apply(self.durable_with_lost, self.pending)
        self.pending = []

    def survivor(self, fate: _Fate, *, lost: bool) -> _Inode:
        """Return the file after a power cut."""
        file = _Inode(self.durable if lost else self.durable_with_lost)
        writes = fate(self.pending)
        for content in (file.content, file.durable, file.durable_with_lost) if writes else ():
            _apply(content, writes)
        return file


def _apply(content: bytearray, writes: _Writes) -> None:
    for offset, data in writes:
        if data is None:
            del content[offset:]
        else:
            content.extend(bytes(max(0, offset - len(content))))
            content[offset : offset + len(data)] = data


@define(eq=False)
class _FaultyFile:
    disk: FaultyDisk
    inode: _Inode

    def write_at(self, data: bytes, offset: int) -> None:
        self.disk.check_space(offset + len(data) - len(self.inode.content))
        self.inode.write(offset, data)
        self.disk.reached("write")

    def allocate(self, size: int, offset: int) -> None:
        self.write_at(bytes(size), offset)

    def sync(self) -> None:
        try:
            self.disk.reached("sync")
        except PowerCut:
            raise
        except OSError:
            self.inode.sync_failed()
            raise
        self.inode.synced()

    def close(self) -> None:
        pass


@define(eq=False)
class _FaultySource:
    content: bytes

    @property
    def size(self) -> int:
        return len(self.content)

    def read_at(self, size: int, offset: int) -> bytes:
        return self.content[offset : offset + size]

    def close(self) -> None:
        pass


@define(eq=False)
class _FaultyLock:
    held: set[Path]
    path: Path

    def close(self) -> None:
        self.held.discard(self.path)


@define(eq=False)
class FaultyDisk:
    """A simulated disk that loses data that was not synced (see `quorum.storage._disk.Disk`).

    `before` is called with the name and the number (from 1) of each operation. If it raises an
    OSError, the operation fails with it. If it raises `PowerCut`, nothing happens on this disk any
    more, and `survivors` returns the disks that may be left. A write that fails may still have
    written its data.
    """

    before: Callable[[str, int], None] = lambda _name, _number: None
    operations: int = 0
    space: int | None = None
    """The bytes that all files may have together; None: the disk is never full."""
    _off: bool = False
    _names: dict[Path, _Inode] = field(factory=dict)
    _durable_names: dict[Path, _Inode] = field(factory=dict)
    _held: set[Path] = field(factory=set)

    def reached(self, name: str) -> None:
        """Count an operation, and let `before` fail it."""
        self.operations += 1
        try:
            self.before(name, self.operations)
        except PowerCut:
            self._off = True
            raise

    def check_space(self, growth: int) -> None:
        """Raise OSError if the files would become larger than the disk."""
        if self.space is None or growth <= 0:
            return
        if growth + sum(len(inode.content) for inode in self._names.values()) > self.space:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def kill(self) -> None:
        """Simulate that the process is killed: the system releases its locks."""
        self._held.clear()

    def survivors(self, *, sector: int = 512) -> Iterator[FaultyDisk]:
        """Yield the disks that a power cut at this moment may leave behind.

        Unsynced data may survive completely, not at all, as only the last write to each file, as a
        part of that write, or without one sector. Data whose sync failed, and new names, may or may
        not survive. Removed files are all gone, all back, or one of them is back.
        """
        pending = [inode.pending[-1] for inode in self._names.values() if inode.pending]
        longest = max((len(piece) for _, piece in pending if piece is not None), default=0)
        cuts = {1, 20, 40, longest // 2, longest - 2, longest - 1}
        fates: list[_Fate] = [lambda _: [], lambda pending: pending, lambda pending: pending[-1:]]
        fates += [_cut(size) for size in sorted(cuts) if 0 < size < longest]
        fates += [_lacking(number, sector) for number in range(longest // sector + 2)]
        removed = self._durable_names.keys() - self._names.keys()
        back = [{**self._names, path: self._durable_names[path]} for path in sorted(removed)]
        failed = any(inode.durable != inode.durable_with_lost for inode in self._names.values())
        for names in (self._names, self._durable_names, *back):
            for lost in (True, False) if failed else (True,):
                for fate in fates:
                    found = {path: node.survivor(fate, lost=lost) for path, node in names.items()}
                    yield _disk(found)

    def make_directory(self, path: Path) -> None:
        """See `Disk`."""

    def lock(self, path: Path) -> _FaultyLock:
        """See `Disk`."""
        if path in self._held:
            raise BlockingIOError
        self._held.add(path)
        return _FaultyLock(self._held, path)

    def names(self, directory: Path) -> list[str]:
        """See `Disk`."""
        return sorted(path.name for path in self._names if path.parent == directory)

    def read(self, path: Path) -> bytes:
        """See `Disk`."""
        if path not in self._names:
            raise FileNotFoundError(path)
        return bytes(self._names[path].content)

    def open(self, path: Path) -> _FaultySource:
        """See `Disk`."""
        return _FaultySource(self.read(path))

    def put(self, path: Path, content: bytes) -> None:
        """Replace the content of a file durably, for example by damaged data."""
        self._names[path] = self._durable_names[path] = _Inode(content)

    def create(self, path: Path) -> _FaultyFile:
        """See `Disk`."""
        self._names[path] = _Inode()
        self.reached("create")
        return _FaultyFile(self, self._names[path])

    def reopen(self, path: Path) -> _FaultyFile:
        """See `Disk`."""
        if path not in self._names:
            raise FileNotFoundError(path)
        return _FaultyFile(self, self._names[path])

    def rename(self, source: Path, target: Path) -> None:
        """See `Disk`."""
        self._names[target] = self._names.pop(source)
        self.reached("rename")

    def truncate(self, path: Path, size: int) -> None:
        """See `Disk`."""
        self._names[path].write(size, None)
        self.reached("truncate")

    def remove(self, path: Path) -> None:
        """See `Disk`."""
        if path not in self._names:
            raise FileNotFoundError(path)
        if not self._off:  # after a power cut a program cannot clean up
            del self._names[path]
        self.reached("remove")

    def sync_directory(self, directory: Path) -> None:
        """See `Disk`."""
        self.reached("sync_directory")
        self._durable_names = {
            path: inode
            for path, inode in {**self._durable_names, **self._names}.items()
            if path.parent != directory or path in self._names
        }


def _cut(size: int) -> _Fate:
    """Only the first bytes of the last write are left."""

    def fate(pending: _Writes) -> _Writes:
        return [
            *pending[:-1],
            *((offset, piece and piece[:size]) for offset, piece in pending[-1:]),
        ]

    return fate


def _lacking(number: int, sector: int) -> _Fate:
    """One sector of the last write is missing; they are counted from its first one."""

    def fate(pending: _Writes) -> _Writes:
        if not pending:
            return pending
        *others, (offset, piece) = pending
        if piece is None:
            return pending
        low = max(0, (offset // sector + number) * sector - offset)
        high = (offset // sector + number + 1) * sector - offset
        return [*others, (offset, piece[:low]), (offset + high, piece[high:])]

    return fate


def _disk(names: dict[Path, _Inode]) -> FaultyDisk:
    disk = FaultyDisk()
    disk._names, disk._durable_names = names, dict(names)
    return disk
