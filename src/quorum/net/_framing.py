"""Framing: splits a byte stream into bodies, each with a length and a checksum.

    length u32 · CRC-32 of the body u32 · body          (little-endian)

Frames have their own checksum because TCP's has only 16 bits, which is too weak for large
snapshots. It costs about 0.2 µs per KiB. `quorum.net.wire` defines the bodies.
"""

from __future__ import annotations

import struct
import zlib

from quorum.errors import ProtocolError

MAGIC = b"QRM1"
"""The first bytes of every connection, so that one port can serve several protocols."""
PREFIX = b"C"
"""A client sends this before `MAGIC`; see `quorum.net._client_port`."""
CLIENT_MAGIC = (PREFIX + MAGIC)[: len(MAGIC)]
"""The first bytes of a client's connection, by which a shared listener recognizes it."""

FRAME_BYTES_MAX = 80 << 20
"""The largest frame body in bytes. No setting lowers it: a server must accept every entry that
another server has accepted, whatever its own limits for commands are."""

BODY_BYTES_MAX = 16 << 20
"""The size limit of a client's request or its reply."""

_FRAME = struct.Struct("<II")


def frame(body: bytes) -> bytes:
    """Return a frame: the body with its length and checksum."""
    return _FRAME.pack(len(body), zlib.crc32(body)) + body


KEEPALIVE = frame(b"")
"""An empty frame, which readers skip."""

RECEIVING = b"\x00\x43"
"""The frame body that acknowledges part of a large message. No real message is this short."""


class FrameReader:
    """Splits a byte stream into frame bodies. It must not be used after an error."""

    def __init__(self, *, limit: int = FRAME_BYTES_MAX) -> None:
        self._buffer = bytearray()
        self._limit = limit

    @property
    def buffered(self) -> int:
        """The size of the incomplete frame; if it is not 0 at EOF, the stream was truncated."""
        return len(self._buffer)

    @property
    def missing(self) -> int:
        """The number of bytes (at least 1) that can be read without passing the frame's end."""
        buffered = len(self._buffer)
        if buffered < _FRAME.size:
            return _FRAME.size - buffered
        length, _ = _FRAME.unpack_from(self._buffer)
        return max(_FRAME.size + int(length) - buffered, 1)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the bodies that this data completes, in order; empty ones are skipped.

        Raise ProtocolError at a frame that is longer than the limit or does not match its checksum.
        Then nothing of this call is delivered, and the caller closes the connection.
        """
        buffer = self._buffer
        if not buffer and 0 < len(data) - _FRAME.size <= self._limit:
            body = data[_FRAME.size :]
            length, checksum = _FRAME.unpack_from(data)
            if length == len(body) and checksum == zlib.crc32(body):
                return [body]  # most reads bring exactly one frame
        buffer += data
        bodies: list[bytes] = []
        start = 0
        stop = len(buffer)
        with memoryview(buffer) as view:
            while stop - start >= _FRAME.size:
                length, checksum = _FRAME.unpack_from(view, start)
                if length > self._limit:
                    raise ProtocolError(f"a frame of {length} bytes; the limit is {self._limit}")
                if stop - start - _FRAME.size < length:
                    break
                start += _FRAME.size
                body = bytes(view[start : start + length])
                if zlib.crc32(body) != checksum:
                    raise ProtocolError("a frame was damaged on its way")
                if length:
                    bodies.append(body)
                start += length
        del buffer[:start]
        return bodies
