"""The wire format of the handshake, the messages and snapshot chunks.

A connection is a sequence of frames (`quorum.net._framing`), each containing one of the bodies
defined here. The first in each direction is a `Hello`; its purpose decides what follows: messages,
or one `InstallSnapshot` and its chunks. A body is version u8 · type u8 · fields.

A `Hello` offers a range of versions (`quorumkit._net.versions`), and has the same layout in all of
them: newest u8 · type u8 · oldest u8 · purpose u8 · five lengths u8 · five strings · additions from
later releases, which are ignored. The first addition is an optional `Announcement`: index u64 · two
lengths u16 · two addresses. All other bodies carry the oldest version that can express them. The
core learns a peer's version from its `Identity` and must send nothing newer, so `encode` does not
need to know the recipient.

Every other type has a fixed layout of little-endian numbers, so decoding is one `unpack` and a few
comparisons. Nothing is guessed or coerced: anything that `encode` would not produce is a
`ProtocolError`. Only a type's last field has variable length, and names are UTF-8. The run in an
AppendEntries is packed by `quorum.codec` and travels unchanged from the leader's memory to the
follower's disk. Memory use stays within a small multiple of the frame size, which is bounded.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from enum import IntEnum
from io import BytesIO
from itertools import accumulate, pairwise
from math import inf
from typing import Any, assert_never

from attrs import Factory, astuple, frozen

from quorum._config import Config
from quorum._core.effects import Refusal
from quorum._core.extensions.lineage import check_clusters
from quorum._core.messages import (
    ANONYMOUS,
    DIGEST_BYTES,
    DIGESTS_MAX,
    ENVIRONMENT_LENGTH_MAX,
    ID_LENGTH_MAX,
    MEMBERS_BYTES_MAX,
    NAME_BYTES_MAX,
    OLDEST_PROTOCOL_VERSION,
    AppendEntries,
    AppendReply,
    CommitOffer,
    ConfirmLeader,
    ConfirmReply,
    Digest,
    Digests,
    Entries,
    Forward,
    ForwardReply,
    Identity,
    Index,
    InstallSnapshot,
    Kind,
    Message,
    NodeId,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    ServerDigests,
    TimeoutNow,
    VoteReply,
    check_name,
    read_version,
)
from quorum.codec import COMMANDS_MAX, pack, pack_mark, unpack, unpack_mark, unpack_members
from quorum.errors import ProtocolError, WrongCluster
from quorum.net._framing import FRAME_BYTES_MAX
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._net.versions import Versions, negotiate

__all__ = [
    "Hello",
    "Purpose",
    "decode",
    "decode_hello",
    "encode",
    "encode_hello",
    "is_hello",
]

_V8 = 8
"""The first byte of a body is the protocol version that introduced its layout."""
_V9 = 9

CHUNK_BYTES_MAX = 1 << 20
"""The maximum payload of one `SnapshotChunk`, in bytes."""


class Purpose(IntEnum):
    """The type of traffic on a connection."""

    MESSAGES = 0
    SNAPSHOT = 1
    PROBE = 2
    """One frame follows, with the address that was dialed."""


@frozen
class Announcement:
    """A server's own addresses in its handshake; see `quorum.net._addresses`."""

    given: Address | None = None
    """The server's own entry in the setting `members`."""
    bind: Address | None = None
    members_index: Index = 0
    """The index of the server's configuration. It shows which of two namesakes is newer."""


@frozen
class Hello:
    """The handshake frame: the sender, its cluster and the connection's purpose."""

    cluster: str
    """The cluster's name."""
    sender: NodeId
    purpose: Purpose = Purpose.MESSAGES
    identity: Identity = ANONYMOUS
    version: int = Factory(lambda hello: hello.identity.protocol_version, takes_self=True)
    """The newest protocol version that the sender supports."""
    oldest_version: int = OLDEST_PROTOCOL_VERSION
    announcement: Announcement = Announcement()


@frozen
class SnapshotChunk:
    """A piece of a snapshot of `total` bytes, from `offset` on; the last ends at `total`."""

    offset: int
    total: int
    data: bytes


