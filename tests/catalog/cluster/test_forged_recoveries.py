"""With certificates, only a server's handshake proves a recovery."""

from __future__ import annotations

from base64 import b64decode
from contextlib import suppress

import pytest
import trio
from attrs import evolve

import rumor
from catalog import Unavailable
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog.operator import AgentStatus
from quorumkit._net.addresses import parse_address
from tests.catalog.cluster.config.test_tls import CLIENT, ENCRYPT, ROLE, RULES, USER, tls_of
from tests.catalog.cluster.test_restored import is_superseded
from tests.catalog.test_quorum_command import QUICK, succeeds

pytestmark = pytest.mark.long


@pytest.fixture
def start(agents, issue):
    """Start a server (`s1`) or a client agent (`c1`) with its certificate and a directory."""

    async def start(name, *seeds, **settings):
        is_server = name.startswith("s")
        settings |= issue(name, ROLE if is_server else CLIENT)
        settings |= {"data_dir": agents.directory / name, "autopilot": RULES, "raft": QUICK}
        join = [seed.address for seed in seeds]
        return await agents.start(name, server=is_server, join=join, **settings)

    return start


@pytest.fixture
async def cluster(start):
    server = await start("s1", bootstrap_expect=1)
    client = await start("c1", server)
    await client.put("key", b"old")
    return server, client


def cluster_id(agent):
    return agent.node.agents.identity.id


@pytest.mark.parametrize(("role", "suffix"), [("client", "-ffff"), ("server", "-ffff-1")])
async def test_the_gossip_key_cannot_announce_a_recovery(
    agents, start, cluster, eventually, role, suffix
):
    """Neither to running agents, nor to a new server, whose certificate would then prove it."""
    server, client = cluster
    real_id = cluster_id(server)
    metadata = (server if role == "server" else client).node.agents.me.metadata
    async with rumor.open_agent(
        "a-visitor",
        cluster="default/dc1",
        bind=("127.0.0.1", 0),
        keyring=rumor.Keyring(b64decode(ENCRYPT)),
        meta=evolve(metadata, cluster_id=real_id + suffix, node_id="").to_meta(),
    ) as visitor:
        await visitor.join([server.address, client.address])
        newcomers = [await start(name, server) for name in ("s2", "c2")]
        assert {real_id} == set(map(cluster_id, [*cluster, *newcomers]))

    await agents.crash("c1")
    for agent in (server, await start("c1", server, bind=client.address), *newcomers):
        await eventually(agent.is_ready)
        await agent.put("key", b"new")


@pytest.mark.parametrize(
    ("name", "role"),
    [("", USER), ("", ROLE), ("x", USER), ("x", CLIENT), ("x", "server.dc2.catalog"), ("x", ROLE)],
)
async def test_only_a_server_proves_a_recovery_by_calling(cluster, issue, nursery, name, role):
    """A caller without a name is a program."""
    forged = ClusterIdentity(f"{cluster_id(cluster[0])}-ffff")
    handshake = Handshake("", name, tls=tls_of(issue("x", role)), identity=forged)
    for agent in cluster:
        with suppress(Unavailable):
            await Connections(nursery, handshake).reach([parse_address(agent.address)])
        assert ((name, role) == ("x", ROLE)) == (forged.id == cluster_id(agent))


async def test_a_client_agent_proves_no_recovery_by_answering(cluster):
    """Its metadata would make the server call it."""
    server, client = cluster
    client.node.agents.identity.replace(f"{cluster_id(server)}-ffff")
    connections = server.node.membership.network.connections
    with pytest.raises(Unavailable, match="lacks the name server"):
        await connections.call(parse_address(client.address), AgentStatus.info)
    await trio.sleep(1)
    assert await server.is_ready()


@pytest.mark.parametrize("unused", ["ASKED_MAX", "TOLD_MAX"])
async def test_a_real_recovery_reaches_old_and_new_agents(
    agents, start, cluster, eventually, monkeypatch, unused
):
    """Either side's call is enough."""
    monkeypatch.setattr(f"catalog._cluster.recoveries.{unused}", 0)
    server, client = cluster
    await server.backup(backup := agents.directory / "backup")
    await server.put("key", b"new")
    place = agents.directory / "spare", "--name=spare", "--cluster=default"
    assert await succeeds("backup", "restore", backup, *place, "--replace")
    await start("spare", client)

    await eventually(lambda: is_superseded(server))
    for agent in (client, await start("c2", client)):
        assert b"old" == (await agent.get("key")).value
