"""The connection between a worker and its server's process.

The worker that starts the process sends the plan, and any other one only its fingerprint. Later a
worker sends nothing, and leaves by closing its side. The server sends `RUNNING`, log records as
dicts, and at last `GOODBYE` or an exception. Each of these messages is `length u32 · pickle`.

Only the socket's owner can connect. During an upgrade the two sides have different releases.
"""

from __future__ import annotations

import os
import pickle
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from quorumkit.system import close_in_children

SOCKET_FILE: Final = "workers.socket"
SOCKET_PATH_BYTES_MAX: Final = 100
"""The limit of the system is 107 bytes on Linux, and 103 on macOS."""

RUNNING: Final = "running"
GOODBYE: Final = "goodbye"

_LENGTH: Final = struct.Struct(">I")


class Link:
    """One end of the connection."""

    def __init__(self, connected: socket.socket) -> None:
        self.stream = trio.SocketStream(trio.socket.from_stdlib_socket(connected))
        self._received = bytearray()
        close_in_children(self.stream)

    async def send(self, message: object) -> bool:
        """Send a message. Return False if the other side has ended."""
        data = pickle.dumps(message)
        with suppress(trio.BrokenResourceError):
            await self.stream.send_all(_LENGTH.pack(len(data)) + data)
            return True
        return False

    async def receive(self) -> object:
        """Return the next message, or None at the end. A cancellation loses nothing."""
        if not await self._fill(_LENGTH.size):
            return None
        end = _LENGTH.size + _LENGTH.unpack_from(self._received)[0]
        if not await self._fill(end):
            return None
        data = self._received[_LENGTH.size : end]
        del self._received[:end]
        return pickle.loads(data)  # noqa: S301 - both sides belong to the same user

    async def _fill(self, size: int) -> bool:
        with suppress(trio.BrokenResourceError):
            while len(self._received) < size and (data := await self.stream.receive_some()):
                self._received += data
        return len(self._received) >= size


def listen(listener: socket.socket, directory: Path) -> None:
    """Bind the server's socket. The caller holds the lock, so an existing file is a leftover."""
    with _socket_path(directory) as path:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        path.chmod(0o600)
    listener.listen(socket.SOMAXCONN)


def dial(directory: Path) -> Link | None:
    """Connect to the server's process; return None if there is none."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as ours, _socket_path(directory) as path:
        ours.setblocking(False)
        ours.connect(str(path))
        return Link(ours.dup())
    return None


@contextmanager
def _socket_path(directory: Path) -> Iterator[Path]:
    """Yield the socket's path, or a shorter name for it that works on Linux."""
    path, folder = directory / SOCKET_FILE, os.open(directory, os.O_RDONLY)
    try:
        is_short = len(bytes(path)) <= SOCKET_PATH_BYTES_MAX
        yield path if is_short else Path(f"/proc/self/fd/{folder}/{SOCKET_FILE}")
    finally:
        os.close(folder)
