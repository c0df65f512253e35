"""An instance that the servers keep appears in all of the agent's interfaces."""

from __future__ import annotations

from functools import partial

import httpx
import pytest
import trio
from attrs import evolve

from apps.agent.tests.dns.test_server import ask
from catalog import Service, TtlCheck, connect
from catalog.testing import open_cluster
from catalog_agent.dns.server import serve_dns
from catalog_agent.features.history import History, Overviews
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry, add_features
from catalog_agent.snapshots import restore, save

WEB = Service("web", "web-1", "10.0.0.7", 80)


@pytest.mark.parametrize(("address", "kind"), [("10.0.0.7", "A"), ("fd00::7", "AAAA")])
async def test_a_client_agent_shows_it_and_lets_an_operator_change_it(
    agents, nursery, address, kind
):
    """It is in DNS, the HTTP API, and the overview and the history of the web page."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    agent = await agents.start("c1", join=[server.address])
    dns = await nursery.start(partial(serve_dns, datacenter="dc1"), agent, "127.0.0.1:0")
    transport = httpx.ASGITransport(build_app(Site(agent, "c1", "dc1")))
    async with (
        httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as web,
        connect(server.address) as provider,
        provider.registered(evolve(WEB, address=address)),
    ):
        assert address in str(await ask(dns, "web.service.consul", kind))
        (record,) = (await ask(dns, "web.service.consul", "SRV")).answer[0]
        assert address in str(await ask(dns, str(record.target), kind))
        overview = await agent.call(Overviews.overview)
        assert "web" in [service.name for service in overview.services]
        assert "web-1 registered" in repr(await agent.read(History.events))

        (entry,) = (await web.get("health/service/web?passing")).json()
        assert address == entry["Service"]["Address"]
        await web.put("agent/service/maintenance/web-1?enable=true")
        assert [] == (await web.get("health/service/web?passing")).json()
        removal = {"Node": entry["Node"]["Node"], "ServiceID": "web-1"}
        await web.put("catalog/deregister", json=removal)
        assert [] == (await web.get("health/service/web")).json()


async def test_after_a_restore_the_living_providers_are_listed_as_they_are_now(autojump_clock):
    """Since the backup, one has stopped, one has started, and one has changed its definition."""
    async with (
        open_cluster(AgentRegistry, application=add_features, servers=1, clients=0) as cluster,
        cluster.connect("s1") as provider,
        provider.registered(WEB),
    ):
        async with provider.registered(evolve(WEB, id="stopped")):
            _, backup = await save(cluster.nodes["s1"])
        await provider.register(evolve(WEB, tags=["v2"]))
        async with provider.registered(evolve(WEB, id="new")):
            await restore(cluster.nodes["s1"], backup)
            await trio.sleep(11)

            services = [instance.service for instance in (await provider.lookup("web")).instances]
            assert [("new", ()), ("web-1", ("v2",))] == [(it.id, it.tags) for it in services]


async def test_a_restore_does_not_keep_a_living_provider_out(autojump_clock):
    """In the backup, one instance is deregistered, and one has not ended its warm-up."""
    checked = evolve(WEB, id="checked", checks=[TtlCheck(10)])
    async with (
        open_cluster(AgentRegistry, application=add_features, servers=1, clients=0) as cluster,
        cluster.connect("s1", "s1") as provider,
        provider.registered(evolve(WEB, terminating=True)),
    ):
        await provider.register(checked)
        await provider.deregister(checked.id)
        _, backup = await save(cluster.nodes["s1"])
        await provider.register(checked)
        await provider.register(WEB)
        await restore(cluster.nodes["s1"], backup)
        await trio.sleep(5)
        await provider.heartbeat(checked.id)

        services = [instance.service for instance in (await provider.lookup("web")).instances]
        assert [checked, WEB] == services
