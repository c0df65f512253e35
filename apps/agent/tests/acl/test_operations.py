"""Restores and data centres, as the agent's interfaces show them."""

from __future__ import annotations

from uuid import uuid4

import httpx
import pytest
import trio
from attrs import evolve

import rumor
from catalog import Denied
from catalog.operator import AccessServer
from catalog.parts import Token, Tokens
from catalog.testing import open_cluster
from catalog_agent import snapshots
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry, add_features
from tests.catalog.agent.access.conftest import QUICK, ROOT


@pytest.mark.long
@pytest.mark.parametrize("enabled", [False, True], ids=["no tokens", "other tokens"])
async def test_the_configured_management_token_survives_a_restore(autojump_clock, acl, enabled):
    """The backup lacks it. The bootstrap stays closed."""

    def cluster_with(table):
        return open_cluster(
            AgentRegistry,
            application=add_features,
            servers=1,
            clients=0,
            configure=lambda config: evolve(config, acl=table),
        )

    async with cluster_with(evolve(acl, enabled=enabled, initial_management="former")) as cluster:
        await cluster.nodes["s1"].with_token("former").put("a", b"")
        _, backup = await snapshots.save(cluster.nodes["s1"].with_token("former"))
    async with cluster_with(acl) as cluster:
        server = cluster.nodes["s1"]
        await snapshots.restore(server.with_token(ROOT), backup)
        with pytest.raises(Denied, match="bootstrap no longer allowed"):
            await server.call(AccessServer.bootstrap)
        await trio.sleep(0.1)
        assert await server.with_token(ROOT).get("a")


@pytest.mark.long
async def test_a_secondary_reports_its_replication_until_it_is_promoted(agents, acl, eventually):
    """Once promoted, it manages the copied tokens and reports the new default policy."""
    acl = evolve(acl, primary_datacenter="dc1")
    wan = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local(), "acl": acl, "raft": QUICK}
    first = await agents.start_server("s1", bootstrap_expect=1, **wan)
    second = await agents.start_server(
        "s2", bootstrap_expect=1, datacenter="dc2", retry_join_wan=[first.address_wan], **wan
    )
    token = Token(str(uuid4()), str(uuid4()))
    await first.with_token(ROOT).do(Tokens.set_token, token)
    web = httpx.AsyncClient(
        transport=httpx.ASGITransport(build_app(Site(second, "s2", "dc2"))),
        base_url="http://agent/v1/acl/",
        headers={"X-Consul-Token": ROOT},
    )

    async def is_running() -> bool:
        answer = await web.get("replication")
        return answer.is_success and answer.json()["Running"]

    await eventually(is_running)
    status = (await web.get("replication")).json()
    assert (True, "dc1") == (status["Enabled"], status["SourceDatacenter"])
    assert status["ReplicatedTokenIndex"] > 0

    await agents.crash("s1")
    root = second.with_token(ROOT)
    present = await root.read(Tokens.enforcement)
    await root.do(
        Tokens.set_enforcement, evolve(present, primary_datacenter="dc2", default_policy="allow")
    )

    async def is_promoted() -> bool:
        return (await web.get("replication")).headers["X-Consul-Default-ACL-Policy"] == "allow"

    await eventually(is_promoted)
    assert not (await web.get("replication")).json()["Enabled"]
    assert 403 == (await web.put("bootstrap")).status_code
    assert 200 == (await web.put(f"token/{token.accessor}", json={"Description": "x"})).status_code
    assert "x" == (await root.with_token(token.secret).read(Tokens.inspect)).token.description