# Message types. Never reuse a number.
_APPEND_ENTRIES = 1
_APPEND_REPLY = 2
_REQUEST_VOTE = 3
_VOTE_REPLY = 4
_INSTALL_SNAPSHOT = 5
_TIMEOUT_NOW = 6
_READ_INDEX = 7
_READ_INDEX_REPLY = 8
_FORWARD = 9
_FORWARD_REPLY = 10
_CONFIRM_LEADER = 11
_CONFIRM_REPLY = 12
_DIGESTS = 13
_COMMIT_OFFER = 14
_HELLO = 0x40
_CHUNK = 0x41

_VERSIONS = {_VOTE_REPLY: (_V8, _V9), _COMMIT_OFFER: (_V9,)}
"""The layout versions of each message type. Unlisted types have only version 8."""

_ID = re.compile(rf"[\w-]{{0,{ID_LENGTH_MAX}}}", re.ASCII)
_HEAD = struct.Struct("<BB")
_APPEND_ENTRIES_BODY = struct.Struct("<BBQQQQQQ")
_APPEND_REPLY_BODY = struct.Struct("<BBQQBQQQIdQ")
_COMMIT_OFFER_BODY = struct.Struct("<BBQQ")
_CONFIRM_BODY = struct.Struct("<BBQQ")
_REQUEST_VOTE_BODY = struct.Struct("<BBQQQBB")
_VOTE_REPLY_BODY = struct.Struct("<BBQBBBQ")
_INSTALL_SNAPSHOT_BODY = struct.Struct("<BBQQ")
_TIMEOUT_NOW_BODY = struct.Struct("<BBQ")
_READ_INDEX_BODY = struct.Struct("<BBQQB")
_READ_INDEX_REPLY_BODY = struct.Struct("<BBQQBQd")
_FORWARD_BODY = struct.Struct("<BBQQBBQ")
_FORWARD_REPLY_BODY = struct.Struct("<BBQQBQ")
_DIGESTS_BODY = struct.Struct("<BBQHHBQ")
_DIGESTS_ROW = struct.Struct("<BHBQQB")  # it begins with the sizes of name, environment and digests
_SCHEMAS_ROW = struct.Struct("<BI")  # the lengths of name and schemas
_DIGEST = struct.Struct(f"<Q{DIGEST_BYTES}sQQI")
_HELLO_BODY = struct.Struct("<BBBBBBBBB")
_ANNOUNCEMENT = struct.Struct("<QHH")

_REFUSALS_TO_WIRE = {Refusal.DRY_RUN_OUTDATED.name: "REHEARSAL_OUTDATED"}
"""The refusals that have another name on the wire."""
_REFUSALS_FROM_WIRE = {_REFUSALS_TO_WIRE.get(name, name): name for name in Refusal.__members__}
_CHUNK_BODY = struct.Struct("<BBQQ")


def encode(message: Message) -> bytes:
    """Encode a message as a frame body; raise ProtocolError if a field overflows."""
    try:
        return _encode(message)
    except (struct.error, ValueError) as error:
        raise ProtocolError(f"this message cannot be encoded: {error}") from error


def decode(data: bytes) -> Message:
    """Decode the output of `encode`; raise ProtocolError for any other input."""
    if len(data) < _HEAD.size:
        raise ProtocolError(f"a message of {len(data)} bytes is cut short")
    version = data[0]
    type_ = data[1]
    if version not in _VERSIONS.get(type_, (_V8,)):
        raise ProtocolError(f"a message of type {type_} has the unknown version {version}")
    reader = _READERS.get(type_)
    if reader is None:
        raise ProtocolError(f"a message of unknown type {type_}")
    try:
        return reader(data)
    except (struct.error, KeyError, ValueError) as error:
        raise ProtocolError(f"a malformed message of type {type_}: {error}") from error


