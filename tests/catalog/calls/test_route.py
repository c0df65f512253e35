"""How a call reaches the servers, and what its caller learns if it does not."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from catalog import Consistency, NoLeader, NoServers, ReadOptions, ServersNeeded, connect
from catalog.testing import open_cluster
from tests.catalog.jobs import Jobs

STALE = ReadOptions(Consistency.STALE)


@pytest.mark.long
async def test_an_error_without_a_leader_says_why_there_is_none(autojump_clock):
    """Each kind of caller learns it after the hold time, and stale reads go on."""
    async with open_cluster(Jobs) as cluster, cluster.connect("c1") as client:
        await client.do(Jobs.add)
        await trio.sleep(2)
        await cluster.crash("s2")
        await cluster.crash("s3")
        await trio.sleep(2)
        for catalog in (cluster.nodes["s1"], cluster.nodes["c1"], client):
            with trio.fail_after(10), pytest.raises(NoLeader, match=r"s2 does not.*Nothing was"):
                await catalog.do(Jobs.add)
            reply = await catalog.query(STALE, Jobs.names)
            assert (("1",), False) == (reply.value, reply.known_leader)


async def test_retryable_errors_are_retried(autojump_clock):
    """A call during an election is held until there is a leader."""
    async with open_cluster(Jobs) as cluster:
        await cluster.crash((await cluster.leader()).name)
        for number, agent in enumerate(cluster.nodes.values(), 1):
            assert number == await agent.do(Jobs.add)


async def test_a_server_uses_its_replica(autojump_clock):
    """It opens no client, also as a follower."""
    async with open_cluster(Jobs, clients=0) as cluster:
        for agent in cluster.nodes.values():
            await agent.do(Jobs.add)
            assert agent.node.servers.routes("").client is None


@pytest.mark.long
async def test_a_server_without_data_forwards_to_one_with_data(autojump_clock):
    """Raft's messages do not reach the new server, so its replica stays empty."""
    async with open_cluster(Jobs, clients=0) as cluster:
        await cluster.nodes["s1"].do(Jobs.add)
        for name in ("s1", "s2", "s3"):
            cluster._network.raft.cut(name, "s4")
        new = await cluster.start("s4")
        await trio.sleep(5)

        assert ("1",) == (await new.query(STALE, Jobs.names)).value
        assert 2 == await new.do(Jobs.add)
        cluster._network.raft.heal()


async def test_before_the_bootstrap_the_error_gives_the_reason(agents):
    """The server says what it waits for, also to other agents and to clients."""
    server = await agents.start("s1", server=True, bootstrap_expect=3, timeout=0.2)
    agent = await agents.start("c1", join=[server.address], timeout=0.2)
    async with connect(agent.address, timeout=0.2) as client:
        for catalog in (server, agent, client):
            with pytest.raises(NoLeader, match="waits for 2 more servers"):
                await catalog.get("key")


async def test_a_client_without_servers_says_so(agents):
    """If it is meant to have none, waiting does not help."""
    for settings, error, text in (
        ({"timeout": 0.1}, NoServers, "no server is known"),
        ({"serverless": True}, ServersNeeded, "serverless"),
    ):
        async with (
            agents.open("c1", **settings) as agent,
            connect(agent.address, timeout=0.1) as user,
        ):
            for catalog in (agent, user):
                with pytest.raises(error, match=text):
                    await catalog.put("key", b"")


async def test_a_client_that_reaches_only_its_agent_is_served_through_it(autojump_clock):
    """A firewall may keep programs away from the servers."""
    async with open_cluster(Jobs, servers=1) as cluster:
        cluster._network._cuts.add(("", "s1"))
        async with cluster.connect("c1") as client:
            assert 1 == await client.do(Jobs.add)
            assert 1 == await anext(client.watch(Jobs.count))


async def test_a_call_to_a_hanging_server_times_out(autojump_clock):
    """The agent's own hold time counts."""

    def configure(config):
        return evolve(config, timeout=2.0)

    async with open_cluster(Jobs, servers=1, configure=configure) as cluster:
        await cluster.nodes["c1"].read(Jobs.count)
        cluster.partition("s1")
        with trio.fail_after(4), pytest.raises(NoServers):
            await cluster.nodes["c1"].read(Jobs.count)


async def test_a_backup_is_taken_at_any_agent(agents, tmp_path):
    """A server saves its own state, and all others that of a server."""
    server = await agents.start("s1", server=True, bootstrap_expect=1)
    agent = await agents.start("c1", join=[server.address])
    await agent.put("key", b"acknowledged value")
    async with connect(agent.address) as client:
        for number, catalog in enumerate((server, agent, client)):
            assert await catalog.backup(tmp_path / str(number)) > 0
            assert b"acknowledged value" in (tmp_path / str(number)).read_bytes()
