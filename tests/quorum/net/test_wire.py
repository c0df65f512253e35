"""quorum.net.wire: bodies of frames."""

from __future__ import annotations

import tracemalloc

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from quorum._config import Config, Tuning
from quorum._core.effects import Refusal
from quorum._core.messages import (
    MEMBERS_BYTES_MAX,
    NAME_BYTES_MAX,
    PROTOCOL_VERSION,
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
    InstallSnapshot,
    Kind,
    Members,
    Message,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    ServerDigests,
    SnapshotMark,
    TimeoutNow,
    VoteReply,
)
from quorum.codec import COMMANDS_MAX
from quorum.errors import ProtocolError, WrongCluster
from quorum.net._framing import FRAME_BYTES_MAX
from quorum.net.wire import (
    CHUNK_BYTES_MAX,
    Hello,
    Purpose,
    SnapshotChunk,
    decode,
    decode_chunk,
    decode_hello,
    encode,
    encode_chunk,
    encode_hello,
    frame_bytes_max,
)

NUMBERS = st.integers(0, 2**64 - 1)
NAMES = st.text(
    st.characters(exclude_categories=["C", "Z"]), min_size=1, max_size=NAME_BYTES_MAX // 4
)
MEMBERS = st.builds(
    Members,
    st.lists(NAMES, unique=True, max_size=4),
    st.lists(NAMES, unique=True, max_size=2),
    st.lists(NAMES, unique=True, max_size=2),
    st.dictionaries(NAMES, NAMES, max_size=3).map(dict.items),
)
ENTRIES = st.builds(
    lambda first, rows: Entries(
        first,
        tuple(row[0] for row in rows),
        tuple(row[1] for row in rows),
        bytes(row[2] for row in rows),
        tuple(row[3] for row in rows),
    ),
    st.integers(1, 2**64 - 1),
    st.lists(
        st.tuples(NUMBERS, NUMBERS, st.sampled_from([0, 1]), st.binary(max_size=20))
        | st.tuples(NUMBERS, NUMBERS, st.just(2), MEMBERS.map(Members.to_bytes)),
        max_size=5,
    ),
)


def _append_entries(
    term: int, previous_term: int, commit: int, round_: int, entries: Entries
) -> AppendEntries:
    """A message in which terms rise and the entries follow the one before them."""
    previous, *terms, newest = sorted((previous_term, *entries.terms, term))
    run = Entries(entries.first, tuple(terms), entries.stamps, entries.kinds, entries.payloads)
    return AppendEntries(newest, entries.first - 1, previous, commit, round_, run)


DIGESTS = st.builds(Digest, NUMBERS, st.binary(min_size=16, max_size=16), NUMBERS, NUMBERS)
DIGEST_ROWS = st.builds(
    ServerDigests, st.just("änn"), st.text("ab \n"), st.lists(DIGESTS, max_size=3).map(tuple)
)
MARKS = st.builds(SnapshotMark, NUMBERS, NUMBERS, NUMBERS, MEMBERS, NUMBERS)
MESSAGES: st.SearchStrategy[Message] = st.one_of(
    st.builds(_append_entries, NUMBERS, NUMBERS, NUMBERS, NUMBERS, ENTRIES),
    st.builds(AppendReply, NUMBERS, NUMBERS, st.none() | NUMBERS, NUMBERS, NUMBERS),
    st.builds(RequestVote, NUMBERS, NUMBERS, NUMBERS, st.booleans(), st.booleans()),
    st.builds(VoteReply, NUMBERS, st.booleans(), st.booleans(), st.booleans()),
    st.builds(VoteReply, NUMBERS, st.booleans(), candidate=st.text("0123abcd", max_size=32)),
    st.builds(InstallSnapshot, NUMBERS, NUMBERS, MARKS),
    st.builds(CommitOffer, NUMBERS, NUMBERS, st.text("0123abcd", max_size=32)),
    st.builds(ConfirmLeader, NUMBERS, NUMBERS),
    st.builds(ConfirmReply, NUMBERS, NUMBERS),
    st.builds(Digests, NUMBERS, st.lists(DIGEST_ROWS, max_size=3).map(tuple), st.booleans()),
    st.builds(TimeoutNow, NUMBERS),
    st.builds(ReadIndex, NUMBERS, NUMBERS, st.booleans()),
    st.builds(ReadIndexReply, NUMBERS, NUMBERS, NUMBERS, st.floats(0, 100)),
    st.builds(AppendReply, NUMBERS, NUMBERS, NUMBERS, read_lease=st.floats(0, 100)),
    st.builds(ReadIndexReply, NUMBERS, NUMBERS, st.none() | NUMBERS),
    st.builds(Forward, NUMBERS, NUMBERS, st.lists(st.binary(max_size=20), min_size=1).map(tuple)),
    st.builds(ForwardReply, NUMBERS, NUMBERS, NUMBERS),
    st.builds(ForwardReply, NUMBERS, NUMBERS, st.none(), st.sampled_from([*Refusal.__members__])),
)
SAMPLES: list[Message] = [
    AppendEntries(7, 41, 6, 40, 3, Entries(42, (7, 7), (5, 5), b"\x00\x01", (b"set", b""))),
    AppendReply(7, 3, 43),
    AppendReply(7, 3, None, 12, 4),
    RequestVote(8, 43, 7, pre_vote=True),
    VoteReply(8, granted=True, pre_vote=True),
    InstallSnapshot(8, 1, SnapshotMark(30, 5, 99, Members(("a", "b", "c")))),
    TimeoutNow(8),
    ReadIndex(8, 17),
    ReadIndexReply(8, 17, 43),
    ReadIndexReply(8, 17, None),
    Forward(8, 18, (b"set", b"")),
    ForwardReply(8, 18, 44),
    ForwardReply(8, 18, None, "OVERLOADED"),
    ForwardReply(8, 18, None, "TOO_OLD", "bob has version 1"),
    Forward(8, 19, (Members(voters=("ann",)).to_bytes(),), Kind.MEMBERS, 7),
    Forward(8, 20, (b"2",), Kind.VERSION),
    ConfirmLeader(8, 21),
    ConfirmReply(8, 21),
    Digests(8, (ServerDigests("ann", "Python", (Digest(22, bytes(16), 3, 4),)),)),
]


