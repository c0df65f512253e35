"""Tests of the demo's WAN relay on real sockets: delivery, delay and partitions."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import trio

from catalog._cluster.config.addresses import parse_address
from catalog_agent.demo.relay import Link, Relay
from quorumkit._net.addresses import Address, format_address
from rumor._trio.ports import SocketPort, open_sockets

LIMIT_SECONDS = 20
DELAY = 0.05


class Place:
    """A server's socket, and where the others reach it."""

    def __init__(self, port: SocketPort, gate: str) -> None:
        self.port = port
        self.gate: Address = parse_address(gate)

    async def hear(self) -> tuple[bytes, Address]:
        """Wait for a datagram."""
        while True:
            await self.port.wait_readable()
            try:
                return self.port.receive_nowait()
            except trio.WouldBlock:
                continue

    async def dial(self) -> trio.SocketStream:
        """Connect to it through its gate."""
        return await trio.open_tcp_stream(*self.gate)


@pytest.fixture
async def relay(nursery: trio.Nursery) -> Relay:
    """A relay between two data centres, with delay but without loss."""
    links = {ends: Link(delay=DELAY) for ends in (("dc1", "dc2"), ("dc2", "dc1"))}
    return Relay(nursery, links)


@pytest.fixture
async def places(relay: Relay) -> AsyncIterator[tuple[Place, Place]]:
    """One server in each data centre."""
    places = []
    for datacenter, other in (("dc1", "dc2"), ("dc2", "dc1")):
        port = await open_sockets(("127.0.0.1", 0))
        gate = await relay.publish(datacenter, format_address(port.address), callers=other)
        places.append(Place(port, gate))
    with trio.fail_after(LIMIT_SECONDS):
        yield places[0], places[1]
    for place in places:
        place.port.close()
        await place.port.listener.aclose()


async def test_a_datagram_comes_from_its_senders_relay_port(places: tuple[Place, Place]) -> None:
    """It is delayed, and a reply to its source address takes the same path back."""
    here, there = places
    began = trio.current_time()

    here.port.send_nowait(b"ping", there.gate)
    heard = await there.hear()
    there.port.send_nowait(b"ack", heard[1])

    assert (b"ping", here.gate) == heard
    assert (b"ack", there.gate) == await here.hear()
    assert trio.current_time() - began >= 2 * DELAY


async def test_a_full_relay_drops_datagrams(
    places: tuple[Place, Place], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The datagrams in transit are limited, and each one that arrives makes room."""
    monkeypatch.setattr("catalog_agent.demo.relay.DATAGRAMS_MAX", 1)
    here, there = places
    here.port.send_nowait(b"first", there.gate)
    here.port.send_nowait(b"dropped", there.gate)
    assert (b"first", here.gate) == await there.hear()

    here.port.send_nowait(b"later", there.gate)
    assert (b"later", here.gate) == await there.hear()


async def test_a_partition_drops_datagrams_until_it_is_healed(
    relay: Relay, places: tuple[Place, Place]
) -> None:
    """A partition can affect a single direction."""
    here, there = places
    relay.links["dc1", "dc2"].cut = True
    here.port.send_nowait(b"lost", there.gate)
    there.port.send_nowait(b"heard", here.gate)
    assert (b"heard", there.gate) == await here.hear()

    relay.links["dc1", "dc2"].cut = False
    here.port.send_nowait(b"found", there.gate)
    assert (b"found", here.gate) == await there.hear()


async def test_a_relayed_connection_preserves_data_and_half_close(
    places: tuple[Place, Place],
) -> None:
    """The data exceeds the relay's buffer, flows both ways, and one end is half-closed."""
    _, there = places
    text = bytes(range(256)) * 40_000

    async def echo() -> None:
        async with await there.port.listener.accept() as stream:
            await stream.send_all(b"".join([chunk async for chunk in stream]))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(echo)
        async with await there.dial() as stream:
            await stream.send_all(text)
            await stream.send_eof()
            assert text == b"".join([chunk async for chunk in stream])


async def test_a_connection_survives_a_partition(relay: Relay, places: tuple[Place, Place]) -> None:
    """Data that is sent during the partition arrives afterwards."""
    _, there = places
    async with await there.dial() as near, await there.port.listener.accept() as far:
        relay.links["dc1", "dc2"].cut = True
        await near.send_all(b"patience")
        with trio.move_on_after(4 * DELAY) as scope:
            await far.receive_some()
        assert scope.cancelled_caught

        relay.links["dc1", "dc2"].cut = False
        assert await far.receive_some() == b"patience"


async def test_a_stopped_server_closes_the_connection(places: tuple[Place, Place]) -> None:
    """Its relay port still accepts connections."""
    _, there = places
    await there.port.listener.aclose()
    async with await there.dial() as stream:
        assert await stream.receive_some() == b""


async def test_outbound_traffic_of_a_data_centre_is_counted(
    relay: Relay, places: tuple[Place, Place]
) -> None:
    """Traffic counts for its sender even if it is lost; local traffic does not count."""
    here, there = places
    relay.links["dc1", "dc2"].cut = True
    here.port.send_nowait(b"12345", there.gate)
    here.port.send_nowait(b"inside", here.gate)
    await here.hear()
    near, far = relay.gates.values()

    assert (1, 5) == (near.packets, near.traffic)
    assert (0, 0) == (far.packets, far.traffic)
