"""Tests of encrypted datagrams and frames: authentication and replay protection."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rumor._core.messages import Address
from rumor._errors import NotAuthentic, ProtocolError, Replayed
from rumor._keyring import NONCE_BYTES, TAG_BYTES, Keyring
from rumor.wire import _sealing as guard_module
from rumor.wire._sealing import OVERHEAD_BYTES, WINDOW, Sealer, Window

KEY = b"k" * 32
A, B, C = (("10.0.0.1", 1), ("10.0.0.2", 2), ("10.0.0.3", 3))


def nonces(seed: int) -> Callable[[], bytes]:
    """Give nonces from a seed."""
    random = Random(seed)
    return lambda: random.randbytes(NONCE_BYTES)


def make_sealer(
    seed: int, *, key: bytes = KEY, cluster: str = "c", ring: Keyring | None = None
) -> Sealer:
    """Make one agent's sealer; another seed stands for another process."""
    return Sealer(ring or Keyring(key), cluster, nonce=nonces(seed))


def deliver(
    sender: Sealer, reader: Sealer, data: bytes, source: Address, to: Address
) -> list[bytes]:
    """Carry a datagram, and whatever challenge and answer it leads to; return what was read."""
    read: list[bytes] = []
    packets = [(sender.seal(data, to), source, reader)]
    while packets:
        packet, origin, at = packets.pop()
        opened = at.open(packet, origin)
        if opened.data is not None:
            read.append(opened.data)
        if opened.to is not None:
            assert opened.to == (source if at is reader else to)
            packets.append(
                (opened.packet, to if at is reader else source, packet_reader(at, sender, reader))
            )
    return read


def packet_reader(at: Sealer, sender: Sealer, reader: Sealer) -> Sealer:
    """Tell who reads what `at` sends."""
    return sender if at is reader else reader


def connected_pair() -> tuple[Sealer, Sealer]:
    """Two processes that have completed the challenge."""
    ann, bob = make_sealer(1), make_sealer(2)
    deliver(ann, bob, b"hello", A, B)
    deliver(bob, ann, b"hello", B, A)
    return ann, bob


def test_a_first_datagram_is_challenged_and_then_accepted_once() -> None:
    """Neither knows the other; the datagram comes through by itself."""
    ann, bob = make_sealer(1), make_sealer(2)

    assert deliver(ann, bob, b"hello", A, B) == [b"hello"]


def test_a_known_sender_is_answered_without_a_challenge() -> None:
    """The reader knows the sender after its first datagram."""
    ann, bob = make_sealer(1), make_sealer(2)
    deliver(ann, bob, b"ping", A, B)

    assert ann.open(bob.seal(b"ack", A), B).data == b"ack"


def test_the_overhead_matches_its_constant() -> None:
    """The core leaves that much of each datagram."""
    ann, bob = connected_pair()

    assert len(ann.seal(b"x" * 100, B)) == 100 + OVERHEAD_BYTES
    assert len(bob.seal(b"", A)) == OVERHEAD_BYTES


def test_a_datagram_is_accepted_once() -> None:
    """A replay is rejected, immediately and after any number of other datagrams."""
    ann, bob = connected_pair()
    packets = [ann.seal(bytes([i]), B) for i in range(50)]

    assert [bob.open(packet, A).data for packet in packets] == [bytes([i]) for i in range(50)]
    for packet in packets:
        with pytest.raises(Replayed):
            bob.open(packet, A)


def test_a_replayed_first_datagram_is_not_accepted() -> None:
    """A replay is challenged again, and the sender answers a challenge only once."""
    ann, bob = make_sealer(1), make_sealer(2)
    first = ann.seal(b"hello", B)
    challenge = bob.open(first, A)
    answer = ann.open(challenge.packet, B)
    assert bob.open(answer.packet, A).data == b"hello"

    again = bob.open(first, A)
    assert (again.data, again.to) == (None, A)
    assert ann.open(again.packet, B).to is None
    for packet, reader in ((challenge.packet, ann), (answer.packet, bob)):
        with pytest.raises(Replayed):
            reader.open(packet, A)


def test_a_datagram_for_one_member_is_not_accepted_by_another() -> None:
    """A datagram from A to B that is replayed to C is challenged, not read."""
    ann, bob = connected_pair()
    other = make_sealer(3)
    deliver(ann, other, b"hello", A, C)
    opened = other.open(ann.seal(b"for bob", B), A)

    assert opened.data is None
    assert bob.open(ann.seal(b"x", B), A).data == b"x"


def test_a_restarted_sender_is_accepted_but_its_old_datagrams_are_not() -> None:
    """The new process is a new run: its counters start again, those of the old stay used up."""
    ann, bob = connected_pair()
    old = [ann.seal(b"old", B) for _ in range(5)]
    for packet in old[:3]:
        bob.open(packet, A)
    restarted = make_sealer(11)

    assert deliver(restarted, bob, b"new", A, B) == [b"new"]
    for packet in old[:3]:
        with pytest.raises(Replayed):
            bob.open(packet, A)


def test_a_restarted_receiver_rejects_replays() -> None:
    """It has lost its counters, but earlier datagrams carry its old run ID."""
    ann, bob = connected_pair()
    recorded = [ann.seal(bytes([i]), B) for i in range(20)]
    for packet in recorded[::2]:
        bob.open(packet, A)
    restarted = make_sealer(12)

    assert [restarted.open(packet, A).data for packet in recorded] == [None] * 20
    assert deliver(ann, restarted, b"now", A, B) == [b"now"]


