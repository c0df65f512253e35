"""Whole clusters in one process, in virtual time, from a seed.

The members are real cores speaking the real wire format; the network, the clocks and the processes
are simulated. Equal seeds give equal runs, byte for byte::

    from random import Random
    from tests.simulation.gossip import World

    world = World(Random(1))
    world.start("ada")
    world.start("bob", seeds=["ada"])
    world.run(10)
    world.crash("bob")
    world.run(60)
    print(world.hosts["ada"].core.members["bob"].health)    # Health.DEAD

``python -m tests.simulation gossip --seeds 100`` looks for violations under faults of all kinds;
``python -m tests.simulation gossip --scenario lifeguard`` measures, and prints the figures next to
those that were published.
"""

from __future__ import annotations

from tests.simulation.gossip.chaos import run
from tests.simulation.gossip.faults import Faults
from tests.simulation.gossip.host import Host, Mode
from tests.simulation.gossip.invariants import Violation
from tests.simulation.gossip.network import Network
from tests.simulation.gossip.report import Finding, Report
from tests.simulation.gossip.trace import Trace
from tests.simulation.gossip.world import World

__all__ = [
    "Faults",
    "Finding",
    "Host",
    "Mode",
    "Network",
    "Report",
    "Trace",
    "Violation",
    "World",
    "run",
]
