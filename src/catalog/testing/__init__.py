"""Tools to test features: real nodes on a network in memory, in virtual time, under faults.

    async def work(node):
        await node.do(Offer(Worker(node.name, "h100")))
        assert any(one.name == node.name for one in await node.read(Workers()))

    def test_gpus():
        simulate(GPUS, workload=work)

`simulate` draws the faults from a seed. With `open_cluster` a test chooses them itself.
See `docs/reference/simulations.md`.
"""

from catalog.testing.cluster import Cluster, open_cluster
from catalog.testing.simulation import simulate
from quorumkit.simulation.seeds import SimulationFailed

__all__ = ["Cluster", "SimulationFailed", "open_cluster", "simulate"]
