"""Frames on one connection, with limits in both directions.

A frame is sent by the task that adds it. Only what the kernel does not take at once is queued for a
task of its own, and leaves together with the frames that follow. Senders limit the memory: they
wait for `room` before they add a frame.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import trio

from catalog.errors import ProtocolError
from catalog.port.frames import Frame, FrameReader, encode
from quorumkit.streams import Bytes, encrypt_for, raw_stream, receive_next, send_now

CHUNK_BYTES = 65_536
"""Size of a write."""
WAITING_BYTES_MAX = 1024 * 1024
"""`room` waits while more than this waits to be sent."""
SEND_SECONDS_MAX = 30.0
"""A peer that does not accept `CHUNK_BYTES` in this time counts as gone."""
PROGRESS_SECONDS = 0.25
"""The least time between two reports that a frame is still arriving."""

FAULTS = (
    OSError,
    ProtocolError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)
"""The errors of a connection. They end the connection, and never the agent."""


class FrameStream:
    """Sends and receives frames on a stream; `write` must run in a separate task."""

    def __init__(self, stream: trio.abc.Stream, *, frame_bytes_max: int) -> None:
        self._stream = stream
        self._reader = FrameReader(frame_bytes_max=frame_bytes_max)
        self._waiting: list[Bytes] = []
        self._waiting_bytes = 0
        """Bytes that were not sent yet."""
        self._wakeup = trio.Event()
        self._drained = trio.Event()
        self._closed = False
        self.heard = trio.current_time()
        """The time at which the last bytes arrived."""
        self.on_progress: Callable[[], None] = lambda: None
        """Called now and then while a large frame arrives slowly."""

    def put(self, frame: Frame) -> None:
        """Send a frame as far as the kernel takes it, and queue the rest; call `room` before."""
        prepare = encrypt_for if self._waiting_bytes else send_now
        if rest := prepare(self._stream, encode(frame)):
            self._waiting.append(rest)
            self._waiting_bytes += len(rest)
            self._wakeup.set()

    @property
    def full(self) -> bool:
        """True if `room` would wait."""
        return self._waiting_bytes > WAITING_BYTES_MAX and not self._closed

    async def room(self) -> None:
        """Wait until the queue is short enough, or the channel is closed."""
        while self.full:
            await self._drained.wait()

    async def flush(self) -> None:
        """Send the queued frames; only while `write` does not run."""
        data, self._waiting = b"".join(self._waiting), []
        view = memoryview(data)
        for start in range(0, len(view), CHUNK_BYTES):
            with trio.fail_after(SEND_SECONDS_MAX):
                await raw_stream(self._stream).send_all(view[start : start + CHUNK_BYTES])
        self._waiting_bytes -= len(data)

    async def write(self) -> None:
        """Send queued frames until cancelled; raise one of `FAULTS` if the connection fails."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            await self.flush()
            self._drained.set()
            self._drained = trio.Event()

    async def receive(self) -> list[Frame]:
        """Return the next frames, at least one; none at the end of the stream.

        Raises one of `FAULTS`.
        """
        reported = inf
        while True:
            data = await receive_next(self._stream)
            self.heard = trio.current_time()
            if not data:
                if self._reader.buffered:
                    raise ProtocolError("the stream ended within a frame")
                return []
            if frames := self._reader.feed(data):
                return frames
            reported = min(reported, self.heard)
            if self.heard - reported >= PROGRESS_SECONDS:
                reported = self.heard
                self.on_progress()

    async def close(self) -> None:
        """Close the stream at once."""
        self._closed = True
        self._drained.set()
        await trio.aclose_forcefully(self._stream)