@given(MESSAGES)
def test_decode_undoes_encode(message: Message) -> None:
    """Whatever is encoded comes back equal, and of the same type."""
    decoded = decode(encode(message))

    assert message == decoded
    assert type(message) is type(decoded)


@pytest.mark.parametrize("seconds", [-1.0, float("inf"), float("nan")])
def test_a_lease_of_an_impossible_length_is_refused(seconds: float) -> None:
    """Its holder would read forever, or its leader would never commit again."""
    for message in (AppendReply(7, 3, 43, read_lease=seconds), ReadIndexReply(7, 3, 43, seconds)):
        with pytest.raises(ProtocolError, match="length of a lease"):
            decode(encode(message))


def test_the_lease_duration_is_in_the_snapshot_mark() -> None:
    """A server that begins from the snapshot may become the leader."""
    mark = SnapshotMark(30, 5, 99, Members(("a",), read_lease=0.1))
    decoded = decode(encode(InstallSnapshot(8, 1, mark)))

    assert isinstance(decoded, InstallSnapshot)
    assert 0.1 == decoded.mark.members.read_lease


def test_decoded_entries_keep_their_encoded_bytes() -> None:
    """A follower can write the entries of an AppendEntries without packing it again."""
    decoded = decode(encode(SAMPLES[0]))

    assert isinstance(decoded, AppendEntries)
    assert decoded.entries.packed is not None
    assert encode(SAMPLES[0]).endswith(decoded.entries.packed)


@given(st.binary(max_size=120) | st.binary(max_size=120).map(lambda tail: b"\x01\x01" + tail))
def test_arbitrary_bytes_raise_protocol_error_only(data: bytes) -> None:
    """Random bytes either decode to a message or raise ProtocolError."""
    try:
        message = decode(data)
    except ProtocolError:
        return
    assert message == decode(encode(message))


@given(MESSAGES, st.data())
def test_mutated_messages_raise_protocol_error_only(message: Message, data: st.DataObject) -> None:
    """Any changed byte and any cut gives ProtocolError or another message, never anything else."""
    body = bytearray(encode(message))
    at = data.draw(st.integers(0, len(body) - 1))
    body[at] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, 3))
    try:
        decode(bytes(body[: len(body) - cut]))
    except ProtocolError:
        return


@pytest.mark.parametrize("message", SAMPLES)
def test_every_truncation_and_extension_is_refused(message: Message) -> None:
    """A body is exactly as long as its type says."""
    body = encode(message)
    for wrong in [*(body[:size] for size in range(len(body))), body + b"\x00"]:
        with pytest.raises(ProtocolError):
            decode(wrong)


