"""The journal record format, and how to tell a torn write from corruption. No I/O.

A journal is a chain of records over one or more files, called segments. Each record is written by
one write and synced before the next one is written, so a crash can tear only the last record.

    header   body length u32 · sequence u64 · previous u32 · file size u64 · CRC-32 u32 · magic
    body     see `quorum.storage._record_bodies`
    trailer  CRC-32 of header and body u32 · END byte

`previous` is the CRC-32 in the trailer of the preceding record. A record that was left over from an
earlier use, or that follows a lost record, does not continue the chain, even if its own checksum is
correct. `file size` is the size that the file had on disk before the record was written, so later
truncation is detected.

All bytes after the last record are zero: the writer fills space with zeros before it uses it. So a
torn write can be recognized: the file ends inside the record, its END byte is missing, or a whole
disk sector of it is still zero. Such a record was never acknowledged, and recovery drops it. If the
checksum of a record is wrong without any of these signs, or if anything other than zeros follows,
then acknowledged data is corrupt, and recovery must not drop anything (Alagappan et al., FAST
2018). One case stays ambiguous: if the last record is corrupt and one of its sectors contains only
zeros, recovery treats it as a torn write.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Sequence
from enum import Enum
from itertools import pairwise

from attrs import define, frozen

RECORD_BYTES_MAX = 1 << 30
"""The largest body of one record, in bytes."""

SECTOR = 512
"""Bytes that a disk writes completely or not at all. Real sectors are a multiple of this."""

MAGIC = b"QJR\xe7"
END = b"\xe7"

_HEADER_FIELDS = struct.Struct("<IQIQ")
_CHECKSUM = struct.Struct("<I")
HEADER_SIZE = _HEADER_FIELDS.size + _CHECKSUM.size + len(MAGIC)
TRAILER_SIZE = _CHECKSUM.size + len(END)
FRAME_SIZE = HEADER_SIZE + TRAILER_SIZE
"""Bytes that header and trailer add to a body."""


@define(unsafe_hash=True)
class ChainEnd:
    """The end of a chain of records; the next record must continue from it."""

    sequence: int = 0
    """Sequence number of the last record."""
    checksum: int = 0
    """The CRC-32 in the last record's trailer."""


@frozen
class Record:
    """A complete record with a correct checksum."""

    start: int
    """The offset of the record's first byte in the file."""
    stop: int
    """The offset just after the record's last byte."""
    body: memoryview
    chain_end: ChainEnd
    """The end of the chain if this is its last record."""
    previous: int
    file_size: int
    """The file had at least this size when the record was written."""

    def continues(self, chain_end: ChainEnd) -> bool:
        """Return whether this record is the next one after `chain_end`."""
        follows = self.chain_end.sequence == chain_end.sequence + 1
        return follows and self.previous == chain_end.checksum


class Tail(Enum):
    """The state of the bytes after the last record of a segment."""

    CLEAN = "nothing"
    TORN = "a write that a crash interrupted; it was never acknowledged"
    DAMAGED = "a record that was acknowledged and is damaged"


def pack_record(
    body: Sequence[bytes], chain_end: ChainEnd, *, file_size: int
) -> tuple[bytes, ChainEnd]:
    """Return the record that continues the chain, and the new end of the chain.

    The body is given in parts, so that large parts are copied only once. Raise ValueError if it is
    above `RECORD_BYTES_MAX`.
    """
    length = sum(map(len, body))
    if length > RECORD_BYTES_MAX:
        raise ValueError(f"a record of {length} bytes; the limit is {RECORD_BYTES_MAX}")
    fields = _HEADER_FIELDS.pack(length, chain_end.sequence + 1, chain_end.checksum, file_size)
    header = fields + _CHECKSUM.pack(zlib.crc32(fields)) + MAGIC
    checksum = zlib.crc32(header)
    for part in body:
        checksum = zlib.crc32(part, checksum)
    record = b"".join((header, *body, _CHECKSUM.pack(checksum), END))
    return record, ChainEnd(chain_end.sequence + 1, checksum)


def read_record(data: bytes, start: int) -> Record | None:
    """Return the record that begins at `start`, or None if there is no complete one."""
    fields = _read_header(data, start)
    if fields is None:
        return None
    length, sequence, previous, file_size = fields
    body_offset = start + HEADER_SIZE
    checksum_offset = body_offset + length
    stop = checksum_offset + TRAILER_SIZE
    if stop > len(data) or data[stop - 1 : stop] != END:
        return None
    with memoryview(data) as view:
        checksum = zlib.crc32(view[start:checksum_offset])
    if checksum != _CHECKSUM.unpack_from(data, checksum_offset)[0]:
        return None
    chain_end = ChainEnd(sequence, checksum)
    return Record(
        start, stop, memoryview(data)[body_offset:checksum_offset], chain_end, previous, file_size
    )


def classify_tail(data: bytes, start: int, chain_end: ChainEnd) -> Tail:
    """Classify the bytes from `start` on, which follow the last record of the chain."""
    if data.count(0, start) == len(data) - start:
        return Tail.CLEAN
    if read_record(data, start) is not None or _has_later_record(data, start, chain_end):
        return Tail.DAMAGED
    fields = _read_header(data, start)
    stop = start + (HEADER_SIZE if fields is None else fields[0] + FRAME_SIZE)
    if fields is not None and data.count(0, stop) < len(data) - stop:
        return Tail.DAMAGED
    return Tail.TORN if _is_torn(data, start, stop) else Tail.DAMAGED


def is_unfinished(data: bytes, start: int) -> bool:
    """Return whether the record at `start` was read before it was written, whatever follows it."""
    fields = _read_header(data, start)
    stop = start + (HEADER_SIZE if fields is None else fields[0] + FRAME_SIZE)
    return _is_torn(data, start, stop)


def _read_header(data: bytes, start: int) -> tuple[int, int, int, int] | None:
    """Return the numbers in the header at `start`, or None if it is not correct."""
    checksum_offset = start + _HEADER_FIELDS.size
    if data[checksum_offset + _CHECKSUM.size : start + HEADER_SIZE] != MAGIC:
        return None
    if zlib.crc32(data[start:checksum_offset]) != _CHECKSUM.unpack_from(data, checksum_offset)[0]:
        return None
    length, sequence, previous, file_size = _HEADER_FIELDS.unpack_from(data, start)
    return (length, sequence, previous, file_size) if length <= RECORD_BYTES_MAX else None


def _has_later_record(data: bytes, start: int, chain_end: ChainEnd) -> bool:
    """Return whether a record follows that is later than the one expected at `start`."""
    magic_offset = HEADER_SIZE - len(MAGIC)
    found = data.find(MAGIC, start + HEADER_SIZE)
    while found != -1:
        record = read_record(data, found - magic_offset)
        if record is not None and record.chain_end.sequence > chain_end.sequence + 1:
            return True
        found = data.find(MAGIC, found + 1)
    return False


def _is_torn(data: bytes, start: int, stop: int) -> bool:
    """Return whether some sector of a write of these bytes still has the zeros from before."""
    if stop > len(data) or data[stop - 1] == 0:
        return True
    edges = [start, *range(start - start % SECTOR + SECTOR, stop, SECTOR), stop]
    return any(data.count(0, low, high) == high - low for low, high in pairwise(edges))
