"""Each part of the standard registry works with only the parts that it needs."""

from __future__ import annotations

import pytest
import trio
from attrs import Factory, define

from catalog import BaseRegistry, ProtocolError, Registry, Service
from catalog._registry.coordinates import Coordinates
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog.testing import open_cluster


@define
class OnlyServices(BaseRegistry):
    services: Services = Factory(Services)


@define
class WithCoordinates(OnlyServices):
    coordinates: Coordinates = Factory(Coordinates)


@define
class WithKeys(OnlyServices):
    sessions: Sessions = Factory(Sessions)
    keys: Keys = Factory(Keys)


@pytest.mark.long
async def test_services_alone_list_the_members(autojump_clock):
    """The leader registers the nodes that gossip knows."""
    async with open_cluster(OnlyServices, servers=1) as cluster:
        await trio.sleep(5)
        nodes = await (await cluster.leader()).nodes()

    assert ["c1", "s1"] == [view.node.name for view in nodes]


@pytest.mark.long
async def test_coordinates_need_only_services(autojump_clock):
    """Each node sends its own."""
    async with open_cluster(WithCoordinates, servers=1) as cluster:
        await trio.sleep(60)
        assert 2 == len((await (await cluster.leader()).read(Coordinates.find)).value)


@pytest.mark.long
async def test_keys_need_only_sessions(autojump_clock):
    """Sessions, however, need the nodes."""
    async with open_cluster(WithKeys, servers=1) as cluster:
        await cluster.nodes["c1"].put("key", b"value")
        assert b"value" == (await cluster.nodes["c1"].get("key")).value


@pytest.mark.long
@pytest.mark.parametrize("replication", ["raft", "gossip"])
async def test_registrations_need_only_services(replication, autojump_clock):
    """Another node finds the instance."""
    async with open_cluster(OnlyServices, servers=1) as cluster:
        await cluster.nodes["c1"].register(Service("web", replication=replication))
        await trio.sleep(5)
        assert 1 == len((await (await cluster.leader()).lookup("web")).instances)


async def test_a_standard_agent_runs_beside_servers_that_lack_its_parts(autojump_clock, caplog):
    """Operators use one for its command and its web page. It cannot write its node, and says so."""
    async with open_cluster(BaseRegistry, servers=1, clients=0) as cluster:
        agent = await cluster.start("c1", Registry)
        await trio.sleep(60)

        assert "s1" == await agent.wait_leader()
        assert "do not reach the catalog: BaseRegistry has no method" in caplog.text


async def test_a_call_of_a_part_that_the_servers_lack_is_a_protocol_error(autojump_clock):
    """Every kind of call fails this way, even through an agent. A mistake is a `TypeError`."""
    async with open_cluster(BaseRegistry, servers=1, clients=0) as cluster:
        agent = await cluster.start("c1", Registry)
        with pytest.raises(ProtocolError, match="has no command"):
            await agent.put("key", b"")
        with pytest.raises(ProtocolError, match="has no method"):
            await agent.get("key")
        with pytest.raises(ProtocolError, match="has no method"):
            await anext(agent.watch(Keys.get, "key"))
        with pytest.raises(TypeError):
            await agent.do(Keys.put)  # type: ignore[call-arg]
        async with cluster.connect("c1") as client:
            with pytest.raises(ProtocolError, match="has no method"):
                await client.nodes()


async def test_a_standard_server_runs_beside_servers_without_coordinates(autojump_clock):
    """Its own replica refuses its coordinate as new in this release, which must not end it."""
    async with open_cluster(OnlyServices, servers=1, clients=0) as cluster:
        await cluster.start("s2", WithCoordinates)
        await trio.sleep(60)

        assert 2 == len(cluster.servers)


async def test_a_bug_in_the_agents_own_work_is_not_taken_for_a_missing_part(
    autojump_clock, monkeypatch
):
    """It ends the agent, like any other bug."""

    def broken(*_, **__):
        raise TypeError("a bug")

    monkeypatch.setattr("catalog._agent.local.anti_entropy.difference", broken)
    with pytest.raises(TypeError, match="a bug"):
        async with open_cluster(OnlyServices, servers=1, clients=0):
            await trio.sleep(30)
