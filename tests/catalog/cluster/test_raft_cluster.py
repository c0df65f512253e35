"""Two Raft clusters in one gossip pool: each agent stays with its own, and reports the other."""

from __future__ import annotations

import pytest

from catalog import Unavailable
from catalog.cluster.operator import Health
from catalog.cluster.requests import JoinGossip


@pytest.mark.long
async def test_agents_stay_with_their_first_cluster(agents, eventually, tmp_path, caplog):
    """This holds after a restart through the other cluster, and while the own server is down."""
    one, two = [await agents.start(name, server=True, bootstrap_expect=1) for name in ("s1", "s2")]
    await one.put("owner", b"s1")
    await two.put("owner", b"s2")
    client = await agents.start("c", join=[two.address], data_dir=tmp_path)
    await one.ask(JoinGossip((two.address,)))

    async def knows_all():
        return len(await client.members()) == 3 and (tmp_path / "raft-cluster").exists()

    await eventually(knows_all)
    assert ["s2"] == list(client.node.agents.servers)
    assert "c: conflict:" in caplog.text
    for agent, other in ((one, "s2"), (client, "s1")):
        report = await agent.ask(Health())
        assert (False, (other,)) == (report.healthy, report.conflicting)
    assert ["s1"] == [found.node.name for found in (await one.lookup("consul")).instances]

    await agents.crash("c")
    client = await agents.start(
        "c", bind=client.address, join=[one.address], data_dir=tmp_path, hold=0.2
    )
    assert b"s2" == (await client.get("owner")).value

    async def has_no_server():
        return not client.node.agents.servers

    await agents.crash("s2")
    await eventually(has_no_server)
    with pytest.raises(Unavailable):
        await client.put("owner", b"c")


async def test_a_client_follows_a_cluster_that_was_bootstrapped_again(agents, eventually):
    """The only server returns without its data."""
    server = await agents.start("s1", server=True, bootstrap_expect=1)
    client = await agents.start("c", join=[server.address])
    await client.put("key", b"old")
    await agents.crash("s1")
    await agents.start("s1", server=True, bootstrap_expect=1, bind=server.address)
    cluster = client.node.agents.cluster
    before = server.node.agents.cluster.digest

    async def has_moved():
        return cluster.digest != before

    await eventually(has_moved)
    assert await client.get("key") is None
