"""Programs and agents beside one server of a registry, and far from the others."""

import pytest
import trio

from catalog.testing import open_cluster
from catalog.testing._network import SimulatedNetwork
from tests.catalog.jobs import Jobs

HANDSHAKE_SECONDS = 1.2
"""Four round trips of 300 ms: TCP, TLS, the agent's handshake and the replica's."""


class Located(Jobs):
    def replica_id(self) -> int:
        return id(self)


@pytest.mark.long
async def test_callers_leave_an_isolated_near_server_and_its_program_returns(
    autojump_clock, monkeypatch
):
    connect = SimulatedNetwork._connect

    async def connect_slowly(network, source, address):
        await trio.sleep(0 if address == near_address else HANDSHAKE_SECONDS)
        return await connect(network, source, address)

    async def settles_at_near_server():
        for _ in range(15):
            await trio.sleep(1)
            replica_id = await program.read_stale(Located.replica_id)
        return replica_id == await cluster.nodes[near].read_stale(Located.replica_id)

    async with open_cluster(Located) as cluster:
        near = next(name for name in ("s1", "s2") if not cluster.nodes[name].raft.is_leader)
        near_address = (await cluster.nodes[near].info())["address"]
        monkeypatch.setattr(SimulatedNetwork, "_connect", connect_slowly)
        agent = await cluster.start("c2")
        async with cluster.connect(near) as program:
            assert await settles_at_near_server()
            for other in ("s1", "s2", "s3"):  # only Raft is cut, so gossip finds nothing wrong
                cluster._network.raft.cut(other, near)
            await trio.sleep(3)
            assert [await caller.do(Jobs.add) for caller in (program, agent)] == [1, 2]
            cluster._network.raft.heal()
            assert await settles_at_near_server()
