"""The snapshot file, which preserves a member's peers and counters across restarts.

The file is a hint. Without it nothing is lost, but a restarted member needs a seed and its messages
are accepted a little later. Records are appended, and the file is rewritten when it grows too
large::

    RUMS2 ⏎
    length(4) crc32(4) [kind, field, …]          a CBOR item for each record

    [0, cluster, name]        the owner of the file; always the first record
    [1, name, host, port]     a member that was alive or had failed; contacted after a restart
    [2, name]                 a member that has left or was reaped; not contacted
    [3, incarnation, clock]   the owner's own numbers; it continues with larger ones
    [4]                       the owner has left
    [5, name, series, count, clock]
                              the user events that the owner has delivered; a count of 0 removes it

Appended records are not fsynced; a rewritten file is. If the process dies during a write, the last
record is incomplete; if the machine crashes, more may be missing. Reading stops at the first
corrupt record, and the ones before it are used. A rewrite goes to a temporary file, which then
replaces the original.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias
from zlib import crc32

import cbor2
from attrs import astuple, define, field

from quorumkit._net.versions import check_header
from quorumkit._system import sync_directory, sync_file
from rumor._core.messages import Address, EventCount, Incarnation, Name
from rumor._errors import ConfigError, ProtocolError
from rumor.wire._codec import loads
from rumor.wire._fields import check_address, check_name, check_natural

MAGIC: Final = b"RUMS2\n"
HEAD_BYTES: Final = 8
RECORD_BYTES_MAX: Final = 1_024
COMPACT_BYTES_MIN: Final = 128 * 1024
"""A file is rewritten if it is longer than this, and twice as long as after the last rewrite."""

OWNER, MEMBER, REMOVED, INCARNATION_AND_CLOCK, LEFT, COUNT = range(6)
Record: TypeAlias = tuple[Any, ...]


@define
class Snapshot:
    """The contents of a file."""

    cluster: str = ""
    name: Name = ""
    members: dict[Name, Address] = field(factory=dict)
    """Members to contact, in the order in which they were first seen."""
    incarnation: Incarnation = 0
    clock: int = 0
    counts: dict[tuple[Name, int], EventCount] = field(factory=dict)
    """The counts of user events, by name and series."""
    has_left: bool = False
    records: int = 0

    def apply(self, record: Record) -> None:
        """Apply one record, or raise :class:`~rumor.ProtocolError`."""
        match record:
            case (0, str(cluster), name) if self.records == 0:
                self.name = check_name(name)
                self.cluster = cluster
            case (1, name, host, port) if self.records:
                self.members[check_name(name)] = check_address([host, port])
            case (2, name) if self.records:
                self.members.pop(check_name(name), None)
            case (3, incarnation, clock) if self.records:
                self.incarnation, self.clock = map(check_natural, (incarnation, clock))
                self.has_left = False
            case (4,) if self.records:
                self.has_left = True
            case (5, name, series, count, clock) if self.records:
                counted = EventCount(check_name(name), *map(check_natural, (series, count, clock)))
                self.counts[name, series] = counted
                if count == 0:
                    del self.counts[name, series]
            case _:
                raise ProtocolError("a record of an unknown kind, or in the wrong place")
        self.records += 1

    def compact(self) -> list[Record]:
        """Return the shortest list of records with the same contents."""
        records: list[Record] = [(OWNER, self.cluster, self.name)]
        records += [(MEMBER, name, *address) for name, address in self.members.items()]
        records += [(COUNT, *astuple(counted)) for counted in self.counts.values()]
        records.append((INCARNATION_AND_CLOCK, self.incarnation, self.clock))
        return [*records, (LEFT,)] if self.has_left else records


def pack(records: Iterable[Record]) -> bytes:
    """Encode records."""
    parts: list[bytes] = []
    for record in records:
        body = cbor2.dumps(list(record))
        parts += (len(body).to_bytes(4, "big"), crc32(body).to_bytes(4, "big"), body)
    return b"".join(parts)


def members_in_snapshot(data: bytes) -> dict[Name, Address]:
    """Return the members that an agent's snapshot file lists, or raise `ProtocolError`."""
    return read(data).members


