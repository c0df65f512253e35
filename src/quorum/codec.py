"""The encoding of a run (consecutive log entries), both on the wire and in the journal.

The leader packs a run once, and followers write the bytes that they received. So `pack` and
`unpack` both cache the bytes in `Entries.packed`.

    first u64 · count u32 · term runs u32 · stamp runs u32
    term runs    (value u64, length u32) each: a run of entries nearly always has one term ...
    stamp runs   (value u64, length u32) each: ... and few stamps
    kinds        one byte per entry
    lengths      u32 per entry
    payloads     concatenated

A snapshot's mark is index, term, stamp and members_index, u64 each, the state machine's version as
u32, and then the configuration as encoded by `Members.to_bytes`. All numbers are little-endian.

`unpack` checks only the format, not the order of terms. Every count is checked against the input's
length before anything is allocated, so memory stays within a small multiple of the input.
An entry takes about 0.1 µs each way.
"""

from __future__ import annotations

import struct
from io import BytesIO
from itertools import chain, groupby, repeat

from quorum._core.messages import (
    ENTRIES_MAX,
    MEMBERS_BYTES_MAX,
    Entries,
    Kind,
    Members,
    SnapshotMark,
)

__all__ = ["pack", "pack_mark", "unpack", "unpack_mark"]

COMMANDS_MAX = 1 << 16
"""The maximum number of commands in one `Forward`, and so in one call of `propose_many`."""

_HEADER = struct.Struct("<QIII")
_MARK = struct.Struct("<QQQQI")
MARK_BYTES_MAX = MEMBERS_BYTES_MAX + _MARK.size
"""The size limit of a snapshot's mark."""

_RUN = struct.Struct("<QI")
_SINGLE = struct.Struct("<QIIIQIQIcI")
"""The header that precedes the payload in a single-entry run."""
_KINDS = bytes(Kind)


def pack(entries: Entries) -> bytes:
    """Encode a run and cache it in `entries.packed`; raise ValueError if a field overflows."""
    if entries.packed is None:
        try:
            entries.packed = _pack(entries)
        except struct.error as error:
            raise ValueError(f"a number in this run does not fit its field: {error}") from None
    return entries.packed


def unpack(data: bytes | memoryview) -> Entries:
    """Decode the output of `pack`; raise ValueError for any other input."""
    size = len(data)
    if size < _HEADER.size:
        raise ValueError(f"a packed run has a header of {_HEADER.size} bytes, got {size}")
    first, count, term_runs, stamp_runs = _HEADER.unpack_from(data)
    if count > ENTRIES_MAX or first == 0:
        raise ValueError(f"a run of {count} entries from index {first} is out of bounds")
    if size == _HEADER.size and count == term_runs == stamp_runs == 0:  # a heartbeat
        entries = Entries(first)
        entries.packed = bytes(data)
        return entries
    if count == term_runs == stamp_runs == 1 and size >= _SINGLE.size:
        _, _, _, _, term, terms, stamp, stamps, kind, length = _SINGLE.unpack_from(data)
        if terms == stamps == 1 and kind[0] in _KINDS and _SINGLE.size + length == size:
            data = bytes(data)
            entries = Entries(first, (term,), (stamp,), kind, (data[_SINGLE.size :],))
            entries.packed = data
            return entries
    return _unpack_columns(data, first, count, term_runs, stamp_runs)


def _unpack_columns(
    data: bytes | memoryview, first: int, count: int, term_runs: int, stamp_runs: int
) -> Entries:
    size = len(data)
    offset = _HEADER.size
    kinds_at = offset + (term_runs + stamp_runs) * _RUN.size
    lengths_at = kinds_at + count
    payloads_at = lengths_at + 4 * count
    if term_runs > count or stamp_runs > count or payloads_at > size:
        raise ValueError(f"a run of {count} entries does not fit in its {size} bytes")
    terms = _expand(data, offset, term_runs, count)
    stamps = _expand(data, offset + term_runs * _RUN.size, stamp_runs, count)
    kinds = bytes(data[kinds_at:lengths_at])
    if kinds.translate(None, _KINDS):
        raise ValueError("a run holds an entry of unknown kind")
    lengths = struct.unpack_from(f"<{count}I", data, lengths_at)
    if payloads_at + sum(lengths) != size:
        raise ValueError("the lengths of a run's payloads do not add up to its bytes")
    source = BytesIO(data)
    source.seek(payloads_at)
    payloads = tuple(map(source.read, lengths))
    entries = Entries(first, terms, stamps, kinds, payloads)
    entries.packed = bytes(data)
    return entries


