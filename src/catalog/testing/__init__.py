"""Tools for testing registries: real agents, an in-memory network, virtual time and faults.

    async def work(agent):
        await agent.do(Gpus.add, Worker(agent.name, "h100"))
        assert agent.name in await agent.read(Gpus.names)

    def test_gpus():
        simulate(Gpus, workload=work)

`simulate` generates faults from a seed; `open_cluster` lets a test inject its own. See
`docs/reference/simulations.md`.
"""

from catalog.testing._cluster import Cluster, open_cluster
from catalog.testing._simulation import simulate
from quorumkit._simulation.seeds import SimulationFailed

__all__ = ["Cluster", "SimulationFailed", "open_cluster", "simulate"]