def _encode(message: Message) -> bytes:
    if type(message) is ConfirmLeader:  # `match` is too slow for the frequent messages
        return _CONFIRM_BODY.pack(_V8, _CONFIRM_LEADER, message.term, message.round)
    if type(message) is ConfirmReply:
        return _CONFIRM_BODY.pack(_V8, _CONFIRM_REPLY, message.term, message.round)
    if type(message) is AppendEntries:
        return _APPEND_ENTRIES_BODY.pack(
            _V8, _APPEND_ENTRIES, message.term, message.previous_index, message.previous_term,
            message.commit, message.round, message.time,
        ) + pack(message.entries)  # fmt: skip
    if type(message) is AppendReply:
        return _APPEND_REPLY_BODY.pack(
            _V8, _APPEND_REPLY, message.term, message.round, message.match is not None,
            message.match or 0, message.hint_index, message.hint_term, message.version,
            message.read_lease, message.release,
        )  # fmt: skip
    match message:
        case CommitOffer(term, index, server_id):
            return _COMMIT_OFFER_BODY.pack(_V9, _COMMIT_OFFER, term, index) + server_id.encode()
        case RequestVote(term, index, last_term, pre_vote, disrupt):
            numbers = (term, index, last_term, pre_vote, disrupt)
            return _REQUEST_VOTE_BODY.pack(_V8, _REQUEST_VOTE, *numbers)
        case VoteReply(term, granted, pre_vote, removed, time, candidate):
            version = _V9 if candidate else _V8
            flags = (granted, pre_vote, removed)
            head = _VOTE_REPLY_BODY.pack(version, _VOTE_REPLY, term, *flags, time)
            return head + candidate.encode()
        case InstallSnapshot(term, round_, mark):
            head = _INSTALL_SNAPSHOT_BODY.pack(_V8, _INSTALL_SNAPSHOT, term, round_)
            return head + pack_mark(mark)
        case TimeoutNow(term):
            return _TIMEOUT_NOW_BODY.pack(_V8, _TIMEOUT_NOW, term)
        case ReadIndex(term, context, wants_lease):
            return _READ_INDEX_BODY.pack(_V8, _READ_INDEX, term, context, wants_lease)
        case ReadIndexReply(term, context, index, lease):
            answer = (index is not None, index or 0, lease)
            return _READ_INDEX_REPLY_BODY.pack(_V8, _READ_INDEX_REPLY, term, context, *answer)
        case Forward(term, context, commands, kind, expected):
            count = len(commands)
            run = Entries(1, (0,) * count, (0,) * count, bytes(count), commands)
            head_fields = (term, context, kind, expected is not None, expected or 0)
            return _FORWARD_BODY.pack(_V8, _FORWARD, *head_fields) + pack(run)
        case ForwardReply(term, context, first, refusal, detail):
            optional = (first is not None, first or 0)
            head = _FORWARD_REPLY_BODY.pack(_V8, _FORWARD_REPLY, term, context, *optional)
            refusal = _REFUSALS_TO_WIRE.get(refusal, refusal)
            return head + (f"{detail}\n{refusal}" if detail else refusal).encode()
        case Digests():
            return _pack_digests(message)
        case _:
            assert_never(message)


def _pack_digests(message: Digests) -> bytes:
    counts = len(message.rows), len(message.schemas)
    fields = message.term, *counts, message.diverged, message.losing_code
    parts = [
        _DIGESTS_BODY.pack(_V8, _DIGESTS, *fields),
        *map(_pack_server_digests, message.rows),
    ]
    for name, schemas in message.schemas:
        parts += _SCHEMAS_ROW.pack(len(name.encode()), len(schemas)), name.encode(), schemas
    return b"".join(parts)


def _pack_server_digests(row: ServerDigests) -> bytes:
    name = row.server.encode()
    environment = row.environment.encode("ascii")
    digests = [_DIGEST.pack(*astuple(digest)) for digest in row.digests]
    sizes = len(name), len(environment), len(digests)
    head = _DIGESTS_ROW.pack(*sizes, row.code, row.wanted, row.is_chosen)
    return b"".join((head, name, environment, *digests))


def _read_append_entries(data: bytes) -> AppendEntries:
    numbers = _APPEND_ENTRIES_BODY.unpack_from(data)
    _, _, term, previous_index, previous_term, commit, round_, time = numbers
    entries = unpack(data[_APPEND_ENTRIES_BODY.size :])
    terms = [previous_term, *entries.terms, term]
    if entries.first != previous_index + 1 or terms != sorted(terms):
        raise ValueError("the entries do not follow the one before them, or terms fall")
    if not entries.only_commands():  # validate these payloads here, because the core trusts its log
        for kind, payload in zip(entries.kinds, entries.payloads, strict=True):
            if kind in _PAYLOAD_VALIDATORS:
                _PAYLOAD_VALIDATORS[kind](payload)
    return AppendEntries(term, previous_index, previous_term, commit, round_, entries, time)


