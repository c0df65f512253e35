"""The leader and the voters, as `/v1/status` reports them."""

from __future__ import annotations

import httpx
import trio

from catalog.testing import open_cluster
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site


async def test_a_voter_whose_address_is_not_known_is_left_out(autojump_clock):
    """A server that restarts alone knows only the names of the others."""
    async with open_cluster(servers=2, clients=0) as cluster:
        for name in ("s1", "s2"):
            await cluster.crash(name)
        node = await cluster.start("s1")
        await trio.sleep(0.1)
        transport = httpx.ASGITransport(build_app(Site(node, "s1", "dc1")))
        async with httpx.AsyncClient(transport=transport) as http:
            assert [node.address] == (await http.get("http://agent/v1/status/peers")).json()
