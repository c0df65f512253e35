"""`quorum.testing.open_cluster`: an application's integration test, in no time."""

from __future__ import annotations

import pytest
import trio

from quorum.errors import MachineFailed
from quorum.lowlevel import MemoryNetwork
from quorum.testing import open_cluster
from tests.quorum.conftest import Journal


async def test_a_test_cluster_survives_injected_faults(autojump_clock):
    """The faults are a lossy network, an isolated leader and a restarted leader."""
    network = MemoryNetwork(delay=0.005, loss=0.2)
    async with open_cluster(Journal, network=network) as cluster:
        first = await cluster.leader()
        await first.propose(b"one")
        network.isolate(first.name)
        others = [server.name for server in cluster.followers(first)]
        second = await cluster.leader(among=others)
        await second.propose(b"two")
        network.heal()
        await cluster.stop(second.name)
        await (await cluster.leader()).propose(b"three")
        await cluster.start(second.name)
        network.loss = 0.0

        machines = await cluster.settle()

        assert [[b"one", b"two", b"three"]] * 3 == [machine.commands for machine in machines]


async def test_a_server_that_fails_ends_the_test(autojump_clock):
    """It does not wait for a leader that never comes."""

    class Broken(Journal):
        def apply(self, entries):
            raise RuntimeError("out of order")

    async def use():
        async with open_cluster(Broken) as cluster:
            leader = await cluster.leader()
            await leader.propose(b"x")
            await trio.sleep_forever()

    with pytest.raises(MachineFailed, match="out of order"):
        await use()
