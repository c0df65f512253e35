"""The format of requests between agents: frames that contain CBOR arrays.

    length u32, big-endian · [kind, field, ...]

A connection starts with the four bytes `CAT1` and a `Hello` in each direction; the caller waits for
the other's before it continues. Then it sends a `Call` for each request, and a `Cancel` if it no
longer needs the answer. The other end sends a `Result` or a `Failure` for each call, in any order.
The caller numbers its calls. `catalog.requests` and `catalog.values.wire` define the contents of
the bodies.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import cbor2
from attrs import define

from catalog.errors import ProtocolError
from catalog.values.wire import COMMAND_BYTES_MAX, MESSAGE_BYTES_MAX
from quorumkit.strict_cbor import STRICT

MAGIC: Final = b"CAT1"
"""The first bytes of every connection, so that one port can serve several protocols."""
VERSION: Final = 1
CALL_BYTES_MAX: Final = COMMAND_BYTES_MAX + 4096
"""Size of a frame from a caller: a command and the fields around it."""
ANSWER_BYTES_MAX: Final = MESSAGE_BYTES_MAX + 4096
"""Size of a frame to a caller."""
LENGTH_BYTES: Final = 4


@define
class Hello:
    """The handshake: the first frame that each side sends."""

    version: int
    cluster: str
    """Empty: the caller accepts any cluster."""
    name: str
    """The name of the agent; empty: the caller is a client."""


@define
class Call:
    """A request."""

    id: int
    method: str
    """A key of `REQUESTS`."""
    no_forward: bool
    """True if the agent must not forward the request."""
    body: bytes


@define
class Cancel:
    """The caller no longer needs the answer to this call."""

    id: int


@define
class Ping:
    """A check whether the other end is alive; the answer is an empty `Result`."""

    id: int


@define
class Result:
    """The answer to a call."""

    id: int
    body: bytes


@define
class Failure:
    """A call failed."""

    id: int
    code: str
    """Selects the error; see `catalog.rpc.errors`."""
    text: str


Frame: TypeAlias = Hello | Call | Cancel | Ping | Result | Failure

KINDS: Final[Mapping[int, tuple[type[Any], tuple[type, ...]]]] = {
    0: (Hello, (int, str, str)),
    1: (Call, (int, str, bool, bytes)),
    2: (Cancel, (int,)),
    3: (Result, (int, bytes)),
    4: (Failure, (int, str, str)),
    5: (Ping, (int,)),
}
"""For each kind of frame, the types of its fields in order."""
NUMBERS: Final = {cls: number for number, (cls, _) in KINDS.items()}


def encode(frame: Frame) -> bytes:
    """Return a frame with its length in front."""
    fields = [getattr(frame, name) for name in frame.__match_args__]
    body = cbor2.dumps([NUMBERS[type(frame)], *fields])
    return len(body).to_bytes(LENGTH_BYTES, "big") + body


def decode(body: bytes) -> Frame:
    """Return the frame in `body`.

    Raises:
        ProtocolError: there is no frame, or more than that.

    """
    try:
        array = cbor2.loads(body, max_depth=1, **STRICT)
    except Exception as error:
        # The decoder raises many kinds of errors for invalid input.
        raise ProtocolError(f"a frame is not valid CBOR: {error!r:.200}") from error
    if not isinstance(array, list) or not array or type(array[0]) is not int:
        raise ProtocolError("a frame must be an array that starts with a number")
    cls, types = KINDS.get(array[0], (None, ()))
    if cls is None:
        raise ProtocolError(f"there is no frame of kind {array[0]}")
    if tuple(map(type, array[1:])) != types:
        raise ProtocolError(f"the fields of a {cls.__name__} frame are of the wrong types")
    frame: Frame = cls(*array[1:])
    return frame


class FrameReader:
    """Splits a stream of bytes into frames. It cannot be used after an error."""

    def __init__(self, *, frame_bytes_max: int) -> None:
        self._buffer = bytearray()
        self._frame_bytes_max = frame_bytes_max

    @property
    def buffered(self) -> int:
        """Bytes of an incomplete frame. At the end of a stream there should be none."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that this data completes.

        Raises:
            ProtocolError: a frame is too long or not one of ours; close the connection.

        """
        buffer = self._buffer
        buffer += data
        frames: list[Frame] = []
        start = 0
        while len(buffer) - start >= LENGTH_BYTES:
            begin = start + LENGTH_BYTES
            length = int.from_bytes(buffer[start:begin], "big")
            if length > self._frame_bytes_max:
                raise ProtocolError(
                    f"a frame of {length} bytes; the limit is {self._frame_bytes_max}"
                )
            if len(buffer) - begin < length:
                break
            frames.append(decode(bytes(buffer[begin : begin + length])))
            start = begin + length
        del buffer[:start]
        return frames