def _read_append_reply(data: bytes) -> AppendReply:
    numbers = _APPEND_REPLY_BODY.unpack(data)
    _, _, term, round_, is_present, index, hint_index, hint_term, version, lease, release = numbers
    match = _optional(is_present, index)
    read_lease = _lease_length(lease)
    return AppendReply(term, round_, match, hint_index, hint_term, version, read_lease, release)


def _read_commit_offer(data: bytes) -> CommitOffer:
    _, _, term, index = _COMMIT_OFFER_BODY.unpack_from(data)
    return CommitOffer(term, index, data[_COMMIT_OFFER_BODY.size :].decode())


def _read_confirm_leader(data: bytes) -> ConfirmLeader:
    _, _, term, round_ = _CONFIRM_BODY.unpack(data)
    return ConfirmLeader(term, round_)


def _read_confirm_reply(data: bytes) -> ConfirmReply:
    _, _, term, round_ = _CONFIRM_BODY.unpack(data)
    return ConfirmReply(term, round_)


def _read_request_vote(data: bytes) -> RequestVote:
    _, _, term, index, last_term, pre_vote, disrupt = _REQUEST_VOTE_BODY.unpack(data)
    return RequestVote(term, index, last_term, _boolean(pre_vote), _boolean(disrupt))


def _read_vote_reply(data: bytes) -> VoteReply:
    version, _, term, granted, pre_vote, removed, time = _VOTE_REPLY_BODY.unpack_from(data)
    candidate = data[_VOTE_REPLY_BODY.size :].decode()
    if bool(candidate) != (version == _V9):
        raise ValueError("a vote names its candidate in version 9, and only there")
    flags = _boolean(granted), _boolean(pre_vote), _boolean(removed)
    return VoteReply(term, *flags, time, candidate)


def _read_install_snapshot(data: bytes) -> InstallSnapshot:
    _, _, term, round_ = _INSTALL_SNAPSHOT_BODY.unpack_from(data)
    return InstallSnapshot(term, round_, unpack_mark(data[_INSTALL_SNAPSHOT_BODY.size :]))


def _read_timeout_now(data: bytes) -> TimeoutNow:
    return TimeoutNow(*_TIMEOUT_NOW_BODY.unpack(data)[2:])


def _read_read_index(data: bytes) -> ReadIndex:
    _, _, term, context, wants_lease = _READ_INDEX_BODY.unpack(data)
    return ReadIndex(term, context, _boolean(wants_lease))


def _read_read_index_reply(data: bytes) -> ReadIndexReply:
    _, _, term, context, is_present, index, lease = _READ_INDEX_REPLY_BODY.unpack(data)
    reply = ReadIndexReply(term, context, _optional(is_present, index), _lease_length(lease))
    if lease and not is_present:
        raise ValueError("a read that was refused has no lease")
    return reply


_PAYLOAD_VALIDATORS: dict[int, Callable[[bytes], object]] = {
    Kind.MEMBERS: unpack_members,
    Kind.VERSION: read_version,
}
"""Checks for the payloads of entries that change the cluster."""


def _read_forward(data: bytes) -> Forward:
    _, _, term, context, kind, is_present, expected = _FORWARD_BODY.unpack_from(data)
    run = unpack(data[_FORWARD_BODY.size :])
    if run.first != 1 or any(run.kinds) or any(run.terms) or any(run.stamps) or not run:
        raise ValueError("forwarded requests must not have a log position")
    if len(run) > COMMANDS_MAX or len(data) > FRAME_BYTES_MAX - _APPEND_ENTRIES_BODY.size:
        raise ValueError("the forwarded commands are too many or too large to be replicated")
    if kind != Kind.COMMAND:
        (payload,) = run.payloads
        _PAYLOAD_VALIDATORS[kind](payload)
    return Forward(term, context, tuple(run.payloads), Kind(kind), _optional(is_present, expected))


def _read_forward_reply(data: bytes) -> ForwardReply:
    _, _, term, context, is_present, index = _FORWARD_REPLY_BODY.unpack_from(data)
    detail, newline, refusal = data[_FORWARD_REPLY_BODY.size :].decode().rpartition("\n")
    if newline and not (refusal and detail and detail.isprintable()):
        raise ValueError("only a refusal has a detail, which is one line of printable text")
    if refusal not in ([""] if is_present else _REFUSALS_FROM_WIRE):
        raise ValueError("the answer to a request has either an index or a known reason")
    name = _REFUSALS_FROM_WIRE.get(refusal, "")
    return ForwardReply(term, context, _optional(is_present, index), name, detail)


