"""Frames: bytes between agents."""

from __future__ import annotations

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog.errors import ProtocolError
from catalog.features.kv.queries import Get
from catalog.rpc.codec import dumps, loads
from catalog.port.frames import (
    CALL,
    FAILURE,
    HEADER,
    Cancel,
    Failure,
    FrameReader,
    Hello,
    Partial,
    Ping,
    RequestFrame,
    Result,
    decode,
    encode,
)
from catalog.registry.transactions import BATCH_COMMANDS_MAX
from quorumkit.versions import Versions
from tests.catalog.stores import SCHEMA

NUMBERS = st.integers(-(2**63), 2**63 - 1)
VERSIONS = st.builds(Versions, st.integers(0, 1000), st.integers(0, 1000))
FRAMES = st.one_of(
    st.builds(
        Hello, VERSIONS, st.text(), st.text().filter(str.isprintable), st.text("0123456789abcdef-")
    ),
    st.builds(RequestFrame, NUMBERS, st.text(), st.booleans(), st.binary(), st.booleans()),
    st.builds(Partial, NUMBERS, st.binary()),
    st.builds(Ping, NUMBERS),
    st.builds(Cancel, NUMBERS),
    st.builds(Result, NUMBERS, st.binary()),
    st.builds(Failure, NUMBERS, st.text(), st.text()),
)


@given(st.lists(FRAMES), st.integers(1, 40))
def test_frames_round_trip(frames, size):
    """The stream may be split anywhere."""
    data = b"".join(map(encode, frames))
    reader = FrameReader(frame_bytes_max=1 << 20)
    found = [
        frame for at in range(0, len(data), size) for frame in reader.feed(data[at : at + size])
    ]

    assert frames == found
    assert 0 == reader.buffered


@given(st.binary())
def test_arbitrary_bytes_give_frames_or_one_error(data):
    """The limit also bounds the memory."""
    reader = FrameReader(frame_bytes_max=64)
    try:
        reader.feed(data)
    except ProtocolError:
        return
    assert reader.buffered <= 68


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "shorter than its header"),
        (HEADER.pack(CALL, 0, 1, 4) + b"Get", "shorter than its label"),
        (HEADER.pack(CALL, 4, 1, 3) + b"Get", "unknown flags"),
        (HEADER.pack(CALL, 0, 1, 1) + b"\xff", "not UTF-8"),
        (HEADER.pack(FAILURE, 0, 1, 0) + b"\xff", "not UTF-8"),
        (HEADER.pack(99, 0, 1, 0), "no frame of kind 99"),
    ],
)
def test_invalid_frames_are_refused(data, reason):
    """The error names the invalid part."""
    with pytest.raises(ProtocolError, match=reason):
        decode(data)


def test_a_frame_above_the_limit_is_refused_before_it_comes():
    """Its length is enough."""
    with pytest.raises(ProtocolError, match="the limit is 10"):
        FrameReader(frame_bytes_max=10).feed((11).to_bytes(4, "big"))


def test_tags_are_refused_before_they_are_decoded():
    """Some take long to decode. The tag used here is harmless: it only marks data as CBOR."""
    mark = bytes.fromhex("d9d9f7")
    with pytest.raises(ProtocolError, match="tag"):
        loads(mark + dumps(Get("key")), Get, validate=True)


def test_commands_are_counted_before_they_are_validated():
    """Validating one may take milliseconds."""
    data = cbor2.dumps({"type": "batch", "commands": [None] * (BATCH_COMMANDS_MAX + 1)})
    with pytest.raises(ProtocolError, match="129 commands"):
        SCHEMA.decode(data, validate=True)
