"""An in-memory network for tests that run in virtual time, without sockets.

Pass :meth:`MemoryNetwork.open_port` to :func:`rumor.open_agent` as ``open_port``. With trio's
``MockClock`` an hour passes in a moment. Datagrams can be lost, and the network can be partitioned.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from errno import EADDRINUSE
from random import Random

import trio
import trio.testing
from attrs import define, field

from rumor._core.messages import Address

QUEUE_MAX = 4_096
"""The queue limit at one address. Further datagrams are lost, and further streams refused."""


@define
class MemoryNetwork:
    """An in-memory network that can drop datagrams and be partitioned."""

    random: Random | None = None
    loss: float = 0.0
    """The fraction of datagrams to drop, from 0 to 1. Requires `random`."""
    _ports: dict[Address, MemoryPort] = field(factory=dict)
    _cut: frozenset[Address] = frozenset()

    async def open_port(
        self,
        bind: Address,
        *,
        listener: trio.abc.Listener[trio.abc.Stream] | None = None,
    ) -> MemoryPort:
        """Open a port; see :class:`rumor.OpenPort`."""
        host, number = bind
        while number == 0 or (bind[1] == 0 and (host, number) in self._ports):
            number = max((n for _, n in self._ports), default=10_000) + 1
        if (host, number) in self._ports:
            raise OSError(EADDRINUSE, f"{host}:{number} is taken")
        port = MemoryPort(self, (host, number), listener)
        self._ports[port.address] = port
        await trio.lowlevel.checkpoint()
        return port

    def cut(self, addresses: Iterable[Address]) -> None:
        """Partition the network: nothing passes between these addresses and all others."""
        self._cut = frozenset(addresses)

    def heal(self) -> None:
        """Heal the partition."""
        self._cut = frozenset()

    def find(self, source: Address, to: Address) -> MemoryPort | None:
        """Return the port at `to` if it can be reached from `source`, else ``None``."""
        return self._ports.get(to) if (source in self._cut) is (to in self._cut) else None

    def loses(self) -> bool:
        """Return true if the next datagram is lost."""
        return self.random is not None and self.random.random() < self.loss

    def release(self, address: Address) -> None:
        """Remove a port that was closed."""
        self._ports.pop(address, None)


@define
class MemoryListener(trio.abc.Listener[trio.abc.Stream]):
    """Streams that others have opened and that were not accepted yet."""

    _send: trio.MemorySendChannel[trio.abc.Stream]
    _receive: trio.MemoryReceiveChannel[trio.abc.Stream]

    async def accept(self) -> trio.abc.Stream:
        """Return the next stream."""
        try:
            return await self._receive.receive()
        except trio.EndOfChannel:
            raise trio.ClosedResourceError from None

    async def aclose(self) -> None:
        """Refuse further streams, and close those that wait, as an operating system does."""
        self._send.close()
        with (
            trio.CancelScope(shield=True),
            suppress(trio.EndOfChannel, trio.ClosedResourceError),
        ):
            while True:
                await trio.aclose_forcefully(self._receive.receive_nowait())
        self._receive.close()
        await trio.lowlevel.checkpoint()

    def connect(self, stream: trio.abc.Stream) -> None:
        """Add a stream, or raise ``OSError`` if too many are waiting."""
        try:
            self._send.send_nowait(stream)
        except (trio.WouldBlock, trio.ClosedResourceError, trio.BrokenResourceError) as error:
            raise ConnectionRefusedError("too many streams wait to be accepted") from error


class Datagrams:
    """The datagrams that have arrived at a port, and the methods of a port that read them."""

    def __init__(self, *, capacity: int | None = None) -> None:
        """Keep at most `capacity` datagrams, or any number; the oldest are dropped."""
        self._datagrams: deque[tuple[bytes, Address]] = deque(maxlen=capacity)
        self._readable = trio.Event()

    def deliver(self, data: bytes, source: Address) -> None:
        """Add a datagram."""
        self._datagrams.append((data, source))
        self._readable.set()

    def receive_nowait(self) -> tuple[bytes, Address]:
        """Return a datagram and its source, or raise ``trio.WouldBlock``."""
        if not self._datagrams:
            if self._readable.is_set():  # else a task may wait for the present event
                self._readable = trio.Event()
            raise trio.WouldBlock
        return self._datagrams.popleft()

    async def wait_readable(self) -> None:
        """Wait until a datagram has arrived."""
        await self._readable.wait()


class MemoryPort(Datagrams):
    """The port of one agent in a :class:`MemoryNetwork`."""

    def __init__(
        self,
        network: MemoryNetwork,
        address: Address,
        listener: trio.abc.Listener[trio.abc.Stream] | None,
    ) -> None:
        super().__init__(capacity=QUEUE_MAX)
        self.address = address
        self._default_listener = MemoryListener(
            *trio.open_memory_channel[trio.abc.Stream](QUEUE_MAX)
        )
        self.listener: trio.abc.Listener[trio.abc.Stream] = listener or self._default_listener
        self._network = network

    def send_nowait(self, data: bytes, to: Address) -> bool:
        """Deliver a datagram to another port, unless the network loses it."""
        port = self._network.find(self.address, to)
        if port is not None and not self._network.loses():
            port.deliver(data, self.address)
        return True

    async def dial(self, to: Address) -> trio.abc.Stream:
        """Open a stream to another port."""
        await trio.lowlevel.checkpoint()
        port = self._network.find(self.address, to)
        if port is None:
            raise ConnectionRefusedError(f"no port at {to[0]}:{to[1]} can be reached")
        client_end, server_end = trio.testing.memory_stream_pair()
        port.accept(server_end)
        return client_end

    def accept(self, stream: trio.abc.Stream) -> None:
        """Add a stream for the listener, or raise ``OSError``."""
        self._default_listener.connect(stream)

    def close(self) -> None:
        """Release the address."""
        self._network.release(self.address)
