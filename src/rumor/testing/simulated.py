"""`simulate` runs your application on clusters with random faults.

Each member is an agent of `open_agent` on a network in memory, in virtual time, with an application
of yours. First there are crashes and partitions. Then the network heals and most members run again:
now your applications must converge, and stay converged.

To make runs repeatable, a seeded generator decides the order of runnable tasks. trio has no public
interface for that, so `seeded` uses the same private names as pytest-trio.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from random import Random
from typing import Generic, Protocol, TypeVar

import trio
import trio.testing
from attrs import define, field
from trio._core import _run

from quorumkit.system import require_real_threads
from rumor.config import Config
from rumor.core.messages import Address, Name
from rumor.errors import RumorError
from rumor.trio.agent import Agent
from rumor.trio.memory import MemoryNetwork
from rumor.trio.opening import open_agent

SEED = "SIMULATE_SEED"
"""The environment variable by which one seed is repeated."""

SETTLING = 100.0
"""Applications must converge within this many fault-free periods plus three push-pull intervals."""

REST = 10
"""Consecutive periods for which they must agree."""

SHOWN_FAULTS_MAX = 20
"""The number of recent faults that an error message lists."""


class SimulationFailed(AssertionError):
    """A run found a violation; the message describes it and says how to repeat the run."""


class Application(Protocol):
    """The application of one member; each restart creates a new one."""

    async def run(self, agent: Agent) -> object:
        """Run until cancelled; returning earlier is allowed."""
        ...


A = TypeVar("A", bound=Application)


def simulate(
    application: Callable[[], A],
    *,
    outcome: Callable[[Mapping[Name, A]], object],
    seeds: Iterable[int] = range(10),
    members: int = 5,
    periods: float = 60.0,
    config: Config | None = None,
) -> None:
    """Run an application on clusters with faults, and check that it converges after them.

    Args:
        application: makes an application; it is called each time a member starts.
        outcome: gets the applications of the running members by name, and raises (`assert`) unless
            they have converged. It is called repeatedly after the faults have ended, and must pass
            for several periods in a row.
        seeds: one run each; a run takes some hundred milliseconds.
        members: the number of members.
        periods: the duration of the faults, in protocol periods (`Config.probe_interval`).
        config: the agents' settings; `Config.local()` by default.

    Raises `SimulationFailed` for the first seed that fails. An exception from an application fails
    the run too, unless it is one of rumor's own errors.

    """
    require_real_threads()
    if trio.lowlevel.in_trio_run():
        raise RuntimeError("simulate runs a loop of its own: call it from `def`, not `async def`")
    for seed in (int(os.environ[SEED]),) if SEED in os.environ else seeds:
        run = _Run(application, outcome, members, periods, config or Config.local(), Random(seed))
        with seeded(seed), quiet():
            trio.run(run.play, clock=trio.testing.MockClock(autojump_threshold=0))
        if run.problem is not None:
            raise SimulationFailed(_describe_failure(seed, run)) from run.problem


@define
class _Run(Generic[A]):
    """One seed's cluster."""

    application: Callable[[], A]
    outcome: Callable[[Mapping[Name, A]], object]
    members: int
    periods: float
    config: Config
    random: Random
    problem: Exception | None = None
    """The violation that this run found."""
    faults: list[str] = field(factory=list)
    """The faults so far, one line for each."""
    _network: MemoryNetwork = field(init=False)
    _addresses: dict[Name, Address] = field(init=False)
    _running: dict[Name, A] = field(factory=dict)
    _agents: dict[Name, Agent] = field(factory=dict)
    _scopes: dict[Name, trio.CancelScope] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self._network = MemoryNetwork(self.random, loss=self.random.choice((0.0, 0.05, 0.3)))
        self._addresses = {f"m{n}": (f"10.0.0.{n}", 7946) for n in range(1, self.members + 1)}

    async def play(self) -> None:
        """Inject faults and then stop them, until a violation is found."""
        async with trio.open_nursery() as nursery:
            for name in self._addresses:
                nursery.start_soon(self._live, name, nursery)
            await trio.sleep(self.config.probe_interval)
            await self._inject_faults(nursery)
            await self._converge(nursery)
            nursery.cancel_scope.cancel()

    # Members.

    async def _live(self, name: Name, nursery: trio.Nursery) -> None:
        """Run one process of a member, from its start to its crash."""
        address = self._addresses[name]
        seeds = [other for other in list(self._addresses.values())[:2] if other != address]
        with trio.CancelScope() as self._scopes[name]:
            async with open_agent(
                name,
                bind=address,
                seeds=seeds,
                config=self.config,
                open_port=self._network.open_port,
                random=Random(self.random.getrandbits(64)),
            ) as agent:
                self._agents[name] = agent
                application = self._running[name] = self.application()
                try:
                    await application.run(agent)
                except Exception as error:  # noqa: BLE001 - whatever it raises is a finding
                    if not is_expected(error):
                        self.problem = error
                        nursery.cancel_scope.cancel()
                await trio.sleep_forever()

    def _crash(self, name: Name) -> None:
        self._record_fault(f"{name} crashes")
        del self._running[name]
        self._scopes.pop(name).cancel()

    def _start(self, name: Name, nursery: trio.Nursery) -> None:
        self._record_fault(f"{name} starts again")
        nursery.start_soon(self._live, name, nursery)

    def _record_fault(self, fault: str) -> None:
        self.faults.append(f"{trio.current_time():8.2f} s  {fault}")

    # Faults.

    async def _inject_faults(self, nursery: trio.Nursery) -> None:
        """Inject crashes, restarts and partitions, one after the other."""
        period = self.config.probe_interval
        end = trio.current_time() + self.periods * period
        while trio.current_time() < end:
            name = self.random.choice(list(self._addresses))
            match self.random.choice(("life", "life", "cut", "heal")):
                case "life" if name in self._running:
                    if self.random.random() < 0.3:
                        self._record_fault(f"{name} leaves")
                        with suppress(RumorError):
                            await self._agents[name].leave()
                    self._crash(name)
                case "life":
                    self._start(name, nursery)
                case "cut":
                    side = [each for each in self._addresses if self.random.random() < 0.5]
                    self._record_fault(f"{', '.join(side) or 'nobody'} cut off from the others")
                    self._network.cut([self._addresses[each] for each in side])
                case _:
                    self._record_fault("the network is whole")
                    self._network.heal()
            await trio.sleep(period * self.random.expovariate(0.2))

    async def _converge(self, nursery: trio.Nursery) -> None:
        """Restart all members except perhaps one; they must converge and stay converged."""
        self._network.heal()
        self._network.loss = 0.0
        away = self.random.choice([None, *self._addresses])
        for name in self._addresses:
            if name in self._running and name == away:
                self._crash(name)
            elif name not in self._running and name != away:
                self._start(name, nursery)
        self._record_fault(f"all is calm, {away or 'nobody'} stays away")
        period = self.config.probe_interval
        limit = trio.current_time() + SETTLING * period + 3 * self.config.exchange_interval
        held = 0
        while held < REST and (held or trio.current_time() < limit):
            await trio.sleep(period)
            self.problem = self._disagrees()
            held = 0 if self.problem else held + 1

    def _disagrees(self) -> Exception | None:
        """Return the error of the user's check for the present state."""
        try:
            self.outcome(dict(self._running))
        except Exception as error:  # noqa: BLE001 - whatever it raises is the answer
            return error
        return None


