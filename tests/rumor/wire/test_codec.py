"""Tests of the gossip wire format."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import cbor2
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rumor._core.messages import (
    ANSWER_BYTES_MAX,
    COORDINATE_DIMENSIONS,
    EVENT_NAME_BYTES_MAX,
    QUERY_BYTES_MAX,
    RELAYS_MAX,
    Ack,
    Alive,
    Compare,
    Coordinate,
    Dead,
    Digest,
    EventCount,
    Gossip,
    GossipItem,
    Health,
    IHave,
    Join,
    Leave,
    Message,
    Nack,
    Peer,
    Ping,
    PingRequest,
    Push,
    Query,
    QueryAck,
    QueryAnswer,
    QueryRelay,
    Refusal,
    Refused,
    Reply,
    Request,
    Same,
    StreamAck,
    StreamPing,
    Suspect,
    Update,
    UserEvent,
    Version,
)
from rumor._core.record_set import RecordChange, RecordDelta, RecordVersion
from rumor._errors import ConfigError, ForeignCluster, ProtocolError, TooLarge
from rumor.wire._codec import LENGTH_BYTES, OFFER, Wire, decode_meta, encode, encode_meta, label
from rumor.wire._fields import NATURAL_MAX

WIRE = Wire("c", "me")
HEAD = b"\x04" + label("c", "me")
"""Version and label of a datagram to this member."""

GOSSIP = encode(Gossip())

names = st.text(
    st.characters(categories=("L", "N", "P"), max_codepoint=0x2FF), min_size=1, max_size=40
)
naturals = st.integers(0, NATURAL_MAX)
addresses = st.tuples(
    st.ip_addresses().map(str),
    st.integers(1, 65_535),
)
metas = st.binary(max_size=512)
healths = st.sampled_from(Health)
singles = st.floats(width=32, allow_nan=False, allow_infinity=False)
coordinates = st.builds(
    Coordinate, st.tuples(*[singles] * COORDINATE_DIMENSIONS), singles, singles, singles
)
fingerprints = st.none() | st.binary(min_size=16, max_size=16)
answers = st.one_of(
    st.builds(QueryAck, naturals, names),
    st.builds(QueryAnswer, naturals, names, st.binary(max_size=ANSWER_BYTES_MAX)),
)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(Ping, naturals, names, names, fingerprints),
    st.builds(PingRequest, naturals, names, names, addresses),
    st.builds(Ack, naturals, names),
    st.builds(Ack, naturals, names, coordinates),
    st.builds(Nack, naturals, names),
    st.just(Gossip()),
    answers,
    st.builds(QueryRelay, names, answers),
)
updates: st.SearchStrategy[Update] = st.one_of(
    st.builds(Alive, names, addresses, naturals, metas, naturals),
    st.builds(Suspect, names, naturals, names),
    st.builds(Dead, names, naturals, names),
    st.builds(Leave, names, naturals, st.none() | addresses),
)
event_names = names.filter(lambda name: len(name.encode()) <= EVENT_NAME_BYTES_MAX)
user_events = st.builds(
    UserEvent, naturals, names, naturals, naturals, event_names, st.binary(max_size=512)
)
event_keys = st.tuples(naturals, names, naturals, naturals)
queries = st.builds(
    Query,
    *(naturals, names, naturals, naturals, event_names, st.binary(max_size=300)),
    *(addresses, naturals),
    st.booleans(),
    st.integers(0, RELAYS_MAX),
    st.lists(names, max_size=3).map(tuple),
    st.lists(st.tuples(names, names), max_size=2).map(tuple),
).filter(lambda query: query.size <= QUERY_BYTES_MAX)
ihaves = st.builds(IHave, naturals, names, naturals, naturals)
counts = st.builds(EventCount, names, naturals, naturals, naturals)
stamp = (names, naturals, naturals)
values = st.none() | st.binary(max_size=40)
record_items = st.builds(RecordVersion, *stamp) | st.builds(RecordChange, *stamp, names, values)
deltas = st.builds(RecordDelta, *stamp, naturals, st.tuples(st.tuples(names, naturals, values)))
items: st.SearchStrategy[GossipItem] = st.one_of(
    updates, user_events, queries, ihaves, counts, record_items
)
peers = st.one_of(
    st.builds(
        Peer, names, addresses, naturals, st.sampled_from([Health.ALIVE, Health.LEFT]), metas
    ),
    st.builds(
        Peer, names, addresses, naturals, st.sampled_from([Health.SUSPECT, Health.DEAD]), metas,
        names,
    ),
)  # fmt: skip
pushes = st.builds(
    Push,
    st.lists(peers, max_size=4).map(tuple),
    st.one_of(st.none(), st.lists(names, max_size=4).map(tuple)),
    st.lists(user_events, max_size=3).map(tuple),
    st.lists(event_keys, max_size=3).map(tuple),
    naturals,
    st.lists(deltas, max_size=1).map(tuple),
    counts=st.none() | st.lists(counts, max_size=3).map(tuple),
)
exchanges = st.builds(Compare, st.binary(min_size=16, max_size=16)) | pushes
requests: st.SearchStrategy[Request] = st.one_of(
    exchanges,
    st.builds(StreamPing, names),
    st.builds(Join, names, naturals, exchanges, st.none() | st.lists(naturals).map(tuple)),
)
replies: st.SearchStrategy[Reply] = st.one_of(
    st.just(Same()),
    st.builds(StreamAck, names),
    st.builds(Refused, st.sampled_from(Refusal)),
    st.builds(
        Digest,
        st.lists(st.builds(Version, names, naturals, healths, naturals), max_size=4).map(tuple),
        st.lists(counts, max_size=3).map(tuple),
        naturals,
    ),
    pushes,
)


@given(messages, st.lists(items, max_size=6))
def test_datagrams_round_trip(message: Message, gossip: list[GossipItem]) -> None:
    """Unpacking what was packed gives the same values."""
    data = WIRE.pack("me", encode(message), [encode(item) for item in gossip])

    assert WIRE.unpack(data) == (message, tuple(gossip))


@pytest.mark.parametrize("count", [0, 23, 24, 255, 256, 600])
def test_any_number_of_updates_fits_the_format(count: int) -> None:
    """More than 255 parts are counted as well as few."""
    gossip = [Leave("x", i) for i in range(count)]

    assert WIRE.unpack(WIRE.pack("me", GOSSIP, [encode(u) for u in gossip]))[1] == tuple(gossip)


@settings(max_examples=60)
@given(requests)
def test_requests_round_trip(request: Request) -> None:
    """Frames carry requests, with their length in front."""
    frame = WIRE.pack_frame(request)

    assert int.from_bytes(frame[:LENGTH_BYTES], "big") == len(frame) - LENGTH_BYTES
    assert WIRE.unpack_request(frame[LENGTH_BYTES:]) == request


@pytest.mark.long
@settings(max_examples=60)
@given(replies)
def test_replies_round_trip(reply: Reply) -> None:
    """Frames carry replies."""
    assert WIRE.unpack_reply(WIRE.pack_frame(reply)[LENGTH_BYTES:]) == reply


scalars = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(), st.text(max_size=5), st.binary(max_size=5)
)
trees = st.recursive(
    scalars, lambda t: st.lists(t, max_size=4) | st.dictionaries(st.text(max_size=2), t, max_size=2)
)


def feed(data: bytes) -> None:
    """Give bytes to every decoder; only a ProtocolError may come back."""
    for decode in (WIRE.unpack, WIRE.unpack_request, WIRE.unpack_reply, decode_meta):
        with suppress(ProtocolError):
            decode(data)
        with suppress(ProtocolError):
            decode(OFFER + data)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_raise_nothing_but_protocol_error(data: bytes) -> None:
    """The input is random, with and without a valid header."""
    feed(data)
    feed(HEAD + data)
    feed(HEAD + b"\x82" + data)


@pytest.mark.long
@given(trees, trees)
def test_well_formed_nonsense_raises_nothing_but_protocol_error(head: Any, tail: Any) -> None:
    """The input is valid CBOR with another structure."""
    feed(HEAD + cbor2.dumps([head, tail]))
    feed(HEAD + cbor2.dumps([0, head, tail]))
    feed(HEAD + cbor2.dumps([[4], [[0, head, tail, 1, b"", 1]]]))


@given(messages, st.lists(updates, max_size=3), st.data())
def test_a_changed_byte_raises_nothing_but_protocol_error(
    message: Message, gossip: list[Update], data: st.DataObject
) -> None:
    """The datagram is damaged, shortened or lengthened at any position."""
    packed = bytearray(WIRE.pack("me", encode(message), [encode(item) for item in gossip]))
    place = data.draw(st.integers(0, len(packed) - 1))
    packed[place] = data.draw(st.integers(0, 255))
    feed(bytes(packed))
    feed(bytes(packed[:place]))


PING = [0, 7, "a", "b", None]


@pytest.mark.parametrize(
    ("message", "gossip"),
    [
        ([0, "7", "a", "b", None], []),
        ([0, 7.0, "a", "b", None], []),
        ([0, True, "a", "b", None], []),
        ([0, -1, "a", "b", None], []),
        ([0, NATURAL_MAX + 1, "a", "b", None], []),
        ([0, 7, b"a", "b", None], []),
        ([0, 7, "", "b", None], []),
        ([0, 7, "a" * 129, "b", None], []),
        ([0, 7, "ä" * 65, "b", None], []),
        ([0, 7, "a\nb", "b", None], []),
        ([0, 7, "a"], []),
        ([0, 7, "a", "b", "c"], []),
        ([0, 7, "a", "b", None, None], []),
        ([False, 7, "a", "b", None], []),
        ([99], []),
        ([], []),
        ({}, []),
        ([1, 7, "a", "b", ["example.org", 1]], []),
        ([1, 7, "a", "b", ["10.0.0.01", 1]], []),
        ([1, 7, "a", "b", ["10.0.0.1", 0]], []),
        ([1, 7, "a", "b", ["10.0.0.1", 65_536]], []),
        ([1, 7, "a", "b", ["10.0.0.1"]], []),
        (PING, {}),
        (PING, [[0, "x", ["10.0.0.1", 1], 1, b"m" * 513, 1]]),
        (PING, [[0, "x", ["10.0.0.1", 1], 1, "m", 1]]),
        (PING, [[1, "x", 1, ""]]),
        (PING, [[1, "x", 1, None]]),
        (PING, [[3, "x", 1], None]),
    ],
)
def test_nothing_is_coerced(message: Any, gossip: Any) -> None:
    """A field of another type, size or number than ours is refused."""
    assert (Ping(7, "a", "b"), ()) == WIRE.unpack(HEAD + cbor2.dumps([PING, []]))
    with pytest.raises(ProtocolError):
        WIRE.unpack(HEAD + cbor2.dumps([message, gossip]))


@pytest.mark.parametrize(
    "peer",
    [
        ["x", ["10.0.0.1", 1], 1, 1, b"", None, 0],
        ["x", ["10.0.0.1", 1], 1, 0, b"", "y", 0],
        ["x", ["10.0.0.1", 1], 1, 4, b"", None, 0],
        ["x", ["10.0.0.1", 1], 1, False, b"", None, 0],
    ],
)
def test_inconsistent_member_records_are_rejected(peer: Any) -> None:
    """A suspect has an accuser, an alive member has none, and there are four healths."""
    right = ["x", ["10.0.0.1", 1], 1, 0, b"", None, 0]
    WIRE.unpack_request(OFFER + HEAD + cbor2.dumps([1, [right], [], [], [], 0, [], [], None]))
    with pytest.raises(ProtocolError):
        WIRE.unpack_request(OFFER + HEAD + cbor2.dumps([1, [peer], [], [], [], 0, [], [], None]))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        HEAD[:3],
        b"\x02" + WIRE.pack("me", GOSSIP)[1:],
        WIRE.pack("me", GOSSIP) + b"\x00",
        HEAD + b"\x82\x81\x18\x04\x80",  # the kind 4 in two bytes instead of one
        HEAD + b"\x9f\x81\x04\x80\xff",  # an array of indefinite length
        HEAD + b"\x81" * 60_000,
        HEAD + b"\x9a\xff\xff\xff\xff",
        HEAD + b"\x5b\x00\x00\xff\xff\xff\xff\xff\xff",
        HEAD + cbor2.dumps([cbor2.CBORTag(35, "(a+)+$"), []]),
        HEAD + b"\x82\x81\xc2\x41\x04\x80",  # the kind 4 as a bignum
        HEAD + b"\x82\xd8\x1c\x81\xd8\x1d\x00\x80",  # a list that contains itself
    ],
)
def test_non_canonical_cbor_and_decoding_bombs_are_rejected(data: bytes) -> None:
    """Each value has one encoding. Huge lengths, deep nesting and tags are refused."""
    with pytest.raises(ProtocolError):
        WIRE.unpack(data)


@pytest.mark.parametrize("other", [Wire("d", "me"), Wire("c", "you"), Wire("", "me")])
def test_datagrams_and_frames_to_another_member_or_cluster_are_refused(other: Wire) -> None:
    """The new owner of an address thus ignores messages for the former one."""
    with pytest.raises(ForeignCluster):
        other.unpack(WIRE.pack("me", GOSSIP))
    with pytest.raises(ForeignCluster):
        other.unpack_request(WIRE.pack_frame(Push(()), "me")[LENGTH_BYTES:])


def test_members_with_different_cluster_ids_ignore_each_other():
    """A member without an ID reads all others, and is read by them."""
    ours, same, other, new = (Wire("", "a") for _ in range(4))
    for wire, cluster_id in ((ours, "1d"), (same, "1d"), (other, "2e")):
        wire.set_cluster_id(cluster_id)
    message = encode(Gossip())

    for sender, receiver in ((ours, same), (ours, new), (new, ours)):
        assert (Gossip(), ()) == receiver.unpack(sender.pack("a", message))
    with pytest.raises(ForeignCluster):
        other.unpack(ours.pack("a", message))


def test_a_frame_can_be_sent_to_any_member_of_a_cluster() -> None:
    """It is used for seeds; a datagram cannot."""
    you, other = Wire("c", "you"), Wire("d", "me")
    request, reply = WIRE.pack_frame(Push(())), WIRE.pack_frame(Same())

    assert Push(()) == you.unpack_request(request[LENGTH_BYTES:])
    assert Same() == you.unpack_reply(reply[LENGTH_BYTES:])
    with pytest.raises(ForeignCluster):
        other.unpack_request(request[LENGTH_BYTES:])
    with pytest.raises(ForeignCluster):
        you.unpack(WIRE.pack("", GOSSIP))


@pytest.mark.parametrize("cluster", ["c" * 65, "ä" * 33])
def test_the_name_of_a_cluster_is_limited(cluster: str) -> None:
    """The limit is 64 bytes."""
    with pytest.raises(ConfigError):
        Wire(cluster, "me")


def test_metadata_round_trips_in_any_order() -> None:
    """Equal mappings give equal bytes, and none gives none."""
    meta = {"role": "db", "dc": "Zürich"}

    assert decode_meta(encode_meta(meta)) == meta
    assert encode_meta(meta) == encode_meta(dict(reversed(meta.items())))
    assert encode_meta({}) == b""
    assert decode_meta(b"") == {}


def test_metadata_has_a_limit() -> None:
    """512 bytes when encoded pass, 513 do not."""
    encode_meta({"k": "v" * 506})
    with pytest.raises(TooLarge, match="513 bytes"):
        encode_meta({"k": "v" * 507})


@pytest.mark.parametrize("meta", [{"a": 1}, {1: "a"}])
def test_metadata_is_text(meta: Any) -> None:
    """Nothing is turned into text silently."""
    with pytest.raises(TypeError):
        encode_meta(meta)
    with pytest.raises(ProtocolError):
        decode_meta(cbor2.dumps(meta))