def read(data: bytes) -> Snapshot:
    """Read the bytes of a file, up to the first corrupt record.

    Raises :class:`~rumor.ProtocolError` if the file is not a snapshot.
    """
    snapshot = Snapshot()
    if not data.startswith(MAGIC):
        raise ProtocolError("not a member snapshot: it begins with other bytes")
    offset = len(MAGIC)
    while offset < len(data):
        try:
            record, end = _record_at(data, offset)
            snapshot.apply(record)
        except ProtocolError:  # usually a write that was interrupted
            break
        offset = end
    return snapshot


def _record_at(data: bytes, offset: int) -> tuple[Record, int]:
    """Return the record that begins at this position, and the position after it."""
    length = int.from_bytes(data[offset : offset + 4], "big")
    end = offset + HEAD_BYTES + length
    body = data[offset + HEAD_BYTES : end]
    if length > RECORD_BYTES_MAX:
        raise ProtocolError(f"a record of {length} bytes, the limit is {RECORD_BYTES_MAX}")
    if end > len(data):
        raise ProtocolError("an incomplete record")
    if crc32(body) != int.from_bytes(data[offset + 4 : offset + HEAD_BYTES], "big"):
        raise ProtocolError("a record with a wrong checksum")
    item = loads(body)
    return tuple(item) if type(item) is list else (), end


class SnapshotFile:
    """The snapshot file of one member; only one agent may use it at a time.

    Raises :class:`~rumor.ConfigError` if the file belongs to another member or release, or
    is not a snapshot, and ``OSError`` if it cannot be read or written.
    """

    def __init__(self, path: Path, *, cluster: str, name: Name) -> None:
        self.path = path
        self._size = self._compact_size = 0
        self._needs_rewrite = False
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            data = b""
        check_header(data, MAGIC, file=path, error=ConfigError)
        try:
            self.state: Snapshot = read(data) if data else Snapshot()
        except ProtocolError as error:
            raise ConfigError(f"{path}: {error}; name another file") from error
        if self.state.records == 0:
            self.state = Snapshot(cluster, name, records=1)
        if (self.state.cluster, self.state.name) != (cluster, name):
            raise ConfigError(
                f"{path} belongs to {self.state.name!r} of cluster {self.state.cluster!r}, not to "
                f"{name!r} of cluster {cluster!r}: name another file"
            )
        self.existed: bool = bool(data)

    def append(self, records: list[Record]) -> None:
        """Apply and write these records; raise ``OSError`` if they cannot be written.

        They are applied in any case, and written together with the next ones.
        """
        for record in records:
            self.state.apply(record)
        data = pack(records)
        needs_compaction = self._size + len(data) > max(COMPACT_BYTES_MIN, 2 * self._compact_size)
        if self._needs_rewrite or self._size == 0 or needs_compaction:
            self.rewrite()
            return
        self._needs_rewrite = True  # in case the write fails: the last record may be incomplete
        with self.path.open("ab", buffering=0) as file:
            _write_all(file.fileno(), data)
        self._needs_rewrite = False
        self._size += len(data)

    def rewrite(self) -> None:
        """Write the shortest list of records to another file, which replaces this one."""
        self._needs_rewrite = True
        data = MAGIC + pack(self.state.compact())
        temporary = self.path.with_name(self.path.name + ".new")
        temporary.touch(0o600)
        with temporary.open("wb", buffering=0) as file:
            _write_all(file.fileno(), data)
            sync_file(file.fileno())
        temporary.replace(self.path)
        with suppress(OSError):  # some file systems cannot; a crash may bring back the old file
            sync_directory(self.path.parent)
        self._size = self._compact_size = len(data)
        self._needs_rewrite = False


def _write_all(descriptor: int, data: bytes) -> None:
    """Write all bytes; the system may accept only a part of them at a time."""
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]
