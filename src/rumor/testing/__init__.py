"""Tools to test applications that use gossip.

`simulate` runs an application on a cluster whose members lose datagrams, crash, leave, are
partitioned and come back. Runs use virtual time and are reproducible from a seed::

    from rumor.testing import simulate

    class Presence:
        def __init__(self):
            self.online = set()

        async def run(self, agent):
            async with agent.subscribe() as events:
                async for event in events:
                    match event:
                        case Joined(member):
                            self.online.add(member.name)
                        case Failed(member) | Left(member):
                            self.online.discard(member.name)

    def everybody_is_seen(running):
        for presence in running.values():
            assert presence.online == set(running)

    def test_presence():
        simulate(Presence, outcome=everybody_is_seen)

`MemoryNetwork` lets you write your own tests under trio's `MockClock`. `PORT_CHECKS` tests a custom
transport. See `docs/reference/simulations.md`.
"""

from quorumkit._simulation.seeds import SimulationFailed
from rumor._trio.memory import MemoryNetwork
from rumor.testing._port_checks import PORT_CHECKS
from rumor.testing._simulation import Application, simulate

__all__ = ["PORT_CHECKS", "Application", "MemoryNetwork", "SimulationFailed", "simulate"]
