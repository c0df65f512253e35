"""One run from a seed: first faults, then a quiet time, then the checks that need a quiet time.

During the faults servers and clients lose their connections in one or both directions, are paused
or killed, leave and come back; clocks jump; datagrams are lost and duplicated; snapshots are so
frequent that a server that was away receives one. In some runs all disks are slow. Meanwhile users
work (`workload`), and every step is checked (`invariants`).

Then all faults end, all processes run, and users make no more changes. At the end these hold:

``Progress``         A write and a read succeed.
``Convergence``      All servers have the same catalog, and all copies equal it.
``Zombie``           The catalog has no instance that its agent does not have,
``Lost``             and all that it has, with the same states of the checks.
``Gossip``           The health of every node is the one in gossip.
``Abandoned``        Sessions that are no longer renewed have ended.
``Linearizability``  There is an order of all operations that explains the results of all users.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from random import Random
from traceback import format_exception
from typing import Self
from zlib import crc32

import trio
from attrs import define, evolve, field

import quorum
import rumor
from catalog import AgentConfig, Subscription
from catalog._agent.local.difference import catalog_state_of, difference
from catalog._cluster.config.agent import Tuning as AgentTuning
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog._registry.services.checks import Status
from quorum._config import Tuning
from quorumkit._net.addresses import format_address
from tests.simulation.raft.world.linearizability import unexplained
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.network import Way, address_of
from tests.simulation.registry.replicas import Replicas
from tests.simulation.registry.site import Agent, Lan, Site
from tests.simulation.registry.workload import TTL_MAX, Workload
from tests.simulation.registry.world import World
from tests.simulation.settings import draw_autopilot, draw_sync_seconds

__all__ = ["Report", "Trial", "quiet", "report_of", "run"]

RAFT = quorum.Config(
    heartbeat=0.1,
    election_timeout=0.6,
    tail_entries=10,
    command_bytes_max=2 << 20,
    tuning=Tuning(snapshot_entries=40),
)
CALM_SECONDS = 45.0
"""The length of the quiet phase, enough for sessions to expire and for anti-entropy to run."""
PROGRESS_SECONDS = 15.0
CATCH_UP_MILLISECONDS = 100
"""How long the followers may need at the end to apply an entry that the leader has just applied."""


@define
class Report:
    """The result of a run."""

    seed: int
    violations: list[Violation] = field(factory=list)
    counts: Counter[str] = field(factory=Counter)
    seconds: float = 0.0
    """The duration in virtual time."""
    digest: int = 0
    """Equal for equal runs."""


def config_of(name: str, datacenter: str) -> AgentConfig:
    """Return settings that make everything happen often."""
    servers = [format_address(address_of(server)) for server in Lan().servers]
    return AgentConfig(
        name,
        server=name in Lan().servers,
        bootstrap_expect=len(servers) if name in Lan().servers else 0,
        bind=format_address(address_of(name)),
        join=servers,
        retry_join=3600.0,
        datacenter=datacenter,
        cluster="simulated",
        gossip=rumor.Config.local(),
        raft=RAFT,
        autopilot=AutopilotConfig(interval=2.0),
        tuning=AgentTuning(sync_interval=5.0),
    )


def run(seed: int, *, seconds: float = 60.0) -> Report:
    """Run a seed, and return a report with any violation."""
    autopilot = draw_autopilot(Random(f"autopilot {seed}"), seconds_max=10.0)

    def config(name: str, datacenter: str) -> AgentConfig:
        return evolve(config_of(name, datacenter), autopilot=autopilot)

    with deterministic(seed), quiet():
        observer = Invariants(lambda: world.now)
        world = World(Random(seed), config=config, watchers={Lan(): observer})
        for site in world.sites.values():
            site.disk.sync_seconds = draw_sync_seconds(seed)
        trial = Trial.of(world, Lan(), observer)
        return report_of(seed, world, [observer], lambda: trial.play(seconds))


def report_of(
    seed: int, world: World, observers: Iterable[Replicas], play: Callable[[], None]
) -> Report:
    """Run a scenario in a world, shut the world down, and return the report."""
    report = Report(seed)
    try:
        play()
    except Exception as error:  # noqa: BLE001 - whatever it is, a promise is broken
        report.violations.append(violation_of(error))
    for site in world.sites.values():
        with suppress(Exception):  # the first violation is already recorded
            world.kill(site)
    report.counts += world.counts
    for observer in observers:
        report.counts += observer.counts
        report.digest = crc32(observer.reference.state_digest(), report.digest)
    report.seconds = world.now
    return report


def violation_of(error: BaseException) -> Violation:
    """Convert an exception to a violation."""
    if isinstance(error, Violation):
        return error
    if isinstance(error, BaseExceptionGroup):
        found = [violation_of(inner) for inner in error.exceptions]
        return next(
            (violation for violation in found if violation.promise != "Exception"), found[0]
        )
    return Violation("Exception", "".join(format_exception(error, limit=-3)))


@contextmanager
def quiet() -> Iterator[None]:
    """Suppress logging, which would be very verbose under faults."""
    loggers = [logging.getLogger(name) for name in ("catalog", "quorum", "rumor")]
    levels = [logger.level for logger in loggers]
    for logger in loggers:
        logger.setLevel(logging.CRITICAL + 1)
    try:
        yield
    finally:
        for logger, level in zip(loggers, levels, strict=True):
            logger.setLevel(level)


async def write_probe(agent: Agent, done: dict[str, None]) -> None:
    """Write a key, and record its success."""
    with trio.move_on_after(PROGRESS_SECONDS):
        await agent.put(f"probe/{agent.name}", b"")
        done[agent.name] = None


@define
class Trial:
    """The run of one data centre, during and after faults."""

    world: World
    lan: Lan
    sites: Mapping[str, Site]
    observer: Invariants
    workload: Workload
    fault_kinds: Sequence[Callable[[], None]] = ()
    """The kinds of faults in this run."""

    @classmethod
    def of(
        cls, world: World, lan: Lan, observer: Invariants, users: Iterable[str] | None = None
    ) -> Self:
        """Return the trial of a data centre, with users at work: at these agents, or at all."""
        sites = world.within(lan)
        workload = Workload(world, sites, observer)
        workload.install(sites if users is None else users)
        return cls(world, lan, sites, observer, workload)

    def play(self, seconds: float) -> None:
        """Run all phases."""
        self.run_faults(seconds)
        self.world.run(CALM_SECONDS)
        self.check()

    def run_faults(self, seconds: float) -> None:
        """Start the agents, inject faults for some time, and then repair everything."""
        world = self.world
        self.begin()
        world.run(5.0)
        self.choose()
        until = world.now + seconds
        while world.now < until:
            world.run(world.random.uniform(0.2, 4.0))
            self.disturb()
        self.heal()
        world.run(25.0)  # agents that are leaving or starting finish that
        self.wake()

    def begin(self) -> None:
        """Start all agents at nearly the same time."""
        for site in self.sites.values():
            self.world.after(self.world.random.uniform(0.0, 2.0), self.world.start, site)

    def choose(self) -> None:
        """Draw the kinds of faults for this run."""
        fault_kinds: list[Callable[[], None]] = [
            self.cut, self.cut, self.lose, self.freeze, self.freeze, self.jump,
            self.crash, self.crash, self.leave, self.way.heal,
        ]  # fmt: skip
        random = self.world.random
        self.fault_kinds = random.sample(fault_kinds, random.randint(2, len(fault_kinds)))

    def disturb(self) -> None:
        """Inject one fault."""
        self.world.random.choice(self.fault_kinds)()
        if self.world.random.random() < 0.3:
            self.way.heal()

    @property
    def way(self) -> Way:
        """The links between its machines."""
        return self.world.network.ways[self.lan.datacenter, self.lan.datacenter]

    # Faults.

    def random_site(self) -> Site:
        """Draw a machine; servers, and of these the leader, are drawn most."""
        random, leader = self.world.random, self.leader()
        if leader is not None and random.random() < 0.4:
            return leader
        return self.sites[random.choice((*self.lan.servers, *self.sites))]

    def leader(self) -> Site | None:
        """Return a server that considers itself the leader."""
        for site in self.sites.values():
            if site.agent is not None and site.agent.raft is not None and site.agent.raft.is_leader:
                return site
        return None

    def cut(self) -> None:
        """Cut off a machine, or two of them."""
        group = self.random_site().id, self.random_site().id
        one_way = self.world.random.random() < 0.3
        self.world.counts["cuts"] += 1
        self.world.network.cut(group, self.lan.machines, one_way=one_way)

    def lose(self) -> None:
        """Make the network lose, duplicate and delay datagrams."""
        way, random = self.way, self.world.random
        way.loss, way.repeats = random.uniform(0, 0.2), random.uniform(0, 0.2)
        way.delay = random.choice((0.002, 0.01, 0.05))

    def freeze(self) -> None:
        """Pause a process for a while."""
        self.world.counts["pauses"] += 1
        self.world.freeze(self.random_site(), self.world.random.choice((0.5, 2.0, 8.0)))

    def jump(self) -> None:
        """Let a clock jump ahead."""
        self.world.counts["jumps"] += 1
        self.world.jump(self.random_site(), self.world.random.uniform(0.1, 4.0))

    def crash(self) -> None:
        """Kill a process, and start it again later."""
        site = self.random_site()
        if site.process is not None:
            self.world.counts["crashes"] += 1
            self.world.kill(site)
            self.world.after(self.world.random.uniform(0.0, 10.0), self.world.start, site)

    def leave(self) -> None:
        """Let a client leave, and come back."""
        site = self.sites[self.world.random.choice(self.lan.clients)]
        if site.process is not None and site.agent is not None:
            self.world.counts["leaves"] += 1
            agent = site.agent
            site.process.post(lambda: agent.nursery.start_soon(agent.leave))
            self.world.after(self.world.random.uniform(5.0, 20.0), self.world.start, site)

    # The quiet phase.

    def heal(self) -> None:
        """End all faults and all changes by users."""
        self.workload.stopped = True
        self.way.heal()
        for site in self.sites.values():
            site.disk.sync_seconds = 0.0

    def wake(self) -> None:
        """Resume or restart all agents."""
        for site in self.sites.values():
            self.world.thaw(site)
            self.world.start(site)

    def begin_writes(self) -> dict[str, None]:
        """Write a key at every agent; the result collects the agents where it succeeded."""
        done: dict[str, None] = {}
        for site in self.sites.values():
            agent = site.agent
            if agent is None or site.process is None:
                raise Violation("Progress", f"{site.name} does not come up")
            site.process.post(partial(agent.nursery.start_soon, write_probe, agent, done))
            self.world.network.wake(site)
        return done

    def check(self) -> None:
        """Run the final checks."""
        written, deadline = self.begin_writes(), self.world.now + PROGRESS_SECONDS
        while len(written) < len(self.sites) and self.world.now < deadline:
            self.world.run(0.1)
        if len(written) < len(self.sites):
            raise Violation("Progress", f"writes were answered at {list(written)} only")
        agents = [site.agent for site in self.sites.values()]
        assert None not in agents, "all agents are running"
        present = [agent for agent in agents if agent is not None]
        self.check_servers()
        self.check_copies()
        for agent in present:
            self.check_node(agent)
        left = list(self.observer.truth.sessions.rows.scan())
        if left:
            raise Violation("Abandoned", f"{left} are {CALM_SECONDS} s old; TTL <= {TTL_MAX} s")
        key = unexplained(self.workload.history)
        if key is not None:
            raise Violation("Linearizability", f"nothing explains what was seen of {key}")

    def check_servers(self) -> None:
        """All servers have the same catalog.

        Agents store their coordinates every few seconds even in a quiet cluster, so the last entry
        may still be on the way to the followers.
        """
        observer = self.observer
        for _ in range(CATCH_UP_MILLISECONDS):
            if set(observer.positions.values()) == {observer.last_entry}:
                break
            self.world.run(0.001)
        for name in self.lan.servers:
            if (position := observer.positions.get(name)) != observer.last_entry:
                raise Violation("Convergence", f"{name} is at {position}")
            observer.compare(name)

    def check_copies(self) -> None:
        """All copies say what the catalog says."""
        observer = self.observer
        for (name, what), subscription in self.workload.subscriptions.items():
            if isinstance(subscription, Subscription):
                equal = subscription.view.instances == observer.instances(what, observer.index)
            else:
                equal = subscription.view == tuple(
                    observer.truth.keys.entries.starting_with(what).values()
                )
            if not equal:
                raise Violation("Convergence", f"{name} has another copy of {what}")

    def check_node(self, agent: Agent) -> None:
        """The catalog, gossip and the agent say the same of its node."""
        view, local = self.observer.node(agent.name), agent.registrar.local
        todo = difference(local, catalog_state_of(view, local.node.role), outputs=False)
        zombies = [key for key in todo if local.in_raft(key) is None]
        if todo:
            raise Violation(
                "Zombie" if zombies else "Lost", f"{agent.name} has yet to write {todo}"
            )
        assert view is not None
        if view.health is None or view.health.status is not Status.PASSING:
            raise Violation("Gossip", f"{agent.name} is alive, and {view.health}")
