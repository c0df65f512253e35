"""HTTP, DNS and prepared queries tell hidden instances from missing ones."""

from __future__ import annotations

from random import Random

import dns.message
import httpx
import pytest
import trio
from attrs import evolve
from dns.rcode import Rcode

from catalog import Denied, Service
from catalog.testing import open_cluster
from catalog_agent.dns.server import DnsServer
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.features.queries import (
    PreparedQuery,
    Queries,
    QueryExecution,
    QueryService,
    result_of,
)
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry, add_features
from tests.catalog.agent.access.test_outages import (
    AGENT,
    OWN_NODE,
    READ_NODES,
    ROOT,
    WRITE_WEB,
    acl,
    create,
    user,
)

__all__ = ["acl"]  # fixtures


@pytest.fixture
async def cluster(acl, autojump_clock):
    """A server, and a client agent whose own token may write nodes, but no services."""

    def configure(config):
        return evolve(config, acl=evolve(acl, agent=ROOT if config.server else AGENT))

    opening = open_cluster(AgentRegistry, servers=1, configure=configure, application=add_features)
    async with opening as cluster:
        await trio.sleep(2)
        await create(cluster, OWN_NODE, AGENT)
        yield cluster


@pytest.mark.parametrize(
    ("secret", "registered"),
    [("", "web"), ("nodes", "web"), ("web", "db")],
    ids=["anonymous", "token", "no node and no instance"],
)
async def test_a_prepared_query_says_that_its_instances_are_hidden(
    autojump_clock, cluster, secret, registered
):
    """It does so in the same ways as a lookup."""
    await create(cluster, READ_NODES, "nodes")
    await create(cluster, WRITE_WEB, "web")
    root, caller = user(cluster, "s1", ROOT), user(cluster, "c1", secret)
    await root.register(Service(registered))
    await root.do(Queries.set, PreparedQuery("id", QueryService("web"), "any-web"))
    with pytest.raises(Denied):
        result_of(await caller.call(QueryExecution.execute, "any-web"))
    server = DnsServer(caller, datacenter="dc1", settings=DnsSettings(), random=Random(1))
    response = await server.respond(dns.message.make_query("any-web.query.consul", "A").to_wire())
    assert Rcode.SERVFAIL == dns.message.from_wire(response or b"").rcode()
    transport = httpx.ASGITransport(build_app(Site(user(cluster, "c1", ""), "c1", "dc1")))
    async with httpx.AsyncClient(transport=transport, headers={"X-Consul-Token": secret}) as http:
        found = await http.get("http://agent/v1/query/any-web/execute")
    assert "true" == found.headers["X-Consul-Results-Filtered-By-ACLs"]


@pytest.mark.parametrize("replication", ["raft", "gossip", None])
@pytest.mark.parametrize("rules", [None, READ_NODES, WRITE_WEB], ids=["anonymous", "node", "web"])
async def test_a_missing_permission_is_not_a_missing_service(
    agent, make_token, replication, rules, autojump_clock
):
    """Python and DNS fail; HTTP gives Consul's answer, and says that it is filtered."""
    if replication:
        await agent.with_token(ROOT).register(Service("web", replication=replication))
    secret = await make_token(agent, rules) if rules else ""
    caller = agent.with_token(secret)
    with pytest.raises(Denied):
        await caller.lookup("web")
    with pytest.raises(Denied):
        await anext(aiter(caller.subscribe("web")))
    server = DnsServer(caller, datacenter="dc1", settings=DnsSettings(), random=Random(1))
    response = await server.respond(dns.message.make_query("web.service.consul", "A").to_wire())
    assert Rcode.SERVFAIL == dns.message.from_wire(response or b"").rcode()
    transport = httpx.ASGITransport(build_app(Site(agent, "n1", "dc1")))
    async with httpx.AsyncClient(transport=transport, headers={"X-Consul-Token": secret}) as http:
        found = await http.get("http://agent/v1/health/service/web")
    assert "true" == found.headers["X-Consul-Results-Filtered-By-ACLs"]