def is_expected(error: Exception) -> bool:
    """Return true for errors that an application must expect while there are faults."""
    if isinstance(error, ExceptionGroup):
        return all(map(is_expected, error.exceptions))
    return isinstance(error, RumorError | trio.TooSlowError)


def _describe_failure(seed: int, run: _Run[A]) -> str:
    """Return the error message: the violation, the recent faults, and how to repeat the run."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    again = f"python -m pytest '{test}'" if test else f"python {' '.join(sys.argv)}"
    lines = "\n".join(f"    {line}" for line in run.faults[-SHOWN_FAULTS_MAX:])
    return (
        f"seed {seed}: {type(run.problem).__name__}: {run.problem}\n{lines}\n"
        f"  repeat it: {SEED}={seed} {again}"
    )


@contextmanager
def quiet() -> Iterator[None]:
    """Suppress rumor's warnings, which the injected faults would cause."""
    log = logging.getLogger("rumor")
    level = log.level
    log.setLevel(logging.ERROR)
    try:
        yield
    finally:
        log.setLevel(level)


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Have trio loops schedule their tasks alike in each run with this seed."""
    state, sorts = _run._r.getstate(), _run._ALLOW_DETERMINISTIC_SCHEDULING  # noqa: SLF001
    setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)  # noqa: B010 - it is final
    _run._r.seed(seed)  # noqa: SLF001
    try:
        yield
    finally:
        setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", sorts)  # noqa: B010
        _run._r.setstate(state)  # noqa: SLF001
