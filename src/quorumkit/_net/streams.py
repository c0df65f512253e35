"""Streams with and without TLS, on which a small message costs no additional task.

A server sends from plain functions, which cannot wait. `send_now` writes to the socket immediately,
and only the bytes that the kernel does not take need a task. `trio.SSLStream` has no such
operation, which halved single-caller throughput. So `TlsStream` drives Python's `ssl.SSLObject`
itself.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from typing import Final, TypeAlias, TypeVar

import trio

from quorumkit._system import IS_WINDOWS

READ_BYTES: Final = 1 << 16
"""The maximum size of one read from a socket."""
RECORD_BYTES_MAX: Final = 1 << 14
"""The maximum plaintext size of one TLS record (RFC 8446, 5.1)."""

Bytes: TypeAlias = bytes | bytearray | memoryview
RawStream = TypeVar("RawStream", bound=trio.abc.Stream)


class Encryption:
    """One end of a TLS connection, as bytes in and bytes out. Its methods raise `ssl.SSLError`."""

    def __init__(self, context: ssl.SSLContext, *, server_side: bool = False) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.ssl_object: ssl.SSLObject = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side
        )
        self.is_established: bool = False
        self.has_received: bool = False
        self.decrypt(b"")  # a client makes the first message of the handshake

    def encrypt(self, data: Bytes) -> bytes:
        """Return the bytes to send. During the handshake, `data` must be empty."""
        if data:
            self.ssl_object.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Take received bytes, and return the content of the records that they complete."""
        self._incoming.write(data)
        parts = []
        with suppress(ssl.SSLWantReadError):
            if not self.is_established:
                self.has_received |= bool(data)
                self.ssl_object.do_handshake()
                self.is_established = True
            while part := self.ssl_object.read(RECORD_BYTES_MAX):
                parts.append(part)
            self._incoming.write_eof()  # the other end has ended TLS, so more bytes are an error
        return b"".join(parts)


class TlsStream(trio.abc.Stream):
    """TLS 1.3 on a socket. A failure is a `trio.BrokenResourceError`, whose cause says why.

    It neither sends nor expects the closing message of TLS, because all our protocols have frames,
    and notice when one is cut off.
    """

    def __init__(self, raw: trio.SocketStream, encryption: Encryption) -> None:
        self.raw: trio.SocketStream = raw
        self.encryption: Encryption = encryption
        self._decrypted = b""

    async def do_handshake(self) -> None:
        """Exchange the handshake. Call this before anything else."""
        await self.send_all(b"")
        while not self.encryption.is_established:
            if not await self._decrypt_more():
                raise trio.BrokenResourceError("the connection ended during the TLS handshake")
            await self.send_all(b"")

    async def send_all(self, data: Bytes) -> None:
        """Encrypt and send these bytes."""
        await self.raw.send_all(encrypt_for(self, data))

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the socket is writable."""
        await self.raw.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the next decrypted bytes; none at the end of the stream."""
        if self._decrypted:
            await trio.lowlevel.checkpoint()
        while not self._decrypted:
            if not await self._decrypt_more():
                return b""
        data = self._decrypted[:max_bytes]
        self._decrypted = self._decrypted[len(data) :]
        return data

    async def aclose(self) -> None:
        """Close the socket."""
        await self.raw.aclose()

    async def _decrypt_more(self) -> bool:
        """Read from the socket once; return False at the end of the stream."""
        try:
            if data := await receive_next(self.raw):
                self._decrypted += self.encryption.decrypt(data)
        except OSError as error:  # ssl.SSLError is an OSError
            raise trio.BrokenResourceError(str(error)) from error
        return bool(data)


def encrypt_for(stream: trio.abc.Stream, data: Bytes) -> Bytes:
    """Return bytes for `raw_stream(stream)`. All results must be sent, in their order."""
    try:
        return stream.encryption.encrypt(data) if isinstance(stream, TlsStream) else data
    except ssl.SSLError:  # TLS has failed before, and the reader has got that error
        return b""


def raw_stream(stream: RawStream | TlsStream) -> RawStream | trio.SocketStream:
    """Return the stream below TLS, or the stream itself if it has no TLS."""
    return stream.raw if isinstance(stream, TlsStream) else stream


def send_now(stream: trio.abc.Stream, data: Bytes) -> Bytes:
    """Send as much as the kernel takes. Return the rest, which must go to `raw_stream` next.

    The data for a broken connection is dropped, because its reader gets the error.
    """
    data = encrypt_for(stream, data)
    descriptor = _descriptor(raw_stream(stream))
    try:
        sent = 0 if descriptor < 0 else os.write(descriptor, data)
    except ConnectionError:
        return b""
    except OSError:  # usually the kernel's buffer is full
        return data
    return b"" if sent == len(data) else memoryview(data)[sent:]


async def receive_next(stream: trio.abc.Stream) -> bytes:
    """Return the next bytes, or none at the end. Raise `OSError`, or the errors of `receive_some`.

    Unlike `receive_some` it waits first, which saves a system call when nothing has arrived yet.
    """
    if _descriptor(stream) < 0:
        return bytes(await stream.receive_some(READ_BYTES))
    while True:
        await trio.lowlevel.wait_readable(_descriptor(stream))
        try:
            return os.read(_descriptor(stream), READ_BYTES)
        except BlockingIOError:
            continue


def _descriptor(stream: trio.abc.Stream) -> int:
    """Return the file descriptor of an open socket, or else -1. On Windows a socket has none."""
    if isinstance(stream, trio.SocketStream) and not IS_WINDOWS:
        return stream.socket.fileno()
    return -1
