"""A client that is no member keeps track of the servers."""

from types import SimpleNamespace

import trio

from catalog.cluster.requests import Info
from catalog.extend import Request
from catalog.node.remote import WATCH_SECONDS, RemoteRegistry
from catalog.rpc.errors import Unreachable
from catalog.rpc.identity import ClusterIdentity


class Servers:
    """Connections to servers that tell everybody their peers, and nobody the members."""

    def __init__(self, *ports: int) -> None:
        self.ports = ports
        self.identity = ClusterIdentity()

    def in_doubt(self, _address) -> bool:
        return False

    async def wait_end(self, _address) -> None:
        await trio.sleep_forever()

    async def reach(self, addresses):
        return addresses[0]

    async def fetch(self, address, request, *, timeout, no_forward=False):
        await trio.sleep(0.001)
        if address[1] not in self.ports:
            raise Unreachable("gone")
        peers = {f"s{port}": f"127.0.0.1:{port}" for port in self.ports}
        return SimpleNamespace(peers=peers) if isinstance(request, Info) else address[1]


async def test_a_client_outlives_all_servers_that_it_began_with(autojump_clock, nursery):
    """They are replaced one at a time, first the one whose address it was given."""
    servers = Servers(1, 2, 3)
    client = RemoteRegistry(servers, ("127.0.0.1", 1), nursery, hold=7.0)  # type: ignore[arg-type]
    nursery.start_soon(client.watch_agent)
    for ports in ((2, 3, 4), (3, 4, 5), (4, 5, 6)):
        await trio.sleep(2 * WATCH_SECONDS)
        servers.ports = ports

    assert await client.ask(Request()) in (4, 5, 6)
