"""The sockets of the simulated network: datagrams for gossip, and streams for gossip and calls."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

import trio

from quorumkit._net.addresses import Address
from rumor._trio.memory import Datagrams
from tests.simulation.registry.network import Machine, Network, Way

__all__ = ["Accepting", "Port", "dial"]

UDP_BYTES = 28
"""The size of a datagram's UDP and IP headers."""
TCP_BYTES = 40
OPENING, CLOSING = 2, 2
"""Packets that each end of a stream sends without any data."""
RESEND_SECONDS = 0.2, 30.0
"""The first and the longest pause before TCP sends again what a cut has lost."""


class Port(Datagrams):
    """One agent's place in the network, for gossip; see `rumor._trio.ports.Port`."""

    def __init__(self, network: Network, machine: Machine, address: Address) -> None:
        super().__init__()
        self.address = address
        self.listener: trio.abc.Listener[trio.abc.Stream] = Accepting()
        self._network = network
        self._machine = machine

    async def opened(
        self, bind: Address, *, listener: trio.abc.Listener[trio.abc.Stream] | None = None
    ) -> Port:
        """Open the port; see `rumor._trio.ports.OpenPort`."""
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
        return await dial(self._network, self._machine, to, partial(_listener_of_gossip, to))

    def close(self) -> None:
        """Give the address back."""
        self._machine.ports.pop(self.address, None)


def _listener_of_gossip(address: Address, machine: Machine) -> Accepting | None:
    port = machine.ports.get(address)
    return None if port is None else port.listener


async def dial(
    network: Network, caller: Machine, to: Address, listener: Callable[[Machine], Accepting | None]
) -> trio.abc.Stream:
    """Open a stream to a listener of the machine at an address, or raise `OSError`."""
    source, target = caller.id, network.find(caller.id, to)
    while target and not (network.reaches(source, target) and network.reaches(target, source)):  # noqa: ASYNC110 - SYN again
        await trio.sleep(1.0)
    await trio.sleep(2 * network.pause(source, target or source))
    machine = network.machines.get(target)
    if machine is None or machine.process is None or (accepting := listener(machine)) is None:
        raise ConnectionRefusedError(f"nobody at {to[0]}:{to[1]}")
    near, far = Pipe(network, caller), Pipe(network, machine)
    near.far, far.far = far, near
    near.send(partial(accepting.take, far))
    return near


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
    """One end of a stream. As with TCP, what meets a cut arrives after its end, late but in order.

    The streams of a killed process are closed, and its machine answers their data with a reset.
    """

    far: Pipe

    def __init__(self, network: Network, machine: Machine) -> None:
        self._network, self._machine, self._process = network, machine, machine.process
        self._data = bytearray()
        self._ended = self._closed = False
        self._under_way: deque[tuple[float, Callable[[], None]]] = deque()
        """What this end has sent: when it is due, and what it does at the other end."""
        self._wakeup: trio.Event | None = None

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes."""
        await trio.lowlevel.checkpoint()
        if self._closed:
            raise trio.ClosedResourceError
        if self._machine.process is self._process:
            self._way.count(len(data), TCP_BYTES)
            self.send(partial(self.far.take, bytes(data)))

    async def wait_send_all_might_not_block(self) -> None:
        """There is always room."""
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return what has come; nothing at the end."""
        if self._data or self._ended:
            await trio.lowlevel.checkpoint()
        while not (self._data or self._ended or self._closed):
            self._wakeup = trio.Event()
            await self._wakeup.wait()
        if self._closed:
            raise trio.ClosedResourceError
        data = bytes(self._data[:max_bytes])
        del self._data[: len(data)]
        return data

    async def aclose(self) -> None:
        """Close this end."""
        if not self._closed:
            self._closed = True
            self._way.count(0, TCP_BYTES, packets=OPENING + CLOSING)
            self.send(partial(self.far.take, b""))
            self.take(b"")
        await trio.lowlevel.checkpoint()

    def send(self, act: Callable[[], None]) -> None:
        """Run a function in the process of the other end, after all that was sent before."""
        network = self._network
        pause = network.pause(self._machine.id, self.far._machine.id)
        self._under_way.append((network.true() + pause, act))
        if len(self._under_way) == 1:
            network.after(pause, self._arrive, RESEND_SECONDS[0])

    def take(self, data: bytes) -> None:
        """Take bytes in; none are the end of the stream."""
        self._data += data
        self._ended |= not data
        if self._wakeup is not None:
            self._wakeup.set()

    @property
    def _way(self) -> Way:
        return self._network.way(self._machine.id, self.far._machine.id)

    def _arrive(self, resend: float) -> None:
        network, far, under_way = self._network, self.far, self._under_way
        if not network.reaches(self._machine.id, far._machine.id):
            network.after(resend, self._arrive, min(2 * resend, RESEND_SECONDS[1]))
            return
        acts = [under_way.popleft()[1]]
        while under_way and under_way[0][0] <= network.true():
            acts.append(under_way.popleft()[1])
        if under_way:
            network.after(under_way[0][0] - network.true(), self._arrive, RESEND_SECONDS[0])
        if far._process is not None and far._machine.process is far._process:
            for act in acts:
                far._process.post(act)
            network.wake(far._machine)
        elif not self._closed:
            far.send(partial(self.take, b""))
