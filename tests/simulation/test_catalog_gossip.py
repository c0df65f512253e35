"""Whole agents register gossip services during partitions, crashes and pauses of any of them."""

from __future__ import annotations

from functools import partial
from itertools import count
from random import Random

import pytest
import trio

from catalog import Service, TtlCheck
from catalog._agent.lookups import Lookups
from catalog._registry.services.checks import Status
from tests.simulation.registry.chaos import config_of, quiet, report_of
from tests.simulation.registry.invariants import Invariants
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.site import Agent, Lan
from tests.simulation.registry.world import World

pytestmark = pytest.mark.long

FAULT_SECONDS = 6.0
CONVERGENCE_SECONDS = 10.0


class Users:
    """Each agent replaces its one instance again and again, and observes those of all agents."""

    def __init__(self) -> None:
        self.changing = True
        self.ports = count(1)
        self.registered: dict[str, int] = {}
        self.found: dict[str, dict[str, int]] = {}

    async def provide(self, agent: Agent) -> None:
        """Register without any delay, and check that a TTL expires although no server answers."""
        check = TtlCheck(0.5, status=Status.PASSING)
        while True:
            port = self.registered[agent.name] = next(self.ports)
            with trio.fail_after(0.01):
                await agent.register(
                    Service("web", port=port, checks=[check], replication="gossip")
                )
            for _ in range(2):  # a pause may end the first sleep together with the TTL
                await trio.sleep(0.7)
            healthy = (
                await agent.call(Lookups.lookup, "web", replication="gossip")
            ).value.instances
            assert agent.name not in [instance.node.name for instance in healthy]
            if not self.changing:
                return
            await agent.deregister("web")

    async def consume(self, agent: Agent) -> None:
        """Check that no older instance returns, and that those of failed agents disappear."""
        newest: dict[str, int] = {}
        failed: set[str] = set()
        async with agent.subscribe("web") as web:
            while True:
                await trio.sleep(agent.site.config.gossip.gossip_interval)
                reply = await agent.call(Lookups.lookup, "web", healthy=False, replication="gossip")
                before, failed = (
                    failed,
                    {n for n, member in agent.node.agents.known.items() if not member.alive},
                )
                for instance in reply.value.instances:
                    assert instance.node.name not in before & failed
                    assert instance.service.port >= newest.get(instance.node.name, 0)
                    newest[instance.node.name] = instance.service.port
                self.found[agent.name] = {i.node.name: i.service.port for i in web.view.instances}


def play(world: World) -> None:
    """Inject faults, end them, and compare all subscriptions with the registrations."""
    users, sites, random = Users(), list(world.sites.values()), world.random
    for site in sites:
        site.scripts += [users.provide, users.consume]
        world.start(site)
    world.run(3)
    for _ in range(3):
        world.network.cut(random.sample(list(world.sites), 3), world.sites)
        killed, paused = random.sample(sites, 2)
        world.kill(killed)
        world.freeze(paused, random.uniform(0, FAULT_SECONDS))
        world.run(FAULT_SECONDS)
        world.network.way(killed.id, paused.id).heal()
        world.start(killed)
        world.run(random.uniform(0, 2))
    users.changing = False
    world.run(CONVERGENCE_SECONDS)
    assert {site.name: users.registered for site in sites} == users.found


def violations(seed: int) -> list[object]:
    """Run one seed."""
    with deterministic(seed), quiet():
        observer = Invariants(lambda: world.now)
        world = World(Random(seed), config=config_of, watchers={Lan(): observer})
        return list(report_of(seed, world, [observer], partial(play, world)).violations)


@pytest.mark.parametrize("seed", [1])
def test_gossip_services_stay_available_and_converge(seed: int) -> None:
    """The servers lose their majority again and again."""
    assert [] == violations(seed)
