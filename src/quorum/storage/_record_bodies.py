"""The bodies of journal records, as values and as bytes. No I/O.

    header     kind u8 · version u8 · names · bootstrap · hard state · log · mark
    names      of the server and of the cluster, and the server ID
    write      kind u8 · hard state · operations
    operation  kind u8 · length u32 · entries (packed), or a mark, or a trim
    hard state term u64 · vote
    bootstrap  length u32 · the members that the cluster was bootstrapped with, as JSON
    log        first u64 · base term u64 · last u64
    trim       first u64 · base term u64 · mark

A segment opens with its owner and a summary of the state, so that the segments before it can be
deleted when their entries are no longer needed. A write is everything that one `persist` was given:
term, vote and entries in one record, so a crash leaves all of it or nothing. Names and votes are
length-prefixed UTF-8 (u16; 0xffff: none). All numbers are little-endian.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import TypeAlias

from attrs import field, frozen

from quorum._core.effects import Persist, Trim
from quorum._core.messages import Members, NodeId, Term
from quorum.codec import pack, pack_mark, unpack, unpack_mark, unpack_members
from quorum.storage._replay import LogMetadata

VERSION = 4
"""The version of the journal's format.

In every version, a segment begins with an opening that has the same header, trailer and first two
bytes. So each release can recognize the format of any other.
"""

NAME_BYTES_MAX = 255

_SEGMENT_HEADER = 1
_WRITE = 2
_ENTRIES = 1
_RESET = 2
_TRIM = 3
_NO_NAME = 0xFFFF

_SEGMENT_HEAD = struct.Struct("<BB")
_WRITE_HEAD = struct.Struct("<BQ")
_TERM = struct.Struct("<Q")
_LENGTH = struct.Struct("<H")
_SIZE = struct.Struct("<I")
_LOG = struct.Struct("<QQQ")
_OPERATION = struct.Struct("<BI")
_TRIM_HEAD = struct.Struct("<QQ")


@frozen
class SegmentHeader:
    """The first record of a segment."""

    node: NodeId
    cluster: str
    metadata: LogMetadata
    initial_members: Members = field(factory=Members)
    """The cluster's initial members; none on a server that was added later."""


@frozen
class Write:
    """The record of one call of `persist` or `trim`."""

    effects: tuple[Persist | Trim, ...]


Body: TypeAlias = SegmentHeader | Write


def pack_segment_header(header: SegmentHeader) -> bytes:
    """Encode a segment header; raise ValueError if a name is too long."""
    metadata = header.metadata
    initial_members = header.initial_members.to_bytes()
    return b"".join(
        (
            _SEGMENT_HEAD.pack(_SEGMENT_HEADER, VERSION),
            _pack_name(header.node),
            _pack_name(header.cluster),
            _pack_name(metadata.server_id or None),
            _SIZE.pack(len(initial_members)),
            initial_members,
            _TERM.pack(metadata.term),
            _pack_name(metadata.vote),
            _LOG.pack(metadata.first, metadata.base_term, metadata.last),
            pack_mark(metadata.mark),
        )
    )


def pack_write(effects: Sequence[Persist]) -> list[bytes]:
    """Encode a batch as parts of a body: the newest term and vote, then resets and entries."""
    newest = effects[-1]
    parts = [_WRITE_HEAD.pack(_WRITE, newest.term), _pack_name(newest.vote)]
    for effect in effects:
        if effect.reset is not None:
            parts += _operation(_RESET, pack_mark(effect.reset))
        if effect.entries:
            parts += _operation(_ENTRIES, pack(effect.entries))
    return parts


def pack_trim(effect: Trim, *, term: Term, vote: NodeId | None) -> bytes:
    """Encode a trim together with the current hard state."""
    trim = _TRIM_HEAD.pack(effect.first, effect.base_term) + pack_mark(effect.mark)
    head = _WRITE_HEAD.pack(_WRITE, term), _pack_name(vote)
    return b"".join((*head, *_operation(_TRIM, trim)))


