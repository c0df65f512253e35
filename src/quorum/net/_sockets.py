"""The first steps on a new socket. `_tls` needs them too, and must not load Raft's wire format."""

import socket

import trio

from quorum.errors import ProtocolError
from quorum.net._framing import MAGIC

CLOSED_EARLY = "the connection was closed too early: the other end's log may say why"
UNKNOWN_PROTOCOL = "the caller does not speak our protocol"


async def read_magic(stream: trio.SocketStream, limit: int) -> bytes:
    """Read at most `limit` bytes, check the magic, and return the bytes after it."""
    start = b""
    while len(start) < len(MAGIC):
        if not (data := await stream.receive_some(limit - len(start))):
            raise ConnectionError(CLOSED_EARLY)
        start += data
        if not start.startswith(MAGIC[: len(start)]):
            raise ProtocolError(UNKNOWN_PROTOCOL)
    return start[len(MAGIC) :]


def disable_nagle(stream: trio.SocketStream) -> None:
    """Disable Nagle's algorithm, so that small frames are sent immediately."""
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
