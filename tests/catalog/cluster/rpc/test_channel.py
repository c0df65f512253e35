"""Frames: bytes between agents."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from catalog._cluster.rpc.channel import CALL, HEADER, Frame, FrameStream, decode
from catalog.errors import ProtocolError

FRAMES = st.builds(Frame, st.integers(0, 5), st.integers(0, 2**63 - 1), st.text(), st.binary())


async def received(data: bytes, size: int, limit: int) -> list[Frame]:
    """Return the frames in some bytes, which arrive in parts of this size."""
    near, far = trio.testing.lockstep_stream_pair()

    async def send() -> None:
        with suppress(trio.BrokenResourceError):
            for at in range(0, len(data), size):
                await near.send_all(data[at : at + size])
            await near.aclose()

    channel, frames = FrameStream(far, limit), []
    async with trio.open_nursery() as nursery, far:
        nursery.start_soon(send)
        while frame := await channel.receive():
            frames.append(frame)
    return frames


@given(st.lists(FRAMES, max_size=4), st.integers(1, 40))
def test_frames_round_trip(frames, size):
    """The stream may be split anywhere."""
    assert frames == trio.run(
        received, b"".join(frame.to_bytes() for frame in frames), size, 1 << 20
    )


@given(st.binary())
def test_arbitrary_bytes_give_frames_or_one_error(data):
    """No other exception is raised."""
    try:
        trio.run(received, data, 64, 64)
    except* ProtocolError:
        pass


@pytest.mark.parametrize(
    ("data", "reason"),
    [(b"", "shorter than its header"), (HEADER.pack(CALL, 1, 4) + b"Get", "than its label")],
)
def test_invalid_frames_are_refused(data, reason):
    """The error names the invalid part."""
    with pytest.raises(ProtocolError, match=reason):
        decode(data)


async def test_an_oversized_frame_is_refused_before_its_body_arrives():
    """Its length is enough."""
    near, far = trio.testing.memory_stream_pair()
    await near.send_all((11).to_bytes(4))
    with pytest.raises(ProtocolError, match="the limit is 10"):
        await FrameStream(far, 10).receive()
