"""One TCP port for several protocols. The first four bytes of a connection select its protocol.

These bytes are only peeked at (`MSG_PEEK`), so the protocol's server reads the connection from the
start, as if it had accepted it. Connections that have not sent them yet are limited in number and
subject to a timeout. Connections with an unknown protocol are closed.

After an outage, thousands of clients connect at once. In the system's single queue, the other
servers would wait behind them, and no leader could be elected. So that queue is emptied quickly,
and each protocol has its own.
"""

from __future__ import annotations

import errno
import socket
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final

import trio

from quorumkit._net.handshakes import Handshakes
from quorumkit._net.listeners import peer_host
from quorumkit._system import allow_open_files, close_in_children

MAGIC_BYTES: Final = 4
PEEK_SECONDS_MAX = 5.0
BATCH_MAX: Final = 32
"""The most connections that are taken from the system in one iteration of the event loop."""
OPEN_FILES = 16_384
"""The soft limit of open files that a server asks for. If the hard limit is lower, `CLIENTS_MAX`
and `WAITING_MAX` shrink in proportion."""
CLIENTS_MAX = 8192
"""The maximum number of established client connections; see `clients_max`. Half of the open files
remain for waiting connections, other servers and the application, so a journal can open a file."""
WAITING_MAX = 1024
"""The maximum number of connections queued for one protocol; the oldest is closed."""
HOLD_SECONDS_MAX = 10.0
"""A connection for a protocol that is not ready yet is closed after this time. Callers give up
earlier, with the message that there is no answer."""
POLL_SECONDS = 0.01
"""The interval for peeking again at a connection that has sent only one to three bytes."""
FULL_SECONDS = 0.1
"""Pause after the process has run out of file descriptors."""
FULL = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


def clients_max() -> int:
    """Return how many client connections a server accepts.

    Only a protocol's handshake shows who is a client, so its server enforces this limit.
    """
    return _scale_to_open_files(CLIENTS_MAX)


def _scale_to_open_files(limit: int) -> int:
    """Raise the process's limit of open files, and reduce `limit` by the share that is missing."""
    return limit * allow_open_files(OPEN_FILES) // OPEN_FILES


class ProtocolListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts the connections of one protocol, one in each iteration of the event loop.

    The newest comes first. If a long queue were served in order, each caller would have given up by
    the time of its handshake, and would already be in the queue again.
    """

    def __init__(self, shared: SharedListener, waiting_max: int) -> None:
        self.shared = shared
        """The listener of the whole port."""
        self.ready = trio.Event()
        """Connections are held until this is set."""
        self._waiting: deque[trio.SocketStream] = deque()
        self._waiting_max = waiting_max
        self._acceptors = trio.lowlevel.ParkingLot()
        self._is_closed = False

    async def accept(self) -> trio.SocketStream:
        """Wait for a connection; raise `trio.ClosedResourceError` once closed."""
        await trio.lowlevel.checkpoint()
        while not self._waiting:
            if self._is_closed:
                raise trio.ClosedResourceError("this listener is closed")
            await self._acceptors.park()
        return self._waiting.pop()

    def offer(self, stream: trio.SocketStream) -> bool:
        """Queue a connection to be accepted; return false if this listener is closed."""
        if self._is_closed:
            return False
        if len(self._waiting) >= self._waiting_max:
            self._waiting.popleft().socket.close()
        self._waiting.append(stream)
        self._acceptors.unpark()
        return True

    async def aclose(self) -> None:
        """Close the listener, and the connections that were not accepted."""
        self._is_closed = True
        self._acceptors.unpark_all()
        self.close_waiting()
        await trio.lowlevel.checkpoint()

    def close_waiting(self) -> None:
        """Close the connections that were not accepted."""
        while self._waiting:
            self._waiting.pop().socket.close()


class SharedListener:
    """Accepts connections and sorts them by protocol.

    Args:
        listeners: the sockets of one port. `run` closes them.
        magics: the first bytes of each protocol.
        later: the protocols whose connections wait until `ProtocolListener.ready` is set.
        on_refused: gets the host of a caller that has selected no protocol, and its first bytes.
            These are empty if it has not sent them in time.
        on_accept_failed: gets the error if the process has run out of files or memory.

    """

    def __init__(
        self,
        listeners: Sequence[trio.abc.Listener[trio.SocketStream]],
        magics: Sequence[bytes],
        *,
        later: Sequence[bytes] = (),
        on_refused: Callable[[str, bytes], None],
        on_accept_failed: Callable[[OSError], None],
    ) -> None:
        self._listeners = listeners
        self._on_refused = on_refused
        self._on_accept_failed = on_accept_failed
        waiting_max = _scale_to_open_files(WAITING_MAX)
        self._protocols = {magic: ProtocolListener(self, waiting_max) for magic in magics}
        for magic in magics:
            if magic not in later:
                self._protocols[magic].ready.set()
        self._handshakes = Handshakes()
        self.held: list[bytes] = []
        """The first bytes of each connection that waits until its protocol is ready."""

    def protocol(self, magic: bytes) -> ProtocolListener:
        """Return the listener for connections that begin with these bytes."""
        return self._protocols[magic]

    async def run(self) -> None:
        """Accept and sort connections until cancelled. Then close the port and empty the queues.

        A protocol's `accept` keeps waiting, because its server may still be stopping cleanly.
        """
        async with AsyncExitStack() as stack:
            for protocol in self._protocols.values():
                stack.callback(protocol.close_waiting)
            for listener in self._listeners:
                stack.push_async_callback(trio.aclose_forcefully, listener)
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener, nursery)

    async def _accept(
        self, listener: trio.abc.Listener[trio.SocketStream], nursery: trio.Nursery
    ) -> None:
        while True:
            try:
                first = await listener.accept()
            except OSError as error:
                if error.errno not in FULL:
                    raise
                self._on_accept_failed(error)
                await trio.sleep(FULL_SECONDS)
                continue
            for stream in (first, *_accept_waiting(listener)):
                close_in_children(stream)
                nursery.start_soon(self._dispatch, stream)

    async def _dispatch(self, stream: trio.SocketStream) -> None:
        host = peer_host(stream, "an unknown address")
        is_queued = False
        try:
            with self._handshakes.limited(host, PEEK_SECONDS_MAX):
                magic = await _peek(stream)
            if magic in self._protocols:
                is_queued = await self._queue_when_ready(stream, host, magic)
            elif magic:
                self._on_refused(host, magic)
                await stream.receive_some()  # closing with unread data would reset the connection
        except trio.TooSlowError:
            self._on_refused(host, b"")
        except (OSError, trio.BrokenResourceError):
            pass  # the caller has closed it again
        finally:
            if not is_queued:
                await trio.aclose_forcefully(stream)

    async def _queue_when_ready(self, stream: trio.SocketStream, host: str, magic: bytes) -> bool:
        protocol = self._protocols[magic]
        if not protocol.ready.is_set():
            self.held.append(magic)
            with suppress(trio.TooSlowError), self._handshakes.limited(host, HOLD_SECONDS_MAX):
                await protocol.ready.wait()
            self.held.remove(magic)
        return protocol.ready.is_set() and protocol.offer(stream)


def _accept_waiting(listener: trio.abc.Listener[trio.SocketStream]) -> Iterator[trio.SocketStream]:
    """Yield the rest of a batch. trio's `accept` returns only one connection per iteration."""
    if not isinstance(listener, trio.SocketListener):
        return
    listening = socket.socket(fileno=listener.socket.fileno())
    try:
        listening.setblocking(False)
        for _ in range(BATCH_MAX - 1):
            yield trio.SocketStream(trio.socket.from_stdlib_socket(listening.accept()[0]))
    except OSError:
        pass  # usually none is left; trio's next `accept` handles any other error
    finally:
        listening.detach()


async def _peek(stream: trio.SocketStream) -> bytes:
    """Return the first bytes of a connection without consuming them; fewer if it has ended."""
    while True:
        data = await stream.socket.recv(MAGIC_BYTES, socket.MSG_PEEK)
        if len(data) == MAGIC_BYTES or not data:
            return data
        await trio.sleep(POLL_SECONDS)  # peeked bytes keep the socket readable, so poll