def unpack_body(data: bytes | memoryview) -> Body:
    """Decode a segment header, a write or a trim; raise ValueError for any other input."""
    try:
        if data[:1] == bytes([_SEGMENT_HEADER]):
            return _unpack_segment_header(bytes(data))
        if data[:1] == bytes([_WRITE]):
            return _unpack_write(data)
    except struct.error as error:
        raise ValueError(f"a record is cut short: {error}") from None
    raise ValueError(f"a record of unknown kind {bytes(data[:1])!r}")


def format_version(data: bytes | memoryview) -> int:
    """Return the version that a header of any release names; ours for any other body."""
    return data[1] if len(data) >= _SEGMENT_HEAD.size and data[0] == _SEGMENT_HEADER else VERSION


def _unpack_segment_header(data: bytes) -> SegmentHeader:
    _, version = _SEGMENT_HEAD.unpack_from(data)
    if version != VERSION:
        raise ValueError(f"the format's version is {version}; this release reads {VERSION}")
    node, offset = _unpack_name(data, _SEGMENT_HEAD.size)
    cluster, offset = _unpack_name(data, offset)
    server_id, offset = _unpack_name(data, offset)
    (size,) = _SIZE.unpack_from(data, offset)
    offset += _SIZE.size
    initial_members = unpack_members(data[offset : offset + size])
    offset += size
    (term,) = _TERM.unpack_from(data, offset)
    vote, offset = _unpack_name(data, offset + _TERM.size)
    first, base_term, last = _LOG.unpack_from(data, offset)
    mark = unpack_mark(data[offset + _LOG.size :])
    if node is None or cluster is None:
        raise ValueError("a segment has no owner")
    metadata = LogMetadata(term, vote, mark, first, base_term, last, server_id or "")
    return SegmentHeader(node, cluster, metadata, initial_members)


def _unpack_write(data: bytes | memoryview) -> Write:
    _, term = _WRITE_HEAD.unpack_from(data)
    vote, offset = _unpack_name(data, _WRITE_HEAD.size)
    effects: list[Persist | Trim] = []
    while offset < len(data):
        kind, length = _OPERATION.unpack_from(data, offset)
        offset += _OPERATION.size
        content = data[offset : offset + length]
        offset += length
        if kind == _ENTRIES:
            effects.append(Persist(0, term, vote, entries=unpack(content)))
        elif kind == _RESET:
            effects.append(Persist(0, term, vote, reset=unpack_mark(bytes(content))))
        elif kind == _TRIM:
            first, base_term = _TRIM_HEAD.unpack_from(content)
            effects.append(Trim(unpack_mark(bytes(content[_TRIM_HEAD.size :])), first, base_term))
        else:
            raise ValueError(f"an operation of unknown kind {kind}")
    if offset != len(data):
        raise ValueError("an operation is cut short")
    return Write((*effects, Persist(0, term, vote)))


def _operation(kind: int, content: bytes) -> tuple[bytes, bytes]:
    return _OPERATION.pack(kind, len(content)), content


@lru_cache(16)  # every write encodes the same vote again
def _pack_name(name: str | None) -> bytes:
    if name is None:
        return _LENGTH.pack(_NO_NAME)
    data = name.encode()
    if not 0 < len(data) <= NAME_BYTES_MAX:
        raise ValueError(f"a name of {len(data)} bytes; it has 1 to {NAME_BYTES_MAX}")
    return _LENGTH.pack(len(data)) + data


def _unpack_name(data: bytes | memoryview, offset: int) -> tuple[str | None, int]:
    (length,) = _LENGTH.unpack_from(data, offset)
    offset += _LENGTH.size
    if length == _NO_NAME:
        return None, offset
    if offset + length > len(data):
        raise ValueError("a name is cut short")
    return str(data[offset : offset + length], "utf-8"), offset + length