def test_answers_follow_the_address_that_was_used() -> None:
    """Behind NAT a challenge comes from another port than the one we sent to."""
    ann, bob = make_sealer(1), make_sealer(2)
    translated = ("192.0.2.7", 40_000)
    challenge = bob.open(ann.seal(b"hello", B), A)
    answer = ann.open(challenge.packet, translated)

    assert answer.to == B
    assert bob.open(answer.packet, A).data == b"hello"
    assert bob.open(ann.seal(b"next", B), A).data == b"next"


@pytest.mark.parametrize(
    "foreign",
    [make_sealer(3, key=b"x" * 32), make_sealer(3, cluster="d"), make_sealer(3, cluster="c\0")],
)
def test_foreign_datagrams_are_refused(foreign: Sealer) -> None:
    """They have another key, or the same key in another cluster."""
    ann = make_sealer(1)
    with pytest.raises(NotAuthentic):
        ann.open(foreign.seal(b"hello", A), C)


def test_truncated_corrupt_and_plaintext_datagrams_fail_authentication() -> None:
    """Every bit counts, and every byte."""
    ann, bob = connected_pair()
    packet = ann.seal(b"data", B)
    spoilt = [packet[:i] for i in range(len(packet))]
    for bit in range(8 * len(packet)):
        flipped = bytearray(packet)
        flipped[bit // 8] ^= 1 << bit % 8
        spoilt.append(bytes(flipped))
    for wrong in (*spoilt, packet + b"\0", b"\1plain"):
        with pytest.raises(NotAuthentic):
            bob.open(wrong, A)

    assert bob.open(packet, A).data == b"data"


def test_no_packet_is_lost_while_the_key_is_changed() -> None:
    """Five members rotate the key, and all exchange datagrams after each step."""
    rings = [Keyring(KEY) for _ in range(5)]
    guards = [make_sealer(i, ring=ring) for i, ring in enumerate(rings)]
    new = b"n" * 32
    steps: list[Callable[[Keyring], None]] = [
        lambda ring: ring.install(new),
        lambda ring: ring.use(new),
        lambda ring: ring.remove(KEY),
    ]
    for step in steps:
        for ring in rings:
            step(ring)
            for i, sender in enumerate(guards):
                for j, receiver in enumerate(guards):
                    if sender is not receiver:
                        there = ("10.0.1.1", j + 1)
                        assert deliver(sender, receiver, b"x", ("10.0.1.1", i + 1), there) == [b"x"]

    with pytest.raises(NotAuthentic):
        guards[0].open(make_sealer(9).seal(b"x", A), B)


@given(st.binary(max_size=200))
@example(b"")
@example(b"\2" + bytes(60))
def test_arbitrary_bytes_raise_nothing_but_protocol_error(data: bytes) -> None:
    """Random bytes are never accepted as data."""
    ann = make_sealer(1)
    for source in (A, B):
        with pytest.raises(NotAuthentic):
            ann.open(data, source)
    with pytest.raises(NotAuthentic):
        ann.open_frame(data, purpose=b"request", binding=b"")


@given(st.binary(max_size=80))
def test_authentic_garbage_raises_only_protocol_error(plain: bytes) -> None:
    """Invalid data from a sender that has the key does no harm."""
    ring, nonce = Keyring(KEY), bytes(12)
    sealed = ring.encrypt(nonce, plain, b"rumor 2\0datagram\0c\0")
    ann = make_sealer(1)
    with suppress(ProtocolError):
        assert ann.open(b"\2" + nonce + sealed, A).data is None


@given(st.lists(st.integers(0, 3 * WINDOW), max_size=60))
def test_the_replay_window_accepts_each_counter_once(counters: list[int]) -> None:
    """Counters older than the window are refused."""
    window, taken = Window(), set[int]()
    for counter in counters:
        expected = counter not in taken and counter > max(taken, default=0) - WINDOW
        assert window.accept(counter) is expected
        if expected:
            taken.add(counter)


def test_all_senders_are_challenged_again_when_the_sender_table_overflows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Evicting one sender would allow replays of its datagrams; a new run ID does not."""
    monkeypatch.setattr(guard_module, "RUNS_MAX", 3)
    reader = make_sealer(0)
    senders = [make_sealer(i) for i in range(1, 6)]
    for i, sender in enumerate(senders):
        assert deliver(sender, reader, b"x", ("10.0.2.1", i + 1), B) == [b"x"]
    recorded = [sender.seal(b"y", B) for sender in senders[3:]]
    for sender in senders[:3]:
        assert deliver(sender, reader, b"again", A, B) == [b"again"]

    assert [reader.open(packet, A).data for packet in recorded] == [None, None]


def test_frames_are_bound_to_their_purpose_and_their_stream() -> None:
    """A recorded request fits no later stream, and a reply no other request."""
    ann, bob = make_sealer(1), make_sealer(2)
    challenge = bob.new_challenge()
    sealed = ann.seal_frame(b"body", purpose=b"request", binding=challenge)

    assert len(sealed) == 4 + NONCE_BYTES + TAG_BYTES
    assert bob.open_frame(sealed, purpose=b"request", binding=challenge) == b"body"
    for purpose, binding in ((b"reply", challenge), (b"request", bob.new_challenge())):
        with pytest.raises(NotAuthentic):
            bob.open_frame(sealed, purpose=purpose, binding=binding)
