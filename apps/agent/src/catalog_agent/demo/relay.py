"""A user-space relay that simulates the WAN between the demo's data centres.

Each server has a gate: the relay address at which other data centres reach it (its
`advertise_wan`). The gate identifies a datagram's receiver, and the source port identifies its
sender. The datagram crosses the link between their data centres and leaves from the sender's gate,
so replies take the same path back. Datagrams are delayed or dropped individually.

A connection does not show its sender: its port is arbitrary, and all processes have the address
127.0.0.1, because macOS has no other loopback address. All connections to a gate therefore cross
the same link. Their lost data is retransmitted and delays the data after it, as in TCP.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from random import Random

import trio
from attrs import define, field

from catalog.lowlevel import parse_address
from quorumkit import Address, format_address
from rumor import Port, open_sockets

DATAGRAMS_MAX = 10_000
"""The limit on datagrams in transit, over all links; further ones are dropped."""
CHUNKS_MAX = 64
"""The limit on chunks in transit in one direction of a connection; then the sender waits."""
CONNECTIONS_MAX = 1000
"""The limit on connections to one server; further ones are closed."""
RESEND_SECONDS = 0.2
"""The retransmission timeout; this is TCP's minimum in Linux."""


@define
class Link:
    """One direction between two data centres; it may be changed at any time."""

    delay: float = 0.0
    """The one-way delay in seconds."""
    jitter: float = 0.0
    """The maximum random extra delay in seconds, which can reorder datagrams."""
    loss: float = 0.0
    """The share of packets that never arrive."""
    random: Random = field(factory=Random, repr=False)
    cut: bool = False

    def passes(self) -> bool:
        """Decide whether a packet that is sent now will arrive."""
        return not self.cut and self.random.random() >= self.loss

    def latency(self) -> float:
        """Draw how many seconds a packet takes."""
        return self.delay + self.jitter * self.random.random()


INSIDE = Link()
"""Within a data centre nothing is delayed or lost."""


@define(eq=False)
class Gate:
    """The public address of one server, and counters of its WAN traffic."""

    datacenter: str
    callers: str
    """The data centre that connections are taken to come from."""
    port: Port
    server: Address
    connections: int = 0
    """The number of open connections to the server."""
    packets: int = 0
    """The number of datagrams that it sent, and of chunks on the connections to it."""
    traffic: int = 0
    """Bytes in them, without the headers of IP, UDP and TCP."""

    @property
    def address(self) -> str:
        """The address that other data centres use."""
        return format_address(self.port.address)

    def count(self, other: str, data: bytes) -> None:
        """Record the server's traffic with a remote data centre."""
        if other != self.datacenter:
            self.packets += 1
            self.traffic += len(data)


@define(eq=False)
class Relay:
    """All gates, and the links between the data centres."""

    nursery: trio.Nursery
    links: Mapping[tuple[str, str], Link]
    """The links by source and destination data centre."""
    gates: dict[Address, Gate] = field(factory=dict)
    """The gates by their server's own address."""
    _in_transit: int = 0
    """The number of datagrams that have not arrived yet."""

    async def publish(self, datacenter: str, address: str, *, callers: str) -> str:
        """Return a public address that the relay forwards to the server's own; see `Gate`."""
        server = host, _ = parse_address(address)
        gate = self.gates[server] = Gate(datacenter, callers, await open_sockets((host, 0)), server)
        self.nursery.start_soon(self._serve, gate)
        return gate.address

    def _link(self, source: str, destination: str) -> Link:
        return self.links.get((source, destination), INSIDE)

    async def _serve(self, gate: Gate) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._receive, gate)
                await trio.serve_listeners(partial(self._accept, gate), [gate.port.listener])
        finally:
            gate.port.close()

    # Datagrams.

    async def _receive(self, gate: Gate) -> None:
        while True:
            await gate.port.wait_readable()
            with suppress(trio.WouldBlock):
                data, source = gate.port.receive_nowait()
                if source in self.gates:
                    self._send(self.gates[source], gate, data)

    def _send(self, sender: Gate, receiver: Gate, data: bytes) -> None:
        sender.count(receiver.datacenter, data)
        link = self._link(sender.datacenter, receiver.datacenter)
        if link.passes() and self._in_transit < DATAGRAMS_MAX:
            self._in_transit += 1
            self.nursery.start_soon(self._deliver, sender, receiver, data, link.latency())

    async def _deliver(self, sender: Gate, receiver: Gate, data: bytes, seconds: float) -> None:
        await trio.sleep(seconds)
        self._in_transit -= 1
        sender.port.send_nowait(data, receiver.server)

    # Connections.

    async def _accept(self, gate: Gate, stream: trio.SocketStream) -> None:
        """Carry one connection until either end closes it."""
        gate.connections += 1
        try:
            async with stream:
                if gate.connections <= CONNECTIONS_MAX:
                    await self._connect(gate, stream)
        except* (OSError, trio.BrokenResourceError):
            pass  # one end is gone, and the other learns it as we close
        finally:
            gate.connections -= 1

    async def _connect(self, gate: Gate, stream: trio.SocketStream) -> None:
        outbound = self._link(gate.callers, gate.datacenter)
        inbound = self._link(gate.datacenter, gate.callers)
        for link in (outbound, inbound):  # simulate the handshake's round trip
            await _retransmit_until_delivered(link)
            await trio.sleep(link.latency())
        count = partial(gate.count, gate.callers)
        onward = await trio.open_tcp_stream(*gate.server)
        async with onward, trio.open_nursery() as nursery:
            nursery.start_soon(_pipe, stream, onward, outbound, count)
            nursery.start_soon(_pipe, onward, stream, inbound, count)


async def _pipe(
    source: trio.SocketStream,
    target: trio.SocketStream,
    link: Link,
    count: Callable[[bytes], None],
) -> None:
    """Carry one direction of a connection, its end included."""
    sending, arriving = trio.open_memory_channel[tuple[float, bytes]](CHUNKS_MAX)

    async def send() -> None:
        async with sending:
            while True:
                chunk = await source.receive_some()
                count(chunk)
                await _retransmit_until_delivered(link)
                await sending.send((trio.current_time() + link.latency(), chunk))
                if not chunk:
                    return

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        async for arrival, chunk in arriving:
            await trio.sleep_until(arrival)
            await (target.send_all(chunk) if chunk else target.send_eof())


async def _retransmit_until_delivered(link: Link) -> None:
    """Send a packet again and again until it passes, as TCP does."""
    while not link.passes():  # noqa: ASYNC110 - that is how it is
        await trio.sleep(RESEND_SECONDS)
