"""Gossip's end of the simulated network: datagrams and streams; see `rumor.trio.ports`."""

from __future__ import annotations

from collections import deque
from functools import partial

import trio

from quorumkit.addresses import Address
from rumor.trio.memory import Datagrams
from tests.simulation.registry.network import Machine, Network

__all__ = ["Port"]

UDP_BYTES = 28
"""The size of a datagram's UDP and IP headers."""
TCP_BYTES = 40
OPENING, CLOSING = 2, 2
"""Packets that each end of a stream sends without any data."""


class Port(Datagrams):
    """One agent's place in the network, for gossip; see `rumor.trio.ports.Port`."""

    def __init__(self, network: Network, machine: Machine, address: Address) -> None:
        super().__init__()
        self.address = address
        self.listener: trio.abc.Listener[trio.abc.Stream] = Accepting()
        self._network = network
        self._machine = machine

    async def opened(
        self, bind: Address, *, listener: trio.abc.Listener[trio.abc.Stream] | None = None
    ) -> Port:
        """Open the port; see `rumor.trio.ports.OpenPort`."""
        assert bind == self.address
        assert listener is None
        await trio.lowlevel.checkpoint()
        self._machine.ports[self.address] = self
        return self

    def send_nowait(self, data: bytes, to: Address) -> bool:
        """Send a datagram."""
        source = self._machine.id
        target = self._network.find(source, to)
        if target:
            self._network.way(source, target).count(len(data), UDP_BYTES)
            self._network.datagram(source, target, partial(self._deliver, target, to, data))
        return True

    def _deliver(self, target: str, to: Address, data: bytes) -> None:
        port = self._network.machines[target].ports.get(to)
        if port is not None:
            port.deliver(data, self.address)

    async def dial(self, to: Address) -> trio.abc.Stream:
        """Open a stream, or raise `OSError`."""
        source = self._machine.id
        target = self._network.find(source, to)
        machine = self._network.machines.get(target)
        if machine is None or machine.process is None:
            await trio.sleep(self._network.pause(source, target or source))
            raise ConnectionRefusedError(f"nobody at {to[0]}:{to[1]}")
        near = Pipe(self._network, source, target)
        far = Pipe(self._network, target, source)
        near.far, far.far = far, near

        def accept() -> None:
            port = machine.ports.get(to)
            if port is not None and isinstance(port.listener, Accepting):
                far.open()
                port.listener.take(far)

        near.open()
        self._network.deliver(source, target, accept)
        await trio.lowlevel.checkpoint()
        return near

    def close(self) -> None:
        """Give the address back."""
        self._machine.ports.pop(self.address, None)


class Accepting(trio.abc.Listener[trio.abc.Stream]):
    """Streams that others opened."""

    def __init__(self) -> None:
        self._streams: deque[trio.abc.Stream] = deque()
        self._wakeup = trio.Event()

    def take(self, stream: trio.abc.Stream) -> None:
        """Let a stream wait to be accepted."""
        self._streams.append(stream)
        self._wakeup.set()

    async def accept(self) -> trio.abc.Stream:
        """Wait for a stream."""
        while not self._streams:
            self._wakeup = trio.Event()
            await self._wakeup.wait()
        await trio.lowlevel.checkpoint()
        return self._streams.popleft()

    async def aclose(self) -> None:
        """Accept no more."""
        await trio.lowlevel.checkpoint()


class Pipe(trio.abc.Stream):
    """One end of a stream; what is sent while the network is cut is lost, and so is the rest."""

    def __init__(self, network: Network, source: str, peer: str) -> None:
        self.far: Pipe | None = None
        self._network, self._source, self._peer = network, source, peer
        self._data = bytearray()
        self._ended = self._closed = False
        self._due = 0.0
        self._wakeup: trio.Event | None = None

    def open(self) -> None:
        """Initialize this end in its own process."""
        self._wakeup = trio.Event()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes."""
        await trio.lowlevel.checkpoint()
        self._carry(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        """There is always room."""
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return what has come; nothing at the end."""
        await trio.lowlevel.checkpoint()
        while not self._data and not self._ended:
            self._wakeup = trio.Event()
            await self._wakeup.wait()
        size = len(self._data) if max_bytes is None else max_bytes
        data = bytes(self._data[:size])
        del self._data[:size]
        return data

    async def aclose(self) -> None:
        """End this direction."""
        if not self._closed:
            self._closed = True
            self._carry(None)
        await trio.lowlevel.checkpoint()

    def _carry(self, data: bytes | None) -> None:
        assert self.far is not None
        way = self._network.way(self._source, self._peer)
        way.count(len(data or b""), TCP_BYTES, packets=OPENING + CLOSING if data is None else 1)
        if self._network.machines[self._peer].process is not None:
            act = partial(self.far.take, data)
            self._due = self._network.in_order(self._source, self._peer, self._due, act)

    def take(self, data: bytes | None) -> None:
        """Take bytes in, or the end of the stream."""
        if data is None:
            self._ended = True
        else:
            self._data += data
        if self._wakeup is not None:
            self._wakeup.set()
