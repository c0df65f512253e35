"""The bodies of journal records, as values and as bytes. No I/O.

    opening    kind u8 · version u8 · names · founding · hard state · log · mark
    names      of the server and of the cluster, and the server ID
    write      kind u8 · hard state · operations
    operation  kind u8 · length u32 · entries (packed), or a mark, or a trim
    hard state term u64 · vote
    founding   length u32 · the members that the cluster was bootstrapped with, as JSON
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
from quorum.storage._replay import Outline

VERSION = 4
"""The version of the journal's format.

In every version, a segment begins with an opening that has the same header, trailer and first two
bytes. So each release can recognize the format of any other.
"""

NAME_BYTES_MAX = 255

_OPENING, _WRITE = 1, 2
_ENTRIES, _RESET, _TRIM = 1, 2, 3
_NO_NAME = 0xFFFF

_OPENING_HEAD = struct.Struct("<BB")
_WRITE_HEAD = struct.Struct("<BQ")
_TERM = struct.Struct("<Q")
_LENGTH = struct.Struct("<H")
_SIZE = struct.Struct("<I")
_LOG = struct.Struct("<QQQ")
_OPERATION = struct.Struct("<BI")
_TRIM_HEAD = struct.Struct("<QQ")


@frozen
class Opening:
    """The first record of a segment."""

    node: NodeId
    cluster: str
    outline: Outline
    founded: Members = field(factory=Members)
    """The members that the cluster was founded with; none on a server that was added later."""


@frozen
class Write:
    """The record of one call of `persist` or `trim`."""

    orders: tuple[Persist | Trim, ...]


Body: TypeAlias = Opening | Write


def pack_opening(opening: Opening) -> bytes:
    """Encode an opening record; raise ValueError if a name is too long."""
    outline, founded = opening.outline, opening.founded.to_bytes()
    return b"".join(
        (
            _OPENING_HEAD.pack(_OPENING, VERSION),
            _pack_name(opening.node),
            _pack_name(opening.cluster),
            _pack_name(outline.server_id or None),
            _SIZE.pack(len(founded)),
            founded,
            _TERM.pack(outline.term),
            _pack_name(outline.vote),
            _LOG.pack(outline.first, outline.base_term, outline.last),
            pack_mark(outline.mark),
        )
    )


def pack_write(orders: Sequence[Persist]) -> list[bytes]:
    """Encode a batch as parts of a body: the newest term and vote, then resets and entries."""
    newest = orders[-1]
    parts = [_WRITE_HEAD.pack(_WRITE, newest.term), _pack_name(newest.vote)]
    for order in orders:
        if order.reset is not None:
            parts += _operation(_RESET, pack_mark(order.reset))
        if order.entries:
            parts += _operation(_ENTRIES, pack(order.entries))
    return parts


def pack_trim(order: Trim, *, term: Term, vote: NodeId | None) -> bytes:
    """Encode a trim together with the current hard state."""
    trim = _TRIM_HEAD.pack(order.first, order.base_term) + pack_mark(order.mark)
    head = _WRITE_HEAD.pack(_WRITE, term), _pack_name(vote)
    return b"".join((*head, *_operation(_TRIM, trim)))


def unpack_body(data: bytes | memoryview) -> Body:
    """Decode an opening, a write or a trim; raise ValueError for any other input."""
    try:
        if data[:1] == bytes([_OPENING]):
            return _unpack_opening(bytes(data))
        if data[:1] == bytes([_WRITE]):
            return _unpack_write(data)
    except struct.error as error:
        raise ValueError(f"a record is cut short: {error}") from None
    raise ValueError(f"a record of unknown kind {bytes(data[:1])!r}")


def format_version(data: bytes | memoryview) -> int:
    """Return the version that an opening of any release names; ours for any other body."""
    return data[1] if len(data) >= _OPENING_HEAD.size and data[0] == _OPENING else VERSION


def _unpack_opening(data: bytes) -> Opening:
    _, version = _OPENING_HEAD.unpack_from(data)
    if version != VERSION:
        raise ValueError(f"the format's version is {version}; this release reads {VERSION}")
    node, offset = _unpack_name(data, _OPENING_HEAD.size)
    cluster, offset = _unpack_name(data, offset)
    server_id, offset = _unpack_name(data, offset)
    (size,) = _SIZE.unpack_from(data, offset)
    offset += _SIZE.size
    founded = unpack_members(data[offset : offset + size])
    offset += size
    (term,) = _TERM.unpack_from(data, offset)
    vote, offset = _unpack_name(data, offset + _TERM.size)
    first, base_term, last = _LOG.unpack_from(data, offset)
    mark = unpack_mark(data[offset + _LOG.size :])
    if node is None or cluster is None:
        raise ValueError("a segment has no owner")
    outline = Outline(term, vote, mark, first, base_term, last, server_id or "")
    return Opening(node, cluster, outline, founded)


def _unpack_write(data: bytes | memoryview) -> Write:
    _, term = _WRITE_HEAD.unpack_from(data)
    vote, offset = _unpack_name(data, _WRITE_HEAD.size)
    orders: list[Persist | Trim] = []
    while offset < len(data):
        kind, length = _OPERATION.unpack_from(data, offset)
        offset += _OPERATION.size
        content = data[offset : offset + length]
        offset += length
        if kind == _ENTRIES:
            orders.append(Persist(0, term, vote, entries=unpack(content)))
        elif kind == _RESET:
            orders.append(Persist(0, term, vote, reset=unpack_mark(bytes(content))))
        elif kind == _TRIM:
            first, base_term = _TRIM_HEAD.unpack_from(content)
            orders.append(Trim(unpack_mark(bytes(content[_TRIM_HEAD.size :])), first, base_term))
        else:
            raise ValueError(f"an operation of unknown kind {kind}")
    if offset != len(data):
        raise ValueError("an operation is cut short")
    return Write((*orders, Persist(0, term, vote)))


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
