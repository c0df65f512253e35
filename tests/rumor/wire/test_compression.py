"""Compression: what went in comes out, and hostile bytes cost neither memory nor an exception."""

from __future__ import annotations

import tracemalloc
import zlib

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor.core.messages import Alive, Gossip, Peer, Push
from rumor.errors import ProtocolError
from rumor.wire.codec import (
    COMPRESSED,
    DATAGRAM_BYTES_MAX,
    LENGTH_BYTES,
    OFFER,
    VERSION,
    Wire,
    encode,
    label,
)
from rumor.wire.compression import COMPRESSED_BYTES_MIN, compress, decompress

PLAIN, COMPRESSING = Wire("c", ""), Wire("c", "", compress=True)
HEAD = label("c", "")
MESSAGE = encode(Gossip())
GOSSIP = [encode(Alive(f"member-{i}", ("10.0.0.1", i + 1), 0, b"")) for i in range(30)]


@given(st.binary(max_size=2_000), st.integers(1, 30))
def test_compressed_data_round_trips_and_is_shorter(data: bytes, times: int) -> None:
    """Data that would not shrink stays uncompressed."""
    data *= times
    packed = compress(data)

    assert packed is None or len(packed) < len(data)
    assert packed is None or decompress(packed, len(data)) == data
    assert packed is None or len(data) >= COMPRESSED_BYTES_MIN


def test_all_agents_read_both_formats() -> None:
    """Agents with and without compression understand each other."""
    push = Push(tuple(Peer(f"member-{i}", ("10.0.0.1", 1)) for i in range(100)))
    for writer in (PLAIN, COMPRESSING):
        for reader in (PLAIN, COMPRESSING):
            assert len(reader.unpack(writer.pack("", MESSAGE, GOSSIP))[1]) == 30
            assert reader.unpack_request(writer.pack_frame(push)[LENGTH_BYTES:]) == push
            assert reader.unpack_reply(writer.pack_frame(push)[LENGTH_BYTES:]) == push


def test_only_long_data_is_compressed() -> None:
    """Member lists are repetitive, so they compress well."""
    long, squeezed = PLAIN.pack("", MESSAGE, GOSSIP), COMPRESSING.pack("", MESSAGE, GOSSIP)

    assert (long[0], squeezed[0]) == (VERSION, COMPRESSED)
    assert len(squeezed) < len(long) / 2
    assert COMPRESSING.pack("", MESSAGE) == PLAIN.pack("", MESSAGE)


@pytest.mark.parametrize("bytes_max", [0, 1, 1_000, DATAGRAM_BYTES_MAX])
def test_the_limit_is_exact(bytes_max: int) -> None:
    """As many bytes as allowed are taken, one more is refused."""
    assert decompress(zlib.compress(bytes(bytes_max)), bytes_max) == bytes(bytes_max)
    with pytest.raises(ProtocolError, match=f"more than {bytes_max} bytes"):
        decompress(zlib.compress(bytes(bytes_max + 1)), bytes_max)


def test_a_bomb_costs_no_more_memory_than_its_limit() -> None:
    """64 KiB expand to 64 MiB, in a datagram and in a frame."""
    bomb = bytes((COMPRESSED,)) + HEAD + zlib.compress(bytes(64 << 20))
    small = Wire("c", "", stream_bytes_max=1 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError, match="more than"):
            small.unpack(bomb)
        for unpack in (small.unpack_request, small.unpack_reply):
            with pytest.raises(ProtocolError, match="more than"):
                unpack(OFFER + bomb)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert len(bomb) < 70_000
    assert peak < 4 << 20


def item(depth: int) -> bytes:
    """Nested lists."""
    value: list[object] = []
    for _ in range(depth):
        value = [value]
    return cbor2.dumps(value)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"x" * 300,
        zlib.compress(GOSSIP[0])[:-1],
        zlib.compress(GOSSIP[0]) + b"x",
        zlib.compress(GOSSIP[0]) + zlib.compress(GOSSIP[0]),
        zlib.compress(b""),
        zlib.compress(item(100)),
        zlib.compress(PLAIN.pack("", MESSAGE)),
        zlib.compress(COMPRESSING.pack("", MESSAGE, GOSSIP)),
        zlib.compress(b"\x9b" + b"\xff" * 8),
    ],
    ids=["nothing", "noise", "cut", "more", "two", "empty", "deep", "twice", "nested", "lies"],
)
def test_hostile_bytes_are_a_protocol_error(data: bytes) -> None:
    """This holds for datagrams and for frames."""
    hostile = bytes((COMPRESSED,)) + HEAD + data
    with pytest.raises(ProtocolError):
        PLAIN.unpack(hostile)
    for unpack in (PLAIN.unpack_request, PLAIN.unpack_reply):
        with pytest.raises(ProtocolError):
            unpack(OFFER + hostile)


@given(st.binary(max_size=200), st.integers(0, 300), st.integers(1, 255))
def test_arbitrary_bytes_raise_nothing_but_protocol_error(
    data: bytes, place: int, change: int
) -> None:
    """The input is compressed noise, or a valid datagram with one byte changed."""
    packed = bytearray(COMPRESSING.pack("", MESSAGE, GOSSIP))
    packed[place % len(packed)] ^= change
    for each in (bytes((COMPRESSED,)) + HEAD + zlib.compress(data), bytes(packed)):
        try:
            PLAIN.unpack(each)
        except ProtocolError:
            continue
