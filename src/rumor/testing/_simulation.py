"""`simulate`: runs an application on real agents, under faults that a seed determines.

Each member runs a real agent and your application, on an in-memory network and in virtual time. A
run starts with crashes and partitions. Then the network heals and most members restart, after which
the applications must converge and stay converged.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Generic, Protocol, TypeVar

import trio

from quorumkit._simulation.faults import describe_partition, inject_faults
from quorumkit._simulation.run import Run, describe, run_check
from quorumkit._simulation.seeds import require_valid, run_seeds
from quorumkit._tasks.nursery import background_tasks
from rumor._config import Config
from rumor._core.messages import Name
from rumor._errors import AgentClosed, JoinFailed, KeysIncomplete, NotFailed, Overloaded, RumorError
from rumor._trio.agent import Agent
from rumor._trio.memory import MemoryNetwork
from rumor._trio.opening import open_agent

EXPECTED: Final = (AgentClosed, JoinFailed, KeysIncomplete, NotFailed, Overloaded)
"""The errors that a correct call may raise because of a fault."""

CONFIG: Final = Config.local()
"""The default settings."""

FAULT_PERIODS: Final = 60
"""Protocol periods for which the faults last, by default."""

INTERVAL_PERIODS: Final = 5
"""The usual number of periods between two faults."""

CONVERGENCE_PERIODS: Final = 100.0
"""Applications must converge within this many fault-free periods plus three push-pull intervals."""

STABLE_PERIODS: Final = 10
"""Consecutive periods for which they must agree."""


class Application(Protocol):
    """The application of one member; each restart creates a new one."""

    async def run(self, agent: Agent) -> object:
        """Run until cancelled; returning earlier is allowed."""
        ...


A = TypeVar("A", bound=Application)


def simulate(
    application: Callable[[], A],
    *,
    outcome: Callable[[Mapping[Name, A]], object] | None = None,
    seeds: Iterable[int] = range(10),
    seconds: float | None = None,
    members: int = 5,
    config: Config = CONFIG,
) -> Counter[str]:
    """Run an application on members that crash, leave, lose datagrams and are partitioned.

    Args:
        application: creates an application each time a member starts. Its `run` is the workload: it
            raises (`assert`) if an invariant is violated. After `AgentClosed`, `JoinFailed`,
            `KeysIncomplete`, `NotFailed`, `Overloaded` or `trio.TooSlowError`, even from a nursery,
            a new application takes its place.
        outcome: receives the applications of the running members by name; raises or returns False
            unless they have converged. It is called repeatedly after the faults are healed, and
            must pass for several periods in a row.
        seeds: the random seeds, one per run. The `SIMULATE_SEED` environment variable overrides
            them.
        seconds: virtual seconds of faults in each run; by default 60 times `Config.probe_interval`.
        members: the number of members.
        config: the settings of the agents; `Config.local()` by default.

    Returns:
        Counts of `runs`; of `completed` applications, which returned or ran to the end, and
        `interrupted` ones; and of `crashes`, `leaves`, `restarts`, `partitions`, `losses` and
        `repairs` of the network.

    Raises:
        SimulationFailed: a run failed, in which case the remaining seeds are skipped; or no
            application completed in any run.

    """
    duration = FAULT_PERIODS * config.probe_interval if seconds is None else seconds
    require_valid(seconds=duration, members=members)

    async def play(run: Run) -> None:
        async with background_tasks() as nursery:
            cluster = _Cluster(run, nursery, application, members, config)
            for name in cluster.names:
                await cluster.restart(name)
            interval = INTERVAL_PERIODS * config.probe_interval
            await inject_faults(run, cluster, cluster.names, seconds=duration, interval=interval)
            await cluster.converge(outcome or (lambda _running: None))

    return run_seeds(play, seeds, expected=EXPECTED)


class _Cluster(Generic[A]):
    """The members of one run; a `Target` for faults."""

    def __init__(
        self,
        run: Run,
        nursery: trio.Nursery,
        application: Callable[[], A],
        size: int,
        config: Config,
    ) -> None:
        self._run = run
        self._nursery = nursery
        self._application = application
        self._config = config
        self._network = MemoryNetwork(run.draw_random())
        self._addresses = {
            f"m{n}": (f"10.0.{n // 256}.{n % 256}", 7946) for n in range(1, size + 1)
        }
        self.names = list(self._addresses)
        self._running: dict[Name, A] = {}
        self._processes: dict[Name, tuple[Agent, trio.CancelScope, trio.Event]] = {}

    async def converge(self, outcome: Callable[[Mapping[Name, A]], object]) -> None:
        """Perhaps stop one member for good; the others must converge and stay converged."""
        run = self._run
        period = self._config.probe_interval
        if len(self.names) > 1 and (victim := run.random.choice([None, *self.names])):
            run.note_fault("crashes", f"{victim} crashes, and stays away")
            await self.crash(victim)
        limit = (
            trio.current_time()
            + CONVERGENCE_PERIODS * period
            + 3 * self._config.tuning.exchange_interval
        )
        stable_periods = 0
        error = None
        earlier = run.interruption
        while stable_periods < STABLE_PERIODS and (stable_periods or trio.current_time() < limit):
            await trio.sleep(period)
            error = await run_check(outcome, dict(self._running))
            stable_periods = 0 if error else stable_periods + 1
        if error is not None:
            text = f"Outcome: {describe(error)}"
            if (ended := run.interruption) is not None and ended is not earlier:
                text += f"\n  even after the faults an application ended with {describe(ended)}"
            run.fail(text, error)
        await run.complete_all()

    async def _run_member(self, name: Name, *, task_status: trio.TaskStatus[None]) -> None:
        """Run one process of a member, from its start to its crash."""
        address = self._addresses[name]
        stopped_event = trio.Event()
        with trio.CancelScope() as scope:
            async with open_agent(
                name,
                bind=address,
                join=[other for other in list(self._addresses.values())[:2] if other != address],
                config=self._config,
                open_port=self._network.open_port,
                random=self._run.draw_random(),
            ) as agent:
                self._processes[name] = agent, scope, stopped_event
                task_status.started()
                work = partial(self._run_application, name, agent)
                while await self._run.attempt(work) == "interrupted":  # noqa: ASYNC110 - a pause
                    await trio.sleep(self._config.probe_interval)
                await trio.sleep_forever()
        stopped_event.set()

    def _run_application(self, name: Name, agent: Agent) -> Awaitable[object]:
        application = self._application()
        self._running[name] = application
        return application.run(agent)

    # The interface of a `Target`.

    def leaders(self) -> Sequence[Name]:
        return ()

    async def crash(self, name: Name) -> None:
        agent, scope, ended = self._processes.pop(name)
        if self._run.random.random() < 0.3:
            self._run.note_fault("leaves", f"{name} says that it leaves, before it stops")
            with suppress(RumorError):
                await agent.leave()
        scope.cancel()
        await ended.wait()
        self._running.pop(name, None)

    async def restart(self, name: Name) -> None:
        await self._nursery.start(self._run_member, name)

    def partition(self, names: Sequence[Name]) -> str:
        self._network.cut(self._addresses[name] for name in names)
        return describe_partition(names)

    def lose(self, share: float) -> None:
        self._network.loss = share

    def heal(self) -> None:
        self._network.heal()
        self._network.loss = 0.0