def _read_digests(data: bytes) -> Digests:
    source = BytesIO(data)
    _, _, term, row_count, schemas_count, diverged, code = _take_fields(source, _DIGESTS_BODY)
    rows = tuple(_take_server_digests(source) for _ in range(row_count))
    schemas = tuple(_take_schemas(source) for _ in range(schemas_count))
    if source.read(1):
        raise ValueError(f"it has more than the digests of {row_count} servers")
    return Digests(term, rows, _boolean(diverged), code, schemas)


def _take_server_digests(source: BytesIO) -> ServerDigests:
    name_length, text_length, count, code, wanted_index, is_chosen = _take_fields(
        source, _DIGESTS_ROW
    )
    if text_length > ENVIRONMENT_LENGTH_MAX or count > DIGESTS_MAX:
        raise ValueError("the digests of a server are too long")
    check_name(name := _take(source, name_length).decode())
    environment = _take(source, text_length).decode("ascii")
    digests = tuple(Digest(*_take_fields(source, _DIGEST)) for _ in range(count))
    return ServerDigests(name, environment, digests, code, wanted_index, _boolean(is_chosen))


def _take_schemas(source: BytesIO) -> tuple[NodeId, bytes]:
    name_length, length = _take_fields(source, _SCHEMAS_ROW)
    check_name(name := _take(source, name_length).decode())
    return name, _take(source, length)


def _take_fields(source: BytesIO, layout: struct.Struct) -> tuple[Any, ...]:
    return layout.unpack(_take(source, layout.size))


def _take(source: BytesIO, length: int) -> bytes:
    if len(data := source.read(length)) < length:
        raise ValueError("it is cut short")
    return data


_READERS: dict[int, Callable[[bytes], Message]] = {
    _APPEND_ENTRIES: _read_append_entries,
    _APPEND_REPLY: _read_append_reply,
    _COMMIT_OFFER: _read_commit_offer,
    _CONFIRM_LEADER: _read_confirm_leader,
    _CONFIRM_REPLY: _read_confirm_reply,
    _REQUEST_VOTE: _read_request_vote,
    _VOTE_REPLY: _read_vote_reply,
    _INSTALL_SNAPSHOT: _read_install_snapshot,
    _TIMEOUT_NOW: _read_timeout_now,
    _READ_INDEX: _read_read_index,
    _READ_INDEX_REPLY: _read_read_index_reply,
    _FORWARD: _read_forward,
    _FORWARD_REPLY: _read_forward_reply,
    _DIGESTS: _read_digests,
}


def encode_hello(hello: Hello) -> bytes:
    """Encode a handshake as a frame body; raise ProtocolError if a name is too long."""
    ids = hello.identity.server_id, hello.identity.cluster_id, hello.identity.proposed_id
    texts = [text.encode() for text in (hello.cluster, hello.sender, *ids)]
    if max(map(len, texts)) > NAME_BYTES_MAX or not all(texts[:2]):
        raise ProtocolError(f"a name must have 1 to {NAME_BYTES_MAX} bytes")
    head = (hello.version, _HELLO, hello.oldest_version, hello.purpose)
    body = _HELLO_BODY.pack(*head, *map(len, texts)) + b"".join(texts)
    return body + _pack_announcement(hello.announcement)


def _pack_announcement(announcement: Announcement) -> bytes:
    if announcement == Announcement():
        return b""
    addresses = announcement.given, announcement.bind
    texts = [format_address(address).encode() if address else b"" for address in addresses]
    return _ANNOUNCEMENT.pack(announcement.members_index, *map(len, texts)) + b"".join(texts)


def _read_announcement(data: bytes) -> Announcement:
    """Return an empty announcement if the additions to a handshake do not begin with one."""
    try:
        index, *lengths = _ANNOUNCEMENT.unpack_from(data)
        offsets = accumulate(lengths, initial=_ANNOUNCEMENT.size)
        given, bind = (
            parse_address(data[start:stop].decode()) if start < stop else None
            for start, stop in pairwise(offsets)
        )
    except (struct.error, ValueError):
        return Announcement()
    return Announcement(given, bind, index)


