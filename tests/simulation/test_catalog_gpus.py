"""`examples/gpus.py` survives faults: those of `catalog.testing`, and of the registry simulator."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from zlib import crc32

import pytest
import trio
from attrs import Factory, define

from catalog import Applied, Indeterminate, Refused, Unavailable
from catalog.extend import Write, request_for
from catalog.store.store import ReplicatedStore
from catalog.testing import simulate
from examples.gpus import GPUS, WORKERS, Claim, Offer, Worker, Workers, stay_listed
from quorum.core.messages import Entries
from tests.simulation.registry.chaos import Trial, config_of, quiet
from tests.simulation.registry.invariants import Invariants
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.site import Agent, Lan
from tests.simulation.registry.workload import Workload
from tests.simulation.registry.world import World

pytestmark = pytest.mark.long


def test_the_example_passes_the_public_simulation():
    """A worker that was claimed is not free, until it is offered again."""

    async def work(node):
        async with node.keep(WORKERS, Worker(node.name, node.name)):
            with suppress(Refused):  # the row may have expired meanwhile
                claimed = await node.do(Claim(node.name, "job"))
                assert claimed == Worker(node.name, node.name, "job")

    counts = simulate(GPUS, workload=work, seeds=[0], seconds=20)

    assert counts["completed"] > counts["crashes"] > 0


@define
class Observer:
    """Compares the servers after each entry, and the users' results with theirs."""

    failure: AssertionError | None = None
    counts: Counter[str] = Factory(Counter)
    outcomes: dict[int, Applied] = Factory(dict)
    states: dict[int, int] = Factory(dict)
    seen: dict[str, tuple[Worker, ...]] = Factory(dict)
    """The last result of each worker's watch."""

    def applied(
        self, name: str, entries: Entries, answers: Sequence[Applied], db: ReplicatedStore
    ) -> None:
        for index, answer in enumerate(answers, entries.first):
            assert self.outcomes.setdefault(index, answer) == answer, f"{name} at {index}"
        state = crc32(b"".join(db.snapshot()))
        assert self.states.setdefault(db.applied, state) == state, f"{name} at {db.applied}"

    def restored(self) -> None:
        self.counts["snapshots restored"] += 1

    def jumped(self, seconds: float) -> None:
        pass

    async def stay_listed(self, agent: Agent) -> None:
        """Do what a worker does in the example."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stay_listed, agent, Worker(agent.name, "h100"))
            # The simulated connections send no pings, so only a timeout reveals a lost answer.
            async for workers in agent.watch(request_for(Workers(), wait=5.0)):
                self.seen[agent.name] = workers

    async def run_job(self, agent: Agent) -> None:
        """Claim a worker, and make it free again."""
        job = f"job-{agent.random.getrandbits(32)}"
        applied = await agent.ask(Write(Claim("h100", job)))
        assert self.outcomes[applied.index] == applied
        if applied.ok:
            self.counts["claims"] += 1
            assert applied.value.job == job
            with suppress(Refused):  # the worker may be gone
                await agent.do(Offer(Worker(applied.value.name, "h100")))


@pytest.mark.parametrize("seed", [4])
def test_the_example_survives_the_faults_of_the_registry_simulator(seed):
    """They include pauses and jumps of clocks. In the end, just the living workers are listed."""
    observer, lan = Observer(), Lan()

    async def run_jobs(agent: Agent) -> None:
        while not trial.workload.stopped:
            with suppress(Unavailable, Indeterminate):
                await observer.run_job(agent)
            await trio.sleep(agent.random.uniform(0.1, 0.5))

    with deterministic(seed), quiet():
        world = World(Random(seed), config=config_of, watchers={lan: observer})
        sites, unused = world.within(lan), Invariants(lambda: world.now)
        trial = Trial(world, lan, sites, unused, Workload(world, sites, unused))
        for site in sites.values():
            site.features = [GPUS]
            site.scripts.append(run_jobs if site.is_server else observer.stay_listed)
        try:
            trial.run_faults(40.0)
            world.run(20.0)
            world.kill(sites["c3"])
            world.run(30.0)
            tables = {sites[name].agent.replica.store[WORKERS].all() for name in lan.servers}
        finally:
            for site in sites.values():
                world.kill(site)

    assert tables == {observer.seen["c1"]} == {observer.seen["c2"]}
    assert [one.name for one in observer.seen["c1"]] == ["c1", "c2"]
    assert observer.counts["claims"]
