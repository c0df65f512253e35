"""The format of requests between agents.

All frames have the same layout, in big-endian order:

    length u32 · kind u8 · flags u8 · number i64 · length of the label u16 · label · body

A connection starts with the four bytes `CAT1` and a `Hello` in each direction; the caller waits for
the other's before it continues. Then it sends a `RequestFrame` for each request, and a `Cancel` if
it no longer needs the answer. The other end sends a `Result` or a `Failure` for each call, in any
order. `Partial` results may precede it if the call accepts them. The caller numbers its calls.
The bodies are requests and their results as CBOR; see `catalog.rpc.codec`.

A `Hello` offers a range of versions (`quorumkit.versions`): its number is oldest i32 · newest u32.
Its body is the name, a zero byte, and the cluster ID (`catalog.port.identity`). A later release may
add a zero byte and further fields, which are ignored. When the ID of the end that answers changes,
that end repeats its `Hello` before the next result.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, TypeAlias, assert_never

from attrs import define

from catalog.errors import ProtocolError
from catalog.rpc.codec import COMMAND_BYTES_MAX, MESSAGE_BYTES_MAX
from quorumkit.versions import Versions, negotiate

MAGIC: Final = b"CAT1"
"""The first bytes of every connection, so that one port can serve several protocols."""
VERSIONS: Final = Versions(3, 3)
CALL_BYTES_MAX: Final = COMMAND_BYTES_MAX + 4096
"""Size of a frame from a caller: a command and the fields around it."""
ANSWER_BYTES_MAX: Final = MESSAGE_BYTES_MAX + 4096
"""Size of a frame to a caller."""
LENGTH_BYTES: Final = 4
HEADER: Final = Struct(">BBqH")
HELLO, CALL, CANCEL, RESULT, FAILURE, PING, PARTIAL = range(7)
"""The kinds of frames."""
NO_FORWARD, ACCEPTS_PARTIAL = 1, 2
"""The flags of a call."""


@define
class Hello:
    """The handshake: the first frame that each side sends."""

    versions: Versions
    cluster: str
    """Empty: the caller accepts any cluster."""
    name: str
    """The name of the agent; empty: the caller is a client."""
    cluster_id: str = ""
    """Empty: the sender knows no cluster yet."""

    def agree(self, theirs: Hello) -> int:
        """Return the version to use with the other end; raise `ProtocolError` if there is none."""
        we, they = (
            f"agent {one.name[:130]!r}" if one.name else "the client" for one in (self, theirs)
        )
        return negotiate(
            self.versions,
            theirs.versions,
            protocol="catalog",
            we=we,
            they=they,
            error=ProtocolError,
        )


@define
class RequestFrame:
    """A request."""

    id: int
    method: str
    """The name of the request's class."""
    no_forward: bool
    """True if the agent must not forward the request."""
    body: bytes
    accepts_partial: bool = False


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
class Partial:
    """A result of a call that continues; see `catalog.rpc.request.Streaming`."""

    id: int
    body: bytes


@define
class Failure:
    """A call failed."""

    id: int
    code: str
    """Selects the error; see `catalog.port.errors`."""
    text: str


Frame: TypeAlias = Hello | RequestFrame | Cancel | Ping | Result | Partial | Failure

STILL_RECEIVING: Final = Partial(0, b"")
"""Tells a caller that its large request makes progress. No call has the number 0."""


def encode(frame: Frame) -> bytes:
    """Return a frame with its length in front."""
    match frame:
        case Result():
            return _pack(RESULT, frame.id, "", frame.body)
        case RequestFrame():
            flags = NO_FORWARD * frame.no_forward | ACCEPTS_PARTIAL * frame.accepts_partial
            return _pack(CALL, frame.id, frame.method, frame.body, flags)
        case Partial():
            return _pack(PARTIAL, frame.id, "", frame.body)
        case Failure():
            return _pack(FAILURE, frame.id, frame.code, frame.text.encode(errors="replace"))
        case Cancel():
            return _pack(CANCEL, frame.id, "", b"")
        case Ping():
            return _pack(PING, frame.id, "", b"")
        case Hello():
            oldest, newest = frame.versions
            body = f"{frame.name}\0{frame.cluster_id}".encode()
            return _pack(HELLO, oldest << 32 | newest, frame.cluster, body)
        case _:
            assert_never(frame)


def _pack(kind: int, number: int, label: str, body: bytes, flags: int = 0) -> bytes:
    encoded = label.encode()
    header = HEADER.pack(kind, flags, number, len(encoded)) + encoded
    return (len(header) + len(body)).to_bytes(LENGTH_BYTES, "big") + header + body


def decode(data: bytes) -> Frame:
    """Return the frame in `data`, which follows its length; raise `ProtocolError` if invalid."""
    if len(data) < HEADER.size:
        raise ProtocolError("a frame is shorter than its header")
    kind, flags, number, label_bytes = HEADER.unpack_from(data)
    start = HEADER.size + label_bytes
    if start > len(data):
        raise ProtocolError("a frame is shorter than its label")
    if flags & ~(NO_FORWARD | ACCEPTS_PARTIAL):
        raise ProtocolError(f"a frame has unknown flags: {flags:#x}")
    try:
        return _frame_of(kind, number, data[HEADER.size : start].decode(), data[start:], flags)
    except UnicodeDecodeError as error:
        raise ProtocolError("a text in a frame is not UTF-8") from error


def _frame_of(kind: int, number: int, label: str, body: bytes, flags: int) -> Frame:
    if kind == RESULT:
        return Result(number, body)
    if kind == CALL:
        return RequestFrame(
            number, label, flags & NO_FORWARD != 0, body, flags & ACCEPTS_PARTIAL != 0
        )
    if kind == PARTIAL:
        return Partial(number, body)
    if kind == FAILURE:
        return Failure(number, label, body.decode())
    if kind == CANCEL:
        return Cancel(number)
    if kind == PING:
        return Ping(number)
    if kind == HELLO:
        name, cluster_id, *_additions = (body + b"\0").split(b"\0", 2)
        return Hello(Versions(*divmod(number, 1 << 32)), label, name.decode(), cluster_id.decode())
    raise ProtocolError(f"there is no frame of kind {kind}")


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
