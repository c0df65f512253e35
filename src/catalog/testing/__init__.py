"""Tools to test registries: real agents on a network in memory, in virtual time, under faults.

    async def work(agent):
        await agent.do(Gpus.add, Worker(agent.name, "h100"))
        assert agent.name in await agent.read(Gpus.names)

    def test_gpus():
        simulate(Gpus, workload=work)

`simulate` draws the faults from a seed. With `open_cluster` a test chooses them itself.
See `docs/reference/simulations.md`.
"""

from catalog.testing._cluster import Cluster, open_cluster
from catalog.testing._simulation import simulate
from quorumkit._simulation.seeds import SimulationFailed

__all__ = ["Cluster", "SimulationFailed", "open_cluster", "simulate"]