def pack_mark(mark: SnapshotMark) -> bytes:
    """Encode a snapshot's mark; raise ValueError if it does not fit."""
    members = mark.members.to_bytes()
    if len(members) > MEMBERS_BYTES_MAX:
        raise ValueError(f"a configuration of {len(members)} bytes; the limit: {MEMBERS_BYTES_MAX}")
    try:
        numbers = (mark.index, mark.term, mark.stamp, mark.members_index, mark.version)
        return _MARK.pack(*numbers) + members
    except struct.error as error:
        raise ValueError(f"a number in this mark does not fit its field: {error}") from None


def unpack_mark(data: bytes) -> SnapshotMark:
    """Decode the output of `pack_mark`; raise ValueError for any other input."""
    if len(data) < _MARK.size:
        raise ValueError(f"a mark has {_MARK.size} bytes and a configuration, got {len(data)}")
    index, term, stamp, members_index, version = _MARK.unpack_from(data)
    if version == 0:
        raise ValueError("the versions of a machine begin at 1")
    members = unpack_members(data[_MARK.size :])
    return SnapshotMark(index, term, stamp, members, members_index, version)


def unpack_members(data: bytes) -> Members:
    """Decode a configuration from untrusted bytes; raise ValueError if they are invalid."""
    if len(data) > MEMBERS_BYTES_MAX:
        raise ValueError(f"a configuration of {len(data)} bytes; the limit: {MEMBERS_BYTES_MAX}")
    try:
        return Members.from_bytes(data)
    except RecursionError:
        raise ValueError("the configuration is nested too deeply") from None


def _pack(entries: Entries) -> bytes:
    count = len(entries.terms)
    if count == 0:  # a heartbeat
        return _HEADER.pack(entries.first, 0, 0, 0)
    if count == 1:
        term = entries.terms[0]
        stamp = entries.stamps[0]
        (payload,) = entries.payloads
        head = _SINGLE.pack(entries.first, 1, 1, 1, term, 1, stamp, 1, entries.kinds, len(payload))
        return head + payload
    if count > ENTRIES_MAX:
        raise ValueError(f"a run of {count} entries is longer than {ENTRIES_MAX}")
    terms = _runs(entries.terms)
    stamps = _runs(entries.stamps)
    runs = (len(terms) + len(stamps)) // 2
    header = _HEADER.pack(entries.first, count, len(terms) // 2, len(stamps) // 2)
    columns = struct.pack("<" + "QI" * runs, *terms, *stamps)
    lengths = struct.pack(f"<{count}I", *map(len, entries.payloads))
    return b"".join((header, columns, entries.kinds, lengths, *entries.payloads))


def _runs(column: tuple[int, ...]) -> list[int]:
    """Return the run-length encoding as a flat sequence: value, length, value, length ..."""
    if column.count(column[0]) == len(column):
        return [column[0], len(column)]
    return [number for value, run in groupby(column) for number in (value, len(tuple(run)))]


def _expand(data: bytes | memoryview, offset: int, runs: int, count: int) -> tuple[int, ...]:
    """Undo `_runs`; the lengths must add up to `count`, which bounds what is allocated."""
    flat = struct.unpack_from("<" + "QI" * runs, data, offset)
    lengths = flat[1::2]
    if sum(lengths) != count or 0 in lengths:
        raise ValueError("the run lengths of a column do not add up to its entries")
    if runs == 1:
        return (flat[0],) * count
    return tuple(chain.from_iterable(map(repeat, flat[::2], lengths)))
