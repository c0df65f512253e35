"""`/v1/tables`, which the web page reads."""

from __future__ import annotations

import httpx
import trio

from catalog.testing import open_cluster
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from examples.gpus import Gpus, Worker


async def test_the_rows_of_an_application_are_listed_and_watched(autojump_clock):
    """The registry's own tables are not among them."""
    async with open_cluster(Gpus, servers=1, clients=0) as cluster:
        agent = cluster.nodes["s1"]
        transport = httpx.ASGITransport(build_app(Site(agent, "s1", "dc1")))
        web = httpx.AsyncClient(transport=transport, base_url="http://agent/v1/")
        async with agent.keep(Gpus.offer, Worker("w1", "h100")), trio.open_nursery() as nursery:
            assert ["workers"] == [table["name"] for table in (await web.get("tables")).json()]
            assert 0 == (await web.get("tables/workers?where=model=a100")).json()["count"]
            assert 400 == (await web.get("tables/workers?where=colour=red")).status_code
            assert 404 == (await web.get("tables/tokens.token_rows")).status_code
            index = (await web.get("tables/workers")).headers["X-Consul-Index"]

            nursery.start_soon(agent.do, Gpus.claim, "h100", "training")
            (row,) = (await web.get(f"tables/workers?index={index}")).json()["rows"]

    assert {"name": "w1", "model": "h100", "job": "training"} == row
