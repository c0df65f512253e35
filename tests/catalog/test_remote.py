"""A client that is no member keeps track of the servers."""

from types import SimpleNamespace

import pytest
import trio

from catalog import AgentConfig, NoServers, connect_node, open_node
from catalog.members import Info
from catalog.extend import Request
from catalog.features.local.requests import Deregister
from catalog.client.remote import WATCH_SECONDS, RemoteRegistry
from catalog.port.connections import Connections
from catalog.port.errors import Unreachable
from catalog.port.identity import ClusterIdentity
from examples.gpus import GPUS, WORKERS, Workers
from tests.quorum.net.helpers import wait_until


class Servers(Connections):
    """Connections to servers that tell everybody their peers, and nobody the members."""

    def __init__(self, *ports: int) -> None:
        self.ports = ports
        self.asked = []
        self.identity = ClusterIdentity()

    async def wait_end(self, _address) -> None:
        await trio.sleep_forever()

    async def reach(self, addresses):
        return next((one for one in addresses if one[1] in self.ports), addresses[0])

    async def fetch(self, address, request, *, timeout, no_forward=False):
        self.asked.append(address[1])
        await trio.sleep(0.001)
        if address[1] not in self.ports:
            raise Unreachable("gone")
        peers = {f"s{port}": f"127.0.0.1:{port}" for port in self.ports}
        return SimpleNamespace(peers=peers) if isinstance(request, Info) else address[1]


async def test_a_client_outlives_all_servers_that_it_began_with(autojump_clock, nursery):
    """They are replaced one at a time, first the one whose address it was given."""
    servers = Servers(1, 2, 3)
    client = RemoteRegistry(servers, [("127.0.0.1", 1)], nursery, hold=7.0)  # type: ignore[arg-type]
    await client.start(wait=False)
    for ports in ((2, 3, 4), (3, 4, 5), (4, 5, 6)):
        await trio.sleep(2 * WATCH_SECONDS)
        servers.ports = ports

    assert await client.ask(Request()) in (4, 5, 6)


async def connect(servers, nursery, *ports):
    client = RemoteRegistry(servers, [("127.0.0.1", port) for port in ports], nursery, hold=7.0)
    await client.start(wait=False)
    return client


async def test_clients_spread_over_their_addresses(autojump_clock, nursery):
    """Their registrations all go to the first, and to the next once that is lost."""
    servers, about_agent = Servers(1, 2, 3), Deregister("web")
    clients = [await connect(servers, nursery, 1, 2, 3) for _ in range(50)]
    assert {await client.ask(Request()) for client in clients} == {1, 2, 3}
    assert {await client.ask(about_agent) for client in clients} == {1}

    servers.ports = (2, 3)
    with pytest.raises(NoServers):
        await clients[0].ask(about_agent)
    assert await clients[0].ask(about_agent) == 2


@pytest.mark.parametrize("given", [(1,), (1, 2, 3)])
async def test_an_idle_client_stays_quiet_after_a_loss(autojump_clock, nursery, given):
    """It backs off, whether or not it was given other addresses."""
    servers = Servers(1, 2, 3)
    await connect(servers, nursery, *given)
    await trio.sleep(1)
    servers.ports = (2, 3)
    await trio.sleep(3 * WATCH_SECONDS)
    servers.asked.clear()
    await trio.sleep(10 * WATCH_SECONDS)
    assert len(servers.asked) <= 40


async def test_followers_report_an_outage_despite_a_long_hold(nursery, monkeypatch):
    """Once its client is closed, the watch raises instead of waiting for ever."""
    monkeypatch.setattr("catalog.client.remote.HOLD_SECONDS", 0.1)
    server = trio.CancelScope()

    async def serve(task_status):
        with server:
            async with open_node(AgentConfig.dev(bind="127.0.0.1:0"), GPUS) as node:
                task_status.started(node.address)
                await trio.sleep_forever()

    async with (
        connect_node(await nursery.start(serve), hold=3600) as client,
        client.subscribe(WORKERS) as workers,
        trio.open_nursery() as readers,
    ):
        watch = client.watch(Workers())
        assert await anext(watch) == await anext(workers) == ()
        readers.start_soon(anext, watch)
        server.cancel()
        await wait_until(lambda: not watch.connected and not workers.connected)
        readers.cancel_scope.cancel()
    with pytest.raises(NoServers, match="closed"):
        await anext(watch)
