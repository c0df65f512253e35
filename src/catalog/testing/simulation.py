"""`simulate`: runs features and their users under faults that a seed determines."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from random import Random
from typing import Final, TypeAlias

import trio
from trio.testing import MockClock

from catalog.errors import Indeterminate, Unavailable
from catalog.node.feature import Feature
from catalog.node.running import RunningNode
from catalog.testing.cluster import Cluster, Configure, open_cluster
from quorum.testing.runner import SEED, SimulationFailed
from quorum.testing.scheduling import seeded
from quorumkit.system import require_real_threads

PAUSE_SECONDS: Final = (0.05, 1.0)
"""The range of the pause between two repetitions of a workload."""
FAULT_SECONDS: Final = (0.2, 4.0)
"""The range of the time between two faults."""
CALM_SECONDS: Final = 20.0
"""The time without faults before the last checks, in which gossip and the autopilot converge."""

Work: TypeAlias = Callable[[RunningNode], Awaitable[object]]


def simulate(
    *features: Feature,
    workload: Work,
    outcome: Work | None = None,
    seeds: Iterable[int] = range(3),
    seconds: float = 30.0,
    servers: int = 3,
    clients: int = 2,
    configure: Configure = lambda config: config,
) -> Counter[str]:
    """Run features in clusters whose nodes crash, restart, lose messages and are partitioned.

    All replicas must have the same state at the same index, also after they restored a snapshot.
    Commands, queries and tasks must not raise unexpected exceptions. After the faults, all nodes
    must run again, and all servers must catch up.

    Args:
        features: those of every node.
        workload: the work of an application, which every node repeats. It raises (`assert`) if a
            result is impossible. `Unavailable` and `Indeterminate` only end one repetition. It must
            take its random numbers from `node.random`.
        outcome: checks the state at the end of each run, after the workloads; it gets the leader.
        seeds: one run each; a run takes a few seconds. `SIMULATE_SEED` in the environment
            replaces them.
        seconds: virtual seconds of faults in each run.
        servers: see `open_cluster`, also for `clients` and `configure`.
        clients: the number of other members.
        configure: takes the settings of a node, and returns those to use.

    Returns:
        The numbers of `completed` and `interrupted` workloads, and of each kind of fault.

    Raises:
        SimulationFailed: the run of a seed failed; its error is the cause.

    """
    require_real_threads()
    if trio.lowlevel.in_trio_run():
        raise RuntimeError("simulate runs an event loop: call it from `def`, not `async def`")
    counts: Counter[str] = Counter()

    async def play(seed: int) -> None:
        run = _Run(workload, Random(seed), counts)
        async with open_cluster(
            *features,
            servers=servers,
            clients=clients,
            seed=seed,
            configure=configure,
            application=run.work,
        ) as cluster:
            await run.disturb(cluster, seconds)
            if outcome is not None:
                await outcome(await cluster.leader())

    for seed in (int(os.environ[SEED]),) if SEED in os.environ else seeds:
        try:
            with seeded(seed):
                trio.run(play, seed, clock=MockClock(autojump_threshold=0))
        except Exception as error:
            text = f"seed {seed}: {error!r}\n  repeat it with {SEED}={seed} in the environment"
            raise SimulationFailed(text) from error
    if not counts["completed"]:
        raise SimulationFailed(f"no workload was completed, so nothing was tested: {dict(counts)}")
    return counts


class _Run:
    """The workloads and the faults of one seed."""

    def __init__(self, workload: Work, random: Random, counts: Counter[str]) -> None:
        self._workload = workload
        self._random = random
        self._counts = counts
        self._working = True

    async def work(self, node: RunningNode) -> None:
        """Repeat the workload on a node until the faults end."""
        while self._working:
            try:
                await self._workload(node)
                self._counts["completed"] += 1
            except (Unavailable, Indeterminate):
                self._counts["interrupted"] += 1
            await trio.sleep(self._random.uniform(*PAUSE_SECONDS))

    async def disturb(self, cluster: Cluster, seconds: float) -> None:
        """Inject faults for some time; then repair everything, and wait until all is calm."""
        names = sorted(cluster.nodes)
        async with trio.open_nursery() as restarts:
            until = trio.current_time() + seconds
            while trio.current_time() < until:
                await trio.sleep(self._random.uniform(*FAULT_SECONDS))
                self._inject(cluster, names, restarts)
            self._working = False
            cluster.heal()
        for name in names:
            await cluster.start(name)
        await trio.sleep(CALM_SECONDS)
        await cluster.settle()

    def _inject(self, cluster: Cluster, names: list[str], restarts: trio.Nursery) -> None:
        random = self._random
        leaders = [server.node.name for server in cluster.servers if server.raft.is_leader]
        victim = random.choice(leaders if leaders and random.random() < 0.4 else names)
        fault = random.choice(
            ("crashes", "crashes", "partitions", "partitions", "losses", "repairs")
        )
        self._counts[fault] += 1
        if fault == "repairs" or random.random() < 0.5:
            cluster.heal()
        if fault == "crashes":
            restarts.start_soon(_restart, cluster, victim, random.uniform(0.0, 10.0))
        elif fault == "partitions":
            cluster.partition(victim, random.choice(names), one_way=random.random() < 0.3)
        elif fault == "losses":
            cluster.lose(random.uniform(0.0, 0.2))


async def _restart(cluster: Cluster, name: str, seconds: float) -> None:
    await cluster.crash(name)
    await trio.sleep(seconds)
    cluster.start_soon(name)
