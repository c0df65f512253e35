"""Tools to test applications, state machines, storages and links.

`simulate` runs a state machine and its clients on real servers, with injected faults, in virtual
time::

    from quorum.testing import simulate

    async def workload(client):
        before = await client.read(lambda counter: counter.total)
        after = await client.propose(b"1")
        assert after > before

    def test_counter():
        simulate(Counter, workload=workload)

`check_machine` tests whether a state machine is deterministic, and `check_upgrade` whether two
releases can run together. `open_cluster` runs real servers in memory, for tests of whole
applications.

Each implementation of `Storage` and `Link` must pass `STORAGE_CHECKS` and `LINK_CHECKS`.
See `docs/reference/simulations.md`.
"""

from quorum._server.server import simulate_crash
from quorum.testing._client import Client
from quorum.testing._cluster import Cluster, open_cluster
from quorum.testing._determinism import check_machine
from quorum.testing._link_checks import LINK_CHECKS
from quorum.testing._simulation import simulate
from quorum.testing._storages import STORAGE_CHECKS
from quorum.testing._upgrade import check_upgrade
from quorumkit._simulation.seeds import SimulationFailed

__all__ = [
    "LINK_CHECKS",
    "STORAGE_CHECKS",
    "Client",
    "Cluster",
    "SimulationFailed",
    "check_machine",
    "check_upgrade",
    "open_cluster",
    "simulate",
    "simulate_crash",
]
