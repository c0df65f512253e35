"""Which instances consumers find while deployments, permissions and the mode change."""

from __future__ import annotations

from uuid import uuid4

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, Denied, Node, Service
from catalog.operator import Membership
from catalog.parts import (
    DeregisterService,
    Enforcement,
    RegisterNode,
    RegisterService,
    Tokens,
)
from catalog.testing import open_cluster

ROOT = "root"
ACL = AccessConfig(
    enabled=True, default_policy="deny", initial_management=ROOT, gossip_services=["web"]
)
ENFORCED = Enforcement(enabled=True, default_policy="deny")
READS_DB = {"service": {"db": {"policy": "read"}}}
READS_RACK = {"node_prefix": {"rack1-": {"policy": "read"}}}
WRITES_WEB = {"service": {"web": {"policy": "write"}}}


def open_site(**of_clients):
    """Run one server with `[acl]`. Client agents that are started later have other settings."""
    configure = lambda config: evolve(config, **({"acl": ACL} if config.server else of_clients))
    return open_cluster(servers=1, clients=0, configure=configure)


def web(service_id: str) -> Service:
    return Service("web", service_id, replication="gossip")


async def found_at(agent, name: str = "web") -> list[str]:
    return [
        instance.service.id for instance in (await agent.with_token(ROOT).lookup(name)).instances
    ]


async def test_a_subscription_outlasts_its_last_visible_instance(autojump_clock, make_token):
    """Meanwhile, a lookup says that there may be more."""
    async with open_site() as cluster, cluster.connect("s1", token=ROOT) as root:
        consumer = root.with_token(await make_token(root, READS_DB | READS_RACK))
        for node in ("rack1-a", "rack2-a"):
            await root.transact(
                [RegisterNode(Node(node, "192.0.2.1")), RegisterService(node, Service("db"))]
            )
        async with consumer.subscribe("db") as db:
            assert 1 == len((await anext(db)).instances)
            await root.transact([DeregisterService("rack1-a", "db")])
            assert "removed" == (await anext(db)).kind.value
            await trio.sleep(10)
            answer = await consumer.lookup("db")
            assert ((), True, True) == (answer.instances, answer.partial, db.connected)
            await root.transact([RegisterService("rack1-a", Service("db"))])
            assert "added" == (await anext(db)).kind.value


@pytest.mark.parametrize("rules", [READS_DB, READS_RACK], ids=["no node", "no service"])
async def test_enforcement_denies_a_subscription_to_an_empty_service(
    autojump_clock, make_token, rules
):
    """The denial does not wait for the first instance."""
    async with open_site() as cluster, cluster.connect("s1", token=ROOT) as root:
        consumer = root.with_token(await make_token(root, rules))
        await root.do(Tokens.set_enforcement, evolve(ENFORCED, report_only=True))
        await trio.sleep(1)
        async with consumer.subscribe("db") as db:
            await anext(db)
            await trio.sleep(1)
            await root.do(Tokens.set_enforcement, ENFORCED)
            with trio.fail_after(2), pytest.raises(Denied):
                await anext(db)
        with pytest.raises(Denied):
            await consumer.lookup("db")


@pytest.mark.parametrize(
    ("own_list", "expected"), [([], ["ours"]), (["web"], ["ours"]), (["cache"], [])]
)
async def test_a_join_withdraws_the_instances_that_the_agent_would_now_refuse(
    autojump_clock, own_list, expected
):
    """Until then, an agent without `enabled = true` accepts any name and any token."""
    async with open_site(join=[], acl=AccessConfig(gossip_services=own_list)) as cluster:
        server, new = cluster.nodes["s1"], await cluster.start("c1")
        await new.register(web("stranger"))
        await new.with_token(ROOT).register(web("ours"))
        await new.call(Membership.join_gossip, (server.node.address,))
        await trio.sleep(3)
        assert expected == await found_at(server) == await found_at(new)


async def test_a_withheld_instance_returns_once_it_is_permitted(autojump_clock, make_token):
    """A permission for its token, another token or a weaker mode each bring the instance back."""
    async with open_site() as cluster:
        root, late = cluster.nodes["s1"].with_token(ROOT), str(uuid4())
        await root.do(Tokens.set_enforcement, evolve(ENFORCED, report_only=True))
        agent = await cluster.start("c1")
        for service_id, token in (("a", late), ("b", ""), ("c", "")):
            await agent.with_token(token).register(web(service_id))
        await root.do(Tokens.set_enforcement, ENFORCED)
        await trio.sleep(2)
        assert [] == await found_at(root)

        await make_token(root, WRITES_WEB, secret=late)
        await agent.with_token(ROOT).register(web("b"))
        await trio.sleep(7)
        assert ["a", "b"] == await found_at(root)
        await root.do(Tokens.set_enforcement, Enforcement())
        await trio.sleep(2)
        assert ["a", "b", "c"] == await found_at(root)


async def test_an_agent_without_acl_follows_the_gossip_services_of_the_servers(
    autojump_clock, tmp_path
):
    """It keeps the list, and publishes its instances, after a restart during an outage."""
    async with open_site(data_dir=tmp_path) as cluster:
        await cluster.nodes["s1"].with_token(ROOT).register(web("there"))
        agent = (await cluster.start("c1")).with_token(ROOT)
        await agent.register(web("here"), keep=True)
        with pytest.raises(ValueError, match="gossip_services"):
            await agent.register(Service("db", replication="gossip"))
        await trio.sleep(10)
        assert ["here", "there"] == await found_at(agent)

        await cluster.start("s2")
        for name in ("c1", "s1"):
            await cluster.crash(name)
        assert "here" in await found_at(await cluster.start("c1"))


async def test_the_rules_decide_whether_an_empty_lookup_is_denied(autojump_clock, make_token):
    """A rule for nodes counts even if no such node exists yet."""
    async with open_site() as cluster:
        root = cluster.nodes["s1"].with_token(ROOT)
        without_nodes = await make_token(root, READS_DB)
        with_future_nodes = await make_token(root, READS_DB | READS_RACK)
        for agent in (root, await cluster.start("c1")):
            assert () == (await agent.with_token(with_future_nodes).lookup("db")).instances
            with pytest.raises(Denied):
                await agent.with_token(without_nodes).lookup("db")
