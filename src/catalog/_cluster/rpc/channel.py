"""Frames on one stream, with limits in both directions.

All frames have this layout, in big-endian order:

    length u32 · kind u8 · unused u8 · number i64 · length of the label u16 · label · body

The layout never changes, so each end can read why the other one rejects it.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final, NamedTuple

import trio

from catalog.errors import ProtocolError
from quorumkit._net.streams import Bytes, encrypt_for, raw_stream, receive_next, send_now

HELLO, CALL, CANCEL, RESULT, FAILURE, PING, DELTA = range(7)
"""The kinds of frames. A `DELTA` is a result that a `DeltaCodec` has encoded."""
LENGTH_BYTES: Final = 4
HEADER: Final = Struct(">BxqH")
CHUNK_BYTES: Final = 65_536
"""The size of a write."""
UNSENT_BYTES_MAX: Final = 1 << 20
"""`wait_writable` blocks while more than this many bytes are unsent."""
SEND_SECONDS_MAX: Final = 30.0
"""A peer that does not accept `CHUNK_BYTES` in this time counts as gone."""
TRANSPORT_ERRORS: Final = (
    OSError,
    ProtocolError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)
"""The errors of a connection. They end the connection, and never the agent."""


class Frame(NamedTuple):
    """One message. The caller numbers its calls from 1, and each response has its call's number."""

    kind: int
    number: int = 0
    label: str = ""
    """The name of a method, or the code of an error."""
    body: bytes = b""

    def to_bytes(self) -> bytes:
        """Return the frame with its length in front."""
        label = self.label.encode()
        header = HEADER.pack(self.kind, self.number, len(label))
        length = len(header) + len(label) + len(self.body)
        return length.to_bytes(LENGTH_BYTES) + header + label + self.body


def decode(data: bytes) -> Frame:
    """Decode a frame without its length prefix; raise `ProtocolError` if it is invalid."""
    if len(data) < HEADER.size:
        raise ProtocolError("a frame is shorter than its header")
    kind, number, label_bytes = HEADER.unpack_from(data)
    body_start = HEADER.size + label_bytes
    if body_start > len(data):
        raise ProtocolError("a frame is shorter than its label")
    label = data[HEADER.size : body_start].decode(errors="replace")
    return Frame(kind, number, label, data[body_start:])


def frame_length(start: Bytes, limit: int) -> int:
    """Decode the length prefix of a frame; raise `ProtocolError` if it exceeds `limit`."""
    length = int.from_bytes(start[:LENGTH_BYTES])
    if length > limit:
        raise ProtocolError(f"a frame of {length} bytes; the limit is {limit}")
    return length


class FrameStream:
    """Sends and receives frames; `write` must run in a task. Methods raise `TRANSPORT_ERRORS`."""

    def __init__(self, stream: trio.abc.Stream, frame_bytes_max: int) -> None:
        self.stream = stream
        self.last_contact = trio.current_time()
        """The time at which the last bytes arrived."""
        self._frame_bytes_max = frame_bytes_max
        self._receive_buffer = bytearray()
        self._send_buffer = bytearray()
        self._has_unsent = trio.Event()
        self._senders = trio.lowlevel.ParkingLot()
        """The tasks that are blocked in `wait_writable`."""

    def put(self, *frames: Frame) -> None:
        """Send what the kernel accepts of the frames, and queue the rest; see `wait_writable`."""
        data = b"".join(map(Frame.to_bytes, frames))
        if self._send_buffer:  # nothing may overtake the bytes that are already queued
            unsent = encrypt_for(self.stream, data)
        else:
            unsent = send_now(self.stream, data)
        if unsent:
            self._send_buffer += unsent
            self._has_unsent.set()

    async def wait_writable(self) -> None:
        """Wait until the queue is short enough. This is not a checkpoint."""
        while len(self._send_buffer) > UNSENT_BYTES_MAX:
            await self._senders.park()

    async def write(self) -> None:
        """Send the queued frames, until cancelled."""
        try:
            while True:
                await self._has_unsent.wait()
                await self._flush()
                self._has_unsent = trio.Event()
                self._senders.unpark_all()
        finally:
            self._send_buffer.clear()
            self._senders.unpark_all()

    async def _flush(self) -> None:
        """Send the buffer in chunks until it is empty; raise `TooSlowError` if the peer stalls."""
        while self._send_buffer:
            chunk = self._send_buffer[:CHUNK_BYTES]
            with trio.fail_after(SEND_SECONDS_MAX):
                await raw_stream(self.stream).send_all(chunk)
            del self._send_buffer[: len(chunk)]

    async def receive(self, on_part: Callable[[], None] = lambda: None) -> Frame | None:
        """Return the next frame, or `None` if the peer has closed the stream.

        `on_part` is called each time only a part of the frame has arrived.
        """
        while (frame := self._pop_frame()) is None:
            if len(self._receive_buffer) >= LENGTH_BYTES:
                on_part()
            data = await receive_next(self.stream)
            if not data:
                if self._receive_buffer:
                    raise ProtocolError("the stream ended within a frame")
                return None
            self._receive_buffer += data
            self.last_contact = trio.current_time()
        return frame

    def _pop_frame(self) -> Frame | None:
        """Remove and return the first buffered frame, or return `None` if it is incomplete."""
        buffer = self._receive_buffer
        if len(buffer) < LENGTH_BYTES:
            return None
        end = LENGTH_BYTES + frame_length(buffer, self._frame_bytes_max)
        if len(buffer) < end:
            return None
        frame = decode(bytes(buffer[LENGTH_BYTES:end]))
        del buffer[:end]
        return frame
