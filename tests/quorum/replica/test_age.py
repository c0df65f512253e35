"""A stale read says how old it is. The times here are virtual."""

from math import inf

import pytest
import trio

from quorum._replica.queries import AGE_SECONDS
from quorum.batteries import Counter
from quorum.testing import open_cluster


@pytest.mark.parametrize("leads", [False, True])
async def test_a_stale_read_includes_all_writes_older_than_its_reported_age(autojump_clock, leads):
    """The age of an idle server stays low, grows while it is cut off, and falls again."""
    async with open_cluster(Counter) as cluster:
        leader = await cluster.leader()
        follower, other = cluster.followers(leader)
        name = leader.name if leads else follower.name
        await trio.sleep(10)
        cluster.network.isolate(name)
        cut = trio.current_time()
        await cluster.replicas[other.name].do(Counter.add)
        await trio.sleep(10)
        total, age = await cluster.replicas[name].read_stale_with_age(Counter.get)
        assert total == 0
        assert 0 <= age - (trio.current_time() - cut) < 2 * AGE_SECONDS
        cluster.network.heal()
        await trio.sleep(10)
        total, age = await cluster.replicas[name].read_stale_with_age(Counter.get)
        assert total == 1
        assert age < 2 * AGE_SECONDS


async def test_staleness_is_unknown_after_a_restart_without_a_majority(autojump_clock):
    """The server cannot know how long it was away."""
    async with open_cluster(Counter) as cluster:
        await cluster.replicas["n1"].do(Counter.add)
        for name in list(cluster.servers):
            await cluster.stop(name)
        await cluster.start("n1")
        assert await cluster.replicas["n1"].read_stale_with_age(Counter.get) == (1, inf)
