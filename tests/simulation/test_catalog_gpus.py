"""`examples/gpus.py` survives faults: those of `catalog.testing`, and of the registry simulator."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest
import trio

from catalog import Indeterminate, Refused, Unavailable
from catalog.testing import simulate
from examples.gpus import Gpus, Worker, stay_listed
from tests.simulation.registry.chaos import Trial, config_of, quiet
from tests.simulation.registry.invariants import Invariants
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.replicas import Replicas
from tests.simulation.registry.site import Agent, Lan
from tests.simulation.registry.workload import Workload
from tests.simulation.registry.world import World

pytestmark = pytest.mark.long


def test_the_example_passes_the_public_simulation():
    """A worker that was claimed is not free, until it is offered again."""

    async def work(node):
        async with node.keep(Gpus.offer, Worker(node.name, node.name)):
            with suppress(Refused):  # the row may have expired meanwhile
                claimed = await node.do(Gpus.claim, node.name, "job")
                assert claimed == Worker(node.name, node.name, "job")

    counts = simulate(Gpus, workload=work, seeds=[0], seconds=20)

    assert counts["completed"] > counts["crashes"] > 0


class Users:
    """The workers and the jobs of the example."""

    def __init__(self) -> None:
        self.claims = 0
        self.seen: dict[str, tuple[Worker, ...]] = {}
        """The last result of each worker's watch."""

    async def stay_listed(self, agent: Agent) -> None:
        """Do what a worker does in the example."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stay_listed, agent, Worker(agent.name, "h100"))
            async for workers in agent.watch(Gpus.listed):
                self.seen[agent.name] = workers

    async def run_job(self, agent: Agent) -> None:
        """Claim a worker, and make it free again."""
        job = f"job-{agent.random.getrandbits(32)}"
        with suppress(Refused):  # none is free, or it is gone
            worker = await agent.do(Gpus.claim, "h100", job)
            self.claims += 1
            assert worker.job == job
            await agent.do(Gpus.finish, worker)


@pytest.mark.parametrize("seed", [4])
def test_the_example_survives_the_faults_of_the_registry_simulator(seed):
    """They include pauses and jumps of clocks. In the end, just the living workers are listed."""
    users, lan = Users(), Lan()

    async def run_jobs(agent: Agent) -> None:
        while not trial.workload.stopped:
            with suppress(Unavailable, Indeterminate):
                await users.run_job(agent)
            await trio.sleep(agent.random.uniform(0.1, 0.5))

    with deterministic(seed), quiet():
        replicas = Replicas(lambda: world.now, Gpus)
        world = World(Random(seed), config=config_of, watchers={lan: replicas})
        sites, unused = world.within(lan), Invariants(lambda: world.now)
        trial = Trial(world, lan, sites, unused, Workload(world, sites, unused))
        for site in sites.values():
            site.scripts.append(run_jobs if site.is_server else users.stay_listed)
        try:
            trial.run_faults(40.0)
            world.run(20.0)
            world.kill(sites["c3"])
            world.run(30.0)
            tables = {
                site.agent.node.server.replica._run_query(Gpus.listed, (), {})
                for site in sites.values()
                if site.is_server
            }
        finally:
            for site in sites.values():
                world.kill(site)

    assert tables == {users.seen["c1"]} == {users.seen["c2"]}
    assert [worker.name for worker in users.seen["c1"]] == ["c1", "c2"]
    assert users.claims
