"""One TCP port for several protocols. The first four bytes of a connection select its protocol.

These bytes are only peeked at (`MSG_PEEK`), so the protocol's server reads the connection from the
start, as if it had accepted it. Connections that have not sent them yet are limited in number and
subject to a timeout. Connections with an unknown protocol are closed.

After an outage, thousands of programs connect at once. In the system's single queue, the other
servers would wait behind them, and no leader could be elected. So that queue is emptied quickly,
and each protocol has its own.
"""

from __future__ import annotations

import errno
import socket
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from logging import ERROR, WARNING
from typing import Final, cast

import trio

import rumor
from catalog._cluster.log import log_event
from catalog.errors import StartError
from quorumkit._net.addresses import Address, format_address
from quorumkit._net.handshakes import Handshakes
from quorumkit._net.listeners import peer_host
from quorumkit._system import allow_open_files, close_in_children
from quorumkit._tasks.outage import Outage

MAGIC_BYTES: Final = 4
PEEK_SECONDS_MAX = 5.0
BATCH_MAX: Final = 32
"""The most connections that are taken from the system in one iteration of the event loop."""
OPEN_FILES: Final = 10_240
"""The soft limit of open files that an agent asks for, and the most that macOS always grants. The
usual 1,024 are used up by 500 providers, after which a server cannot open any file."""
WAITING_MAX = 1024
"""The maximum number of connections queued for one protocol; the oldest is closed. It shrinks in
proportion if the process may have fewer than `OPEN_FILES`."""
HOLD_SECONDS_MAX = 10.0
"""A connection for a protocol that is not ready yet is closed after this time. Callers give up
earlier, with the message that there is no answer."""
POLL_SECONDS = 0.01
"""The interval for peeking again at a connection that has sent only one to three bytes."""
FULL_SECONDS = 0.1
"""Pause after the process has run out of file descriptors."""
FULL = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


class ProtocolListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts the connections of one protocol, one in each iteration of the event loop.

    The newest comes first. If a long queue were served in order, each caller would have given up by
    the time of its handshake, and would already be in the queue again.
    """

    def __init__(self, waiting_max: int) -> None:
        self.ready = trio.Event()
        """Connections are held until this is set."""
        self._waiting: deque[trio.SocketStream] = deque()
        self._waiting_max = waiting_max
        self._acceptors, self._is_closed = trio.lowlevel.ParkingLot(), False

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
        while self._waiting:
            self._waiting.pop().socket.close()
        await trio.lowlevel.checkpoint()


class SharedListener:
    """Accepts connections and sorts them by protocol; made by `open_listener`."""

    def __init__(
        self,
        listener: trio.SocketListener,
        magics: Sequence[bytes],
        later: Sequence[bytes] = (),
        aliases: Mapping[bytes, bytes] | None = None,
    ) -> None:
        self._listener = listener
        waiting_max = WAITING_MAX * allow_open_files(OPEN_FILES) // OPEN_FILES
        self._protocols = {magic: ProtocolListener(waiting_max) for magic in magics}
        for magic in magics:
            if magic not in later:
                self._protocols[magic].ready.set()
        self._protocols |= {
            alias: self._protocols[protocol] for alias, protocol in (aliases or {}).items()
        }
        self._handshakes = Handshakes()
        self._refusals = Outage()
        self.held: list[bytes] = []
        """The first bytes of each connection that waits until its protocol is ready."""
        host, port, *_ = listener.socket.getsockname()
        self.address: Address = (host, port)
        """The address with the actual port number."""

    def protocol(self, magic: bytes) -> ProtocolListener:
        """Return the listener for connections that begin with these bytes."""
        return self._protocols[magic]

    async def run(self) -> None:
        """Accept and sort connections until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    first = await self._listener.accept()
                except OSError as error:
                    if error.errno not in FULL:
                        raise
                    text = "no connection can be accepted: %(error)s"
                    log_event(ERROR, "accept_failed", text, error=str(error))
                    await trio.sleep(FULL_SECONDS)
                    continue
                for stream in (first, *_accept_waiting(self._listener)):
                    close_in_children(stream)  # gossip gets it only after its first bytes
                    nursery.start_soon(self._dispatch, stream)

    async def _dispatch(self, stream: trio.SocketStream) -> None:
        accepted, host = False, peer_host(stream)
        try:
            with self._handshakes.limited(host, PEEK_SECONDS_MAX):
                magic = await _peek(stream)
            protocol = self._protocols.get(magic)
            if protocol is not None:
                self.held.append(magic)
                with suppress(trio.TooSlowError), self._handshakes.limited(host, HOLD_SECONDS_MAX):
                    await protocol.ready.wait()
                    accepted = protocol.offer(stream)
                self.held.remove(magic)
            elif magic and self._refusals.failed(repr(magic), trio.current_time()):
                text = (
                    "a connection that began with %(data)r was closed: this port speaks only the "
                    "agents' own protocols, not HTTP or plain TLS"
                )
                log_event(WARNING, "wrong_protocol", text, data=magic)
        except (OSError, trio.TooSlowError):
            pass  # the caller has closed it again, or has sent nothing
        finally:
            if not accepted:
                await trio.aclose_forcefully(stream)


def _accept_waiting(listener: trio.SocketListener) -> Iterator[trio.SocketStream]:
    """Yield the rest of a batch. trio's `accept` returns only one connection per iteration."""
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


@asynccontextmanager
async def open_listener(
    bind: Address,
    magics: Sequence[bytes],
    *,
    later: Sequence[bytes] = (),
    aliases: Mapping[bytes, bytes] | None = None,
) -> AsyncIterator[SharedListener]:
    """Listen at `bind`; port 0 selects one that is free for both TCP and UDP.

    Connections of the protocols in `later` wait until `ProtocolListener.ready` is set. `aliases`
    has other first bytes that select one of the protocols.

    Raises:
        StartError: the address is in use, or not one of this machine.

    """
    listener = await _listen(bind)
    shared = SharedListener(listener, magics, later, aliases)
    try:
        yield shared
    finally:
        with trio.CancelScope(shield=True):
            await listener.aclose()
            for magic in magics:
                await shared.protocol(magic).aclose()


async def _listen(bind: Address) -> trio.SocketListener:
    try:
        # The address is advertised, so a host name must give the same one as in earlier releases.
        port = await rumor.open_sockets(bind, ipv4_first=False)
    except OSError as error:
        reason = error.strerror or str(error)
        if error.errno == errno.EADDRINUSE:
            reason = "another process listens there; stop it, or choose another port with bind"
        raise StartError(f"cannot listen at {format_address(bind)}: {reason}") from error
    port.close()  # only UDP, which gossip opens again
    return cast("trio.SocketListener", port.listener)
