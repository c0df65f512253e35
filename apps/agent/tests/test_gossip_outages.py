"""HTTP and DNS never report a service as empty because the servers are away."""

from __future__ import annotations

from random import Random

import dns.message
import httpx
import trio
from dns.rcode import Rcode

from catalog import Service, TtlCheck
from catalog_agent.dns.server import DnsServer
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from tests.catalog.agent.gossip_services.test_outages import WEB, cluster, pair

__all__ = ["cluster", "pair"]  # fixtures


async def get(catalog, path: str) -> httpx.Response:
    """Send a request to the HTTP interface."""
    transport = httpx.ASGITransport(build_app(Site(catalog, "agent", "dc1")))
    async with httpx.AsyncClient(transport=transport) as http:
        return await http.get(f"http://agent/v1/{path}")


async def rcode(catalog, name: str) -> Rcode:
    """Return the code of the response to a DNS query."""
    server = DnsServer(catalog, datacenter="dc1", settings=DnsSettings(), random=Random(1))
    response = await server.respond(dns.message.make_query(f"{name}.consul", "A").to_wire())
    return dns.message.from_wire(response or b"").rcode()


async def test_looking_up_a_former_gossip_service_fails_without_servers(
    cluster, pair, autojump_clock
):
    """The agent does not know its instances, so it does not report that there are none."""
    provider, consumer = pair
    for service in (WEB, Service("web")):
        await provider.register(service)
        await trio.sleep(1)
    cluster.partition("s1")
    assert 500 == (await get(consumer, "health/service/web")).status_code
    assert Rcode.SERVFAIL == await rcode(consumer, "web.service")


async def test_filtering_a_partial_result_to_nothing_is_an_error(cluster, pair, autojump_clock):
    """The agent has never heard of the Raft instance, which is the only one that matches."""
    provider, consumer = pair
    await provider.register(Service("web", "stored", tags=["a"]))
    await provider.register(Service("web", checks=[TtlCheck(5.0)], replication="gossip"))
    await cluster.crash("s1")
    await trio.sleep(1)
    for query, status in (("", 200), ("?passing", 500), ("?tag=a", 500)):
        assert status == (await get(consumer, f"health/service/web{query}")).status_code
    assert Rcode.SERVFAIL == await rcode(consumer, "web.service")


async def test_dns_fails_while_an_agent_cannot_reach_its_peers(agents, unused_address):
    """In a cluster without servers, the agent cannot know what the others provide."""
    agent = await agents.start("a", serverless=True, join=[unused_address], retry_join=60.0)
    assert Rcode.SERVFAIL == await rcode(agent, "web.service")


async def test_dns_finds_gossip_services_and_their_nodes_without_servers(
    cluster, pair, autojump_clock
):
    """It does so at once, and later, in any spelling."""
    provider, consumer = pair
    await provider.register(WEB)
    await trio.sleep(1)
    cluster.partition("s1")
    for _ in range(10):
        for name in ("web.service", "wEb.service.dc1", "c1.node"):
            assert Rcode.NOERROR == await rcode(consumer, name)
        await trio.sleep(2)


async def test_a_cluster_without_servers_reports_a_known_leader(agents):
    """Some clients discard all other answers."""
    agent = await agents.start("a", serverless=True)
    for path in ("health/service/web", "catalog/services", "catalog/nodes"):
        assert "true" == (await get(agent, path)).headers["X-Consul-KnownLeader"]