def test_nothing_is_coerced() -> None:
    """A boolean is 0 or 1, and a field that is absent has no value."""
    reply = bytearray(encode(VoteReply(8, granted=True)))
    reply[-10] = 2
    with pytest.raises(ProtocolError, match="neither true nor false"):
        decode(bytes(reply))
    absent = bytearray(encode(ReadIndexReply(8, 17, None)))
    absent[-9] = 1  # the index ends before the length of the lease
    with pytest.raises(ProtocolError, match="absent"):
        decode(bytes(absent))


@pytest.mark.parametrize("payload", [b"", b"[]", b"{}", b"[" * 50_000, b"\xff", b"1" * 5000])
def test_a_malformed_configuration_is_refused(payload: bytes) -> None:
    """The decoder rejects a configuration that the core could not read."""
    entries = Entries(1, (1,), (0,), bytes([Kind.MEMBERS]), (payload,))
    with pytest.raises(ProtocolError, match="malformed"):
        decode(encode(AppendEntries(1, 0, 0, 0, 0, entries)))
    head = encode(InstallSnapshot(1, 1, SnapshotMark()))
    with pytest.raises(ProtocolError, match="malformed"):
        decode(head[: head.index(b"{")] + payload)


def test_a_huge_configuration_is_refused_on_both_sides() -> None:
    """A configuration has a limit; it is not sent, nor read when it arrives."""
    members = Members(tuple(f"server-{number:08}" for number in range(4000)))
    assert len(members.to_bytes()) > MEMBERS_BYTES_MAX
    with pytest.raises(ProtocolError, match="cannot be encoded"):
        encode(InstallSnapshot(1, 1, SnapshotMark(1, 1, 0, members)))
    entries = Entries(1, (1,), (0,), bytes([Kind.MEMBERS]), (members.to_bytes(),))
    with pytest.raises(ProtocolError, match="limit"):
        decode(encode(AppendEntries(1, 0, 0, 0, 0, entries)))


def test_a_number_that_does_not_fit_is_the_senders_error() -> None:
    """A negative term cannot be sent, and says so."""
    with pytest.raises(ProtocolError, match="cannot be encoded"):
        encode(TimeoutNow(-1))


def test_other_versions_and_types_are_refused() -> None:
    """A body of another version, or of a type that we do not know, is not guessed at."""
    body = encode(TimeoutNow(1))
    with pytest.raises(ProtocolError, match=f"version {PROTOCOL_VERSION + 1}"):
        decode(bytes([PROTOCOL_VERSION + 1]) + body[1:])
    with pytest.raises(ProtocolError, match="unknown type 99"):
        decode(bytes([body[0], 99]) + body[2:])


def test_only_offers_and_votes_that_name_their_candidate_need_version_9() -> None:
    """Each body carries the version that introduced its layout."""
    named, plain = encode(VoteReply(8, True, candidate="a1")), encode(VoteReply(8, True))

    assert {8} == {encode(message)[0] for message in SAMPLES}
    assert 9 == named[0] == encode(CommitOffer(8, 21, "a1"))[0]
    for mislabelled in (plain[:1] + named[1:], named[:1] + plain[1:]):
        with pytest.raises(ProtocolError, match="names its candidate"):
            decode(mislabelled)


def test_a_forged_entry_count_allocates_nothing() -> None:
    """An AppendEntries that promises a million entries costs no more than its own bytes."""
    body = encode(AppendEntries(1, 0, 0, 0, 0, Entries(1)))
    lie = body[:-20] + bytes.fromhex("0100000000000000 00001000 01000000 01000000") + bytes(24)
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError):
            decode(lie)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 30_000


IDS = st.text("0123456789abcdef", max_size=32)
IDENTITIES = st.builds(Identity, IDS, IDS, IDS)


@given(NAMES, NAMES, st.sampled_from(Purpose), IDENTITIES)
def test_a_hello_round_trips(
    cluster: str, sender: str, purpose: Purpose, identity: Identity
) -> None:
    """A handshake survives encoding and decoding."""
    hello = Hello(cluster, sender, purpose, identity)

    assert hello == decode_hello(encode_hello(hello), ours=Hello(cluster, "me"))


def test_another_cluster_is_refused_by_name() -> None:
    """The error of a misdirected connection names both clusters."""
    hello = encode_hello(Hello("blue", "n1"))
    with pytest.raises(WrongCluster, match="n1 belongs to cluster 'blue', this server to 'green'"):
        decode_hello(hello, ours=Hello("green", "me"))


def test_a_cluster_of_the_same_name_is_refused_by_its_id() -> None:
    """The error shows both IDs. A server that knows none yet is accepted."""
    hello = encode_hello(Hello("blue", "n1", identity=Identity("a1", "1234")))
    with pytest.raises(WrongCluster, match=r"n1 belongs .* 1234, this server .* 5678"):
        decode_hello(hello, ours=Hello("blue", "me", identity=Identity("b1", "5678")))

    decode_hello(hello, ours=Hello("blue", "me", identity=Identity("b1", "")))


