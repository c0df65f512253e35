"""A newcomer announces itself, and does not repeat what the cluster has just told it."""

from __future__ import annotations

import pytest
import trio

from tests.rumor.trio.watched import open_cluster

META = {"about": "x" * 400}


@pytest.mark.parametrize("seeds", [1, 3, 0])
async def test_a_newcomer_gossips_neither_members_nor_events_nor_records(autojump_clock, seeds):
    """The member is restarted, so without seeds the others bring it the list."""
    async with open_cluster() as cluster:
        *members, last = await cluster.boot(12, meta=META)
        for one in members:
            await one.agent.broadcast("deploy", bytes(400))
            await one.agent.publish("shard", b"ready")
        await trio.sleep(15)
        await cluster.kill(last)
        await trio.sleep(5)
        newcomer = await cluster.start(11, seeds=[one.agent.address for one in members[:seeds]])
        await trio.sleep(15)

        assert all(len(one.agent.living()) == 12 for one in (*members, newcomer))
        assert (newcomer.account, len(newcomer.agent.records())) == ((11, 0), 11)
        assert newcomer.agent.statistics().bytes_sent < 5_000


async def test_a_newcomer_merges_the_clusters_of_its_seeds_at_once(autojump_clock):
    async with open_cluster() as cluster:
        members = await cluster.boot(4)
        members += [await cluster.start(number, seeds=["10.0.0.5:7946"]) for number in range(4, 8)]
        await trio.sleep(15)
        await cluster.start(8, seeds=["10.0.0.1:7946", "10.0.0.5:7946"])
        await trio.sleep(0.3)

        assert [len(one.agent.living()) for one in members] == [9] * 8
