"""`simulate`: runs a registry and its users on real nodes, under faults from a seed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final

import trio
from attrs import frozen

import quorum
from catalog._agent.agent import Agent, LeaderWork
from catalog._registry.standard import Registry
from catalog.errors import Indeterminate, RowLost, SessionLost, Unavailable
from catalog.testing._cluster import Cluster, Configure, MakeRegistry, open_cluster
from quorumkit._simulation.faults import describe_partition, inject_faults
from quorumkit._simulation.run import Run, describe, run_check
from quorumkit._simulation.seeds import SimulationFailed, require_valid, run_seeds

EXPECTED: Final = (Unavailable, Indeterminate, SessionLost, RowLost)
"""The errors that a correct call may raise because of a fault."""
PAUSE_SECONDS: Final = 0.5
"""The usual pause between two repetitions of a workload."""
FAULT_SECONDS: Final = 2.0
"""The usual time between two faults."""
FINISH_SECONDS: Final = 30.0
"""The time that workloads get to end after the faults."""
ONE_WAY_PROBABILITY: Final = 0.3
"""The probability that a partition drops messages in only one direction."""
CALM_SECONDS: Final = 20.0
"""The time without faults before the last checks, in which gossip and the autopilot converge."""


def simulate(
    registry: MakeRegistry = Registry,
    *,
    workload: Callable[[Agent], Awaitable[object]],
    outcome: Callable[[Agent], object] | None = None,
    on_leader: Sequence[LeaderWork] = (),
    seeds: Iterable[int] = range(3),
    seconds: float = 30.0,
    servers: int = 3,
    clients: int = 2,
    configure: Configure = lambda config: config,
) -> Counter[str]:
    """Run a registry on nodes that crash, restart, lose messages and are partitioned.

    All replicas must have the same state at the same index, even after restoring a snapshot.
    Offered methods and tasks must not raise unexpected exceptions. After the faults, all nodes must
    run again, and all servers must catch up.

    Args:
        registry: the replicated class, or a factory for it.
        workload: one round of application work, which every node repeats; a crash cancels it. It
            raises (`assert`) if a result is impossible. `Unavailable`, `Indeterminate`,
            `SessionLost`, `RowLost` and `trio.TooSlowError` abort only the current round, even if
            they come from a nursery. It must take its random numbers from `agent.random`.
        outcome: called at the end of each run with the leader, after the workloads; raises or
            returns False if the state is wrong. It may be async.
        on_leader: see `open_catalog`.
        seeds: the random seeds, one per run. The `SIMULATE_SEED` environment variable overrides
            them.
        seconds: virtual seconds of faults in each run.
        servers: the number of servers.
        clients: the number of other members.
        configure: takes a node's default settings and returns the settings to use.

    Returns:
        Counts of `runs`; of `completed`, `interrupted` and `unfinished` workloads; and of
        `crashes`, `restarts`, `partitions`, `losses` and `repairs` of the network.

    Raises:
        SimulationFailed: a run failed, in which case the remaining seeds are skipped; no workload
            completed; or the registry has commands of its own, and none of them succeeded.
        ValueError: `seconds`, `servers` or `clients` is out of range.

    """
    require_valid(seconds=seconds, servers=servers)
    if clients < 0:
        raise ValueError(f"clients is {clients}, must not be negative")
    succeeded: list[set[str]] = []  # the names of the commands that have succeeded, per server

    async def record_commands(agent: Agent) -> None:
        """Remember the set to which a server adds the name of each command that succeeds."""
        server = await agent.node.wait_server()
        succeeded.append(server.replica._session.machine.succeeded)  # noqa: SLF001

    async def play(run: Run) -> None:
        """Run the workload under the faults of one seed, then let the cluster heal and check it."""

        async def work(agent: Agent) -> None:
            agent.nursery.start_soon(record_commands, agent)
            await run.repeat(partial(workload, agent), pause=PAUSE_SECONDS)

        async with open_cluster(
            registry,
            on_leader=on_leader,
            servers=servers,
            clients=clients,
            seed=run.seed,
            configure=configure,
            application=work,
        ) as cluster:
            await _disturb_and_recover(cluster, run, fault_seconds=seconds)
            if outcome is not None:
                await _check_outcome(cluster, run, outcome)

    counts = run_seeds(play, seeds, expected=EXPECTED)
    succeeded_anywhere = {name for names in succeeded for name in names}
    _require_tested_commands(registry, succeeded_anywhere)
    return counts


async def _disturb_and_recover(cluster: Cluster, run: Run, *, fault_seconds: float) -> None:
    """Inject faults, then restart all nodes, finish the workloads, and let the cluster settle."""
    names = sorted(cluster.nodes)
    target = _Target(cluster, run)
    await inject_faults(run, target, names, seconds=fault_seconds, interval=FAULT_SECONDS)
    for name in names:
        await cluster.start(name)
    calm_until = trio.current_time() + CALM_SECONDS
    await run.finish(grace_seconds=FINISH_SECONDS)
    await trio.sleep_until(calm_until)
    await cluster.settle()


async def _check_outcome(cluster: Cluster, run: Run, outcome: Callable[[Agent], object]) -> None:
    """Call `outcome` with the leader, and fail the run if it raises or returns False."""
    leader = await cluster.leader()
    if error := await run_check(outcome, leader):
        run.fail(f"Outcome: {describe(error)}", error)


def _require_tested_commands(registry: MakeRegistry, succeeded: set[str]) -> None:
    """Raise `SimulationFailed` if the registry has commands of its own, and none has succeeded."""
    commands = quorum.lowlevel.Replicated(registry()).application_commands
    if commands and commands.isdisjoint(succeeded):
        raise SimulationFailed(
            f"none of the registry's own commands succeeded in any run, so they were not tested: "
            f"let the workload call one, such as {min(commands)!r}"
        )


@frozen
class _Target:
    """A cluster as a `Target` for faults."""

    cluster: Cluster
    run: Run

    def leaders(self) -> Sequence[str]:
        return [server.raft.name for server in self.cluster.servers if server.raft.is_leader]

    async def crash(self, name: str) -> None:
        await self.cluster.crash(name)

    async def restart(self, name: str) -> None:
        self.cluster.start_soon(name)

    def partition(self, names: Sequence[str]) -> str:
        """Isolate these nodes, sometimes in only one direction, and return a description."""
        one_way = self.run.random.random() < ONE_WAY_PROBABILITY
        self.cluster.partition(*names, one_way=one_way)
        return describe_partition(names, one_way=one_way)

    def lose(self, share: float) -> None:
        self.cluster.lose(share)

    def heal(self) -> None:
        self.cluster.heal()