def test_another_version_is_refused_by_number() -> None:
    """A handshake of another version is understood well enough to say so."""
    hello = encode_hello(evolve(Hello("blue", "n1"), version=10, oldest_version=10))
    with pytest.raises(WrongCluster, match="version 10"):
        decode_hello(hello, ours=Hello("blue", "me"))


@given(st.binary(max_size=60), st.booleans())
def test_arbitrary_handshakes_raise_protocol_error_only(data: bytes, like: bool) -> None:
    """Whatever an unknown peer sends first, the answer is ProtocolError."""
    if like:
        data = encode_hello(Hello("blue", "n1"))[:7] + data
    try:
        decode_hello(data, ours=Hello("blue", "me"))
    except ProtocolError:
        return


@pytest.mark.parametrize("name", ["", "x" * (NAME_BYTES_MAX + 1)])
def test_the_length_of_a_name_is_limited(name: str) -> None:
    """A name that the other side would refuse is not sent."""
    with pytest.raises(ProtocolError, match="a name must have"):
        encode_hello(Hello("blue", name))


@given(st.binary(max_size=50), st.integers(0, 1000), st.integers(0, 1000))
def test_a_chunk_round_trips(data: bytes, offset: int, rest: int) -> None:
    """A chunk survives encoding and decoding."""
    chunk = SnapshotChunk(offset, offset + len(data) + rest, data)

    assert chunk == decode_chunk(encode_chunk(chunk))


def test_a_chunk_that_overruns_is_refused() -> None:
    """A chunk lies inside its snapshot and within its limit."""
    with pytest.raises(ProtocolError, match="overruns"):
        decode_chunk(encode_chunk(SnapshotChunk(8, 10, b"abc")))
    body = encode_chunk(SnapshotChunk(0, 1 << 30, bytes(CHUNK_BYTES_MAX))) + b"\x00"
    with pytest.raises(ProtocolError, match="overruns"):
        decode_chunk(body)


@given(st.binary(max_size=30))
def test_arbitrary_chunks_raise_protocol_error_only(data: bytes) -> None:
    """Whatever comes instead of a chunk, the answer is ProtocolError."""
    try:
        decode_chunk(data)
    except ProtocolError:
        return


def test_the_frame_limit_covers_what_the_settings_allow() -> None:
    """The largest message that a server sends fits in the limit of its peers."""
    config = Config(
        command_bytes_max=2 << 20, message_bytes_max=1 << 20, tuning=Tuning(entries_max=4)
    )
    entries = Entries(1, (1, 2, 3, 4), (5, 6, 7, 8), bytes(4), (bytes(2 << 20), b"", b"", b""))

    passed_on = Forward(4, 1, (*[b""] * (COMMANDS_MAX - 1), bytes(2 << 20)))

    for message in (AppendEntries(4, 0, 0, 0, 0, entries), passed_on):
        assert len(encode(message)) <= frame_bytes_max(config)
    assert frame_bytes_max(Config()) < 10 << 20
    assert frame_bytes_max(Config(tuning=Tuning(entries_max=1 << 30))) == FRAME_BYTES_MAX


@pytest.mark.parametrize(
    "message",
    [
        AppendEntries(7, 40, 6, 0, 1, Entries(42, (7,), (0,), b"\0", (b"",))),
        AppendEntries(7, 41, 6, 0, 1, Entries(42, (5,), (0,), b"\0", (b"",))),
        AppendEntries(7, 41, 6, 0, 1, Entries(42, (8,), (0,), b"\0", (b"",))),
        AppendEntries(7, 41, 6, 0, 1, Entries(42, (7, 6), (0, 0), bytes(2), (b"", b""))),
        AppendEntries(5, 41, 6, 0, 1, Entries(42)),
    ],
    ids=["gap", "before the previous", "after the message", "falling", "previous too new"],
)
def test_entries_that_no_leader_can_have_are_refused(message):
    """The core may rely on it: entries follow the previous one, and terms never fall."""
    with pytest.raises(ProtocolError, match="do not follow"):
        decode(encode(message))


def test_an_outdated_dry_run_is_refused_with_the_bytes_of_release_0_11():
    reply = ForwardReply(8, 18, None, Refusal.DRY_RUN_OUTDATED.name)

    assert encode(reply).endswith(b"REHEARSAL_OUTDATED")
    assert reply == decode(encode(reply))