def is_hello(data: bytes) -> bool:
    """Return whether this body is a `Hello`. A server resends it when its identity changes."""
    return len(data) > 1 and data[1] == _HELLO


def decode_hello(data: bytes, *, ours: Hello) -> Hello:
    """Decode a handshake.

    Raises ProtocolError if it is invalid, and `WrongCluster` if the sender belongs to a different
    cluster or supports none of our protocol versions.
    """
    if len(data) > _HEAD.size and is_hello(data):
        negotiate(
            Versions(ours.oldest_version, ours.version),
            Versions(oldest=data[2], newest=data[0]),
            protocol="Raft",
            our_name=ours.sender,
            their_name="the other server",
            error=WrongCluster,
        )
    try:
        version, type_, oldest, purpose, *lengths = _HELLO_BODY.unpack_from(data)
        offsets = list(accumulate(lengths, initial=_HELLO_BODY.size))
        cluster, sender, *ids = [data[start:stop].decode() for start, stop in pairwise(offsets)]
        announced = _read_announcement(data[offsets[-1] :])
        server_id, cluster_id, proposed_id = ids
        identity = Identity(server_id, cluster_id, proposed_id, version)
        hello = Hello(cluster, sender, Purpose(purpose), identity, version, oldest, announced)
    except (struct.error, ValueError) as error:
        raise ProtocolError(f"the first frame is not a handshake: {error}") from error
    if type_ != _HELLO or offsets[-1] > len(data) or not all(lengths[:2]):
        raise ProtocolError("the first frame is not a handshake: it has the wrong type or length")
    if not all(map(_ID.fullmatch, ids)):
        raise ProtocolError(
            f"an ID in the handshake is not of up to {ID_LENGTH_MAX} letters or digits"
        )
    if hello.cluster != ours.cluster:
        raise WrongCluster(
            f"{hello.sender} belongs to cluster {hello.cluster!r}, this server to "
            f"{ours.cluster!r}: refused; correct the address or the cluster's name"
        )
    check_clusters(ours.identity, hello.identity, hello.sender)
    return hello


def encode_chunk(chunk: SnapshotChunk) -> bytes:
    """Encode a chunk as a frame body."""
    assert len(chunk.data) <= CHUNK_BYTES_MAX, "a chunk has a limit"
    return _CHUNK_BODY.pack(_V8, _CHUNK, chunk.offset, chunk.total) + chunk.data


def decode_chunk(data: bytes) -> SnapshotChunk:
    """Decode a chunk; raise ProtocolError if it is malformed or exceeds its total size."""
    if len(data) < _CHUNK_BODY.size or data[0] != _V8 or data[1] != _CHUNK:
        raise ProtocolError("this is not a chunk of a snapshot")
    _, _, offset, total = _CHUNK_BODY.unpack_from(data)
    chunk = SnapshotChunk(offset, total, data[_CHUNK_BODY.size :])
    if len(chunk.data) > CHUNK_BYTES_MAX or offset + len(chunk.data) > total:
        raise ProtocolError(f"a chunk of {len(chunk.data)} bytes at {offset} overruns {total}")
    return chunk


def frame_bytes_max(config: Config) -> int:
    """Return the maximum frame body size, in bytes, for a server with these settings."""
    payload = max(config.message_bytes_max, config.command_bytes_max, CHUNK_BYTES_MAX)
    # Besides its payload, an entry takes 5 bytes, plus 24 if its term and its stamp differ from
    # those of its neighbours. In a `Forward`, all terms and stamps are equal.
    columns = max(32 * config.tuning.entries_max, 5 * COMMANDS_MAX)
    return min(FRAME_BYTES_MAX, payload + columns + MEMBERS_BYTES_MAX)


def _boolean(number: int) -> bool:
    if number > 1:
        raise ValueError(f"{number} is neither true nor false")
    return bool(number)


def _lease_length(seconds: float) -> float:
    if not 0 <= seconds < inf:
        raise ValueError(f"{seconds} is not the length of a lease")
    return seconds


def _optional(is_present: int, number: int) -> int | None:
    if is_present == 1:
        return number
    if _boolean(is_present) or number:
        raise ValueError("a field that is absent has a value")
    return None
