"""The leader writes what gossip knows, also of a cluster that was restored from a backup."""

from __future__ import annotations

import pytest
import trio

import quorum
from catalog import Status
from catalog._registry.coordinates import Coordinates
from catalog.testing import open_cluster
from quorum.backup import recover


@pytest.mark.long
@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_node_of_a_backup_is_critical_until_gossip_knows_it(is_restored, autojump_clock):
    """After a mere restart it keeps its health for a minute: its agent may not have reconnected."""
    async with open_cluster(servers=1) as cluster:

        async def health() -> list[Status]:
            await trio.sleep(5)
            return [view.health.status for view in await cluster.nodes["s1"].nodes()]

        assert [Status.PASSING] * 2 == await health()
        for name in ("s1", "c1"):
            await cluster.crash(name)
        if is_restored:
            storage = cluster._machines["s1"].disk.storage
            assert storage is not None
            await recover(storage, quorum.lowlevel.Members(["s1"]))
        await cluster.start("s1")
        assert [
            Status.CRITICAL if is_restored else Status.PASSING,
            Status.PASSING,
        ] == await health()

        await cluster.start("c1")
        assert [Status.PASSING] * 2 == await health()


async def test_each_agent_writes_its_coordinate(autojump_clock):
    """It takes at most one interval."""
    async with open_cluster(servers=1) as cluster:
        await trio.sleep(20)
        found = await cluster.nodes["c1"].read(Coordinates.find)

    assert ["c1", "s1"] == [coordinate.node for coordinate in found.value]
