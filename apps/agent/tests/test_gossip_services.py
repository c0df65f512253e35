"""HTTP and DNS answer for services that gossip replicates, also without servers."""

from __future__ import annotations

from functools import partial

import dns.asyncquery
import dns.message
import httpx

from catalog_agent.dns.server import serve_dns
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from tests.catalog.agent.gossip_services.test_gossip_services import finds, pair
from tests.catalog.conftest import TEST_TIMEOUT

__all__ = ["pair"]  # fixtures


async def test_http_and_dns_work_without_servers(pair, nursery):
    """Results name the kind of replication."""
    ann, bob = pair
    transport = httpx.ASGITransport(build_app(Site(ann, "ann", "dc1")))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as http:
        body = {"Name": "web", "Port": 81, "Replication": "gossip"}
        assert (await http.put("agent/service/register", json=body)).is_success
        (found,) = (await http.get("health/service/web?passing")).json()
        assert "gossip" == found["Service"]["Replication"]
        assert {"web": []} == (await http.get("catalog/services?replication=gossip")).json()
        assert 2 == len((await http.get("catalog/nodes")).json())
        assert 501 == (await http.get("kv/key")).status_code
    await finds(bob, "web")
    host, port = await nursery.start(partial(serve_dns, bob, "127.0.0.1:0", datacenter="dc1"))
    query = dns.message.make_query("web.service.consul", "SRV")
    response = await dns.asyncquery.udp(query, host, TEST_TIMEOUT, port)
    assert [81] == [record.port for record in response.answer[0]]
