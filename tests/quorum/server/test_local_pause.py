"""The driver notices that its process was suspended. A jump of the clock suspends all servers."""

from __future__ import annotations

import pytest
import trio

from quorum.batteries import Counter
from quorum.testing import open_cluster


@pytest.mark.parametrize("seconds", [0.6, 1.2, 7.0, 3600.0])
async def test_a_pause_of_all_processes_deposes_no_leader(autojump_clock, seconds):
    """All processes pause on a throttled host, and during a virtual machine snapshot."""
    async with open_cluster(Counter) as cluster:
        leader = await cluster.leader()
        term = leader.statistics().term
        for replica in cluster.replicas.values():
            await trio.sleep(0.12)
            autojump_clock.jump(seconds)
            await replica.do(Counter.add, 1)

        assert leader.is_leader
        assert term == leader.statistics().term


async def test_waiting_for_a_silent_leader_is_not_a_local_pause(autojump_clock):
    """The followers have nothing to do meanwhile, but their time counts."""
    async with open_cluster(Counter) as cluster:
        leader = await cluster.leader()
        cluster.network.isolate(leader.name)
        await trio.sleep(2 * cluster.config.election_timeout)

        assert not leader.is_leader
        assert any(server.is_leader for server in cluster.followers(leader))
        cluster.network.heal()


async def test_a_leader_that_fails_during_a_pause_is_replaced_within_a_timeout(autojump_clock):
    """The followers do not wait for the whole rest of their randomized timeouts."""
    async with open_cluster(Counter) as cluster:
        leader = await cluster.leader()
        await trio.sleep(0.12)
        cluster.network.isolate(leader.name)
        autojump_clock.jump(7)
        await trio.sleep(cluster.config.election_timeout)

        assert any(server.is_leader for server in cluster.followers(leader))
        cluster.network.heal()
