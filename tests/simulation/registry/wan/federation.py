"""One run of several data centres from a seed: phases with different links between them.

In each phase the links between the data centres work, are slow, or are cut: between two data
centres, around one, in one direction, or between single servers. Some data centres also have faults
of their own (`chaos`), which the others must not notice.

At the end all faults are removed. Then each data centre passes its own checks, and all together
those of `wan.invariants`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import combinations, permutations
from math import inf
from random import Random
from typing import Self

from attrs import define, evolve

import rumor
from catalog import AgentConfig, QuorumError
from catalog._agent.wan.route import Wan
from catalog._cluster.membership import Membership
from quorumkit._net.addresses import format_address
from tests.simulation.registry import chaos
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.network import Way, address_of
from tests.simulation.registry.site import Agent, Lan, Site
from tests.simulation.registry.wan.invariants import REUNION_SECONDS, WanInvariants
from tests.simulation.registry.wan.workload import WanWorkload
from tests.simulation.registry.world import World

__all__ = ["Federation", "connect", "joined", "run"]

DELAYS = 0.01, 0.075
"""Seconds from one data centre to another, one way."""
SLOW = 0.15
LOSS = 0.02
LAN_SHARES = 1.0, 1.0
"""Within a data centre, only stragglers are overtaken. Raft's real connections keep the order, and
`Autonomy` relies on that: a follower repeats a write, with backoff, whenever the leader's
`ForwardReply` arrives after the commit. The runs of `chaos` reorder messages freely."""
RAFT = evolve(chaos.RAFT, heartbeat=0.3, election_timeout=1.5)
"""Slower than in a single data centre: most of the work is heartbeats."""
PHASES = 10.0, 30.0, 100.0
"""The durations of a phase in seconds, long enough for gossip to react to the faults."""


def run(
    seed: int,
    *,
    datacenters: int = 2,
    seconds: float = 120.0,
    users: type[WanWorkload] = WanWorkload,
) -> chaos.Report:
    """Run a seed, and return a report with any violation."""
    with deterministic(seed), chaos.quiet():
        federation = Federation.of(Random(seed), datacenters, users)
        invariants = federation.invariants
        report = chaos.report_of(
            seed, federation.world, invariants.observers.values(), lambda: federation.play(seconds)
        )
    report.counts += invariants.counts
    return report


def config_of(name: str, datacenter: str, datacenters: int) -> AgentConfig:
    """Return settings that make everything happen often."""
    config = evolve(chaos.config_of(name, datacenter), raft=RAFT)
    return joined(config, datacenters) if name.startswith("s") else config


def joined(config: AgentConfig, datacenters: int) -> AgentConfig:
    """Return a server's settings for meeting others.

    The first of each data centre has one address, in the next one; no more is needed.
    """
    name, datacenter = config.name, config.datacenter
    following = f"dc{int(datacenter[2:]) % datacenters + 1}"
    seeds = [format_address(address_of("s1", following))] if name == "s1" else []
    public = format_address(address_of(name, datacenter))
    return evolve(
        config,
        server=True,
        bootstrap_expect=1,
        bind_wan=public,
        advertise_wan=public,
        retry_join_wan=seeds,
        gossip_wan=rumor.Config.wan(),
    )


def connect(world: World, datacenters: Sequence[str]) -> None:
    """Create the links between the data centres."""
    for source, target in combinations(datacenters, 2):
        delay = world.random.uniform(*DELAYS)
        for way in ((source, target), (target, source)):
            world.network.ways[way] = Way(delay, (1.0, 1.5), 4.0, LOSS)


@define
class Federation:
    """Data centres whose servers meet."""

    world: World
    trials: Mapping[str, chaos.Trial]
    """By data centre."""
    invariants: WanInvariants
    workload: WanWorkload

    @classmethod
    def of(cls, random: Random, datacenters: int, users: type[WanWorkload] = WanWorkload) -> Self:
        """Create this many data centres, with running users."""
        lans = [Lan(f"dc{number}", clients=("c1", "c2")) for number in range(1, datacenters + 1)]
        observers = {lan.datacenter: Invariants(lambda: world.now, users.REGISTRY) for lan in lans}
        world = World(
            random,
            config=partial(config_of, datacenters=datacenters),
            watchers={lan: observers[lan.datacenter] for lan in lans},
        )
        connect(world, list(observers))
        for datacenter in observers:
            world.network.ways[datacenter, datacenter].shares = LAN_SHARES
        trials = {
            lan.datacenter: chaos.Trial.of(world, lan, observers[lan.datacenter], lan.clients)
            for lan in lans
        }
        invariants = WanInvariants(world, observers, well=dict.fromkeys(observers, 0.0))
        workload = users(invariants)
        workload.install()
        for home, away in permutations(observers, 2):
            trials[away].workload.install_guests(trials[home].sites["c1"], away)
        return cls(world, trials, invariants, workload)

    def play(self, seconds: float) -> None:
        """Run all phases."""
        world = self.world
        for trial in self.trials.values():
            trial.begin()
        world.run(5.0)
        for trial in self.trials.values():
            trial.choose()
        until = world.now + seconds
        while world.now < until:
            self.phase(min(until - world.now, world.random.choice(PHASES)))
        self.calm_down()
        self.check()

    def phase(self, seconds: float) -> None:
        """Run one phase with WAN faults, and local faults in some data centres."""
        world, random = self.world, self.world.random
        self.change_links()
        if random.random() < 0.3:
            self.mistake()
        restless = []
        for trial in self.trials.values():
            if random.random() < 0.3:
                restless.append(trial)
                self.invariants.well[trial.lan.datacenter] = inf
            else:
                self.rest(trial)
        until = world.now + seconds
        while world.now < until:
            world.run(random.uniform(0.2, 4.0))
            self.invariants.look()
            for trial in restless:
                trial.disturb()

    def rest(self, trial: chaos.Trial) -> None:
        """End a data centre's own faults."""
        if self.invariants.well[trial.lan.datacenter] == inf:
            trial.way.heal()
            trial.wake()
            self.invariants.well[trial.lan.datacenter] = self.world.now

    # WAN faults.

    def change_links(self) -> None:
        """Draw new WAN faults."""
        self.clear()
        link_faults: list[Callable[[], None]] = [
            self.clear, self.slow_down, self.sever, self.part, self.mute, self.thin_out,
        ]  # fmt: skip
        link_fault = self.world.random.choice(link_faults)
        link_fault()
        self.invariants.whole = link_fault in (self.clear, self.slow_down)
        self.invariants.counts[f"links: {link_fault.__name__}"] += 1

    def clear(self) -> None:
        """Let everything pass between data centres."""
        self.invariants.change_links()
        self.invariants.whole = True
        for source, target in permutations(self.trials, 2):
            self.world.network.ways[source, target].heal()

    def slow_down(self) -> None:
        """Have the links of one data centre as slow as links may be."""
        slow = self.draw()
        for other in self.trials:
            if other != slow:
                self.world.network.ways[slow, other].delay = SLOW
                self.world.network.ways[other, slow].delay = SLOW

    def sever(self) -> None:
        """Cut off one data centre."""
        self.world.network.cut(self.machines(self.draw()), self.world.sites)

    def part(self) -> None:
        """Cut the link between two of them; others may still reach both."""
        source, target = self.world.random.sample(list(self.trials), 2)
        self.world.network.cut(self.machines(source), self.machines(target))

    def mute(self) -> None:
        """Drop the messages from one data centre to another, or to all others."""
        source, target = self.world.random.sample(list(self.trials), 2)
        others = self.world.random.choice((self.machines(target), tuple(self.world.sites)))
        self.world.network.cut(self.machines(source), others, one_way=True)

    def thin_out(self) -> None:
        """Cut links between single servers, in one direction or both."""
        random, network = self.world.random, self.world.network
        servers = [site for site in self.world.sites.values() if site.joined]
        for source, target in permutations(servers, 2):
            if source.datacenter != target.datacenter and random.random() < 0.2:
                network.cut([source.id], [target.id], one_way=random.random() < 0.5)

    def draw(self) -> str:
        """Draw a data centre."""
        return self.world.random.choice(list(self.trials))

    def machines(self, datacenter: str) -> tuple[str, ...]:
        """Return the machines of a data centre, by their names in the world."""
        return self.trials[datacenter].lan.machines

    def mistake(self) -> None:
        """Let an agent try to join the wrong gossip pools."""
        source, target = self.world.random.sample(list(self.trials), 2)
        site = self.trials[source].sites[self.world.random.choice(("s1", "s2", "s3"))]
        if site.process is not None and site.agent is not None:
            site.process.post(partial(site.agent.nursery.start_soon, join_wrongly, site, target))

    # The quiet phase.

    def calm_down(self) -> None:
        """Heal everything, and see all of them meet again."""
        world = self.world
        self.workload.stopped = True
        for trial in self.trials.values():
            trial.heal()
        self.clear()
        world.run(25.0)  # agents that are leaving or starting finish that
        for trial in self.trials.values():
            trial.wake()
        since = world.now
        while self.invariants.unknown_peers():
            if world.now - since > REUNION_SECONDS:
                raise Violation(
                    "Reunion", f"these do not know all: {self.invariants.unknown_peers()}"
                )
            world.run(1.0)
        self.invariants.counts["seconds until all had met"] += round(world.now - since)
        world.run(max(0.0, chaos.CALM_SECONDS - (world.now - since)))

    def check(self) -> None:
        """Run the checks that need a quiet network."""
        self.invariants.look()
        self.invariants.check_marks()
        for trial in self.trials.values():
            trial.check()


async def join_wrongly(site: Site, other: str) -> None:
    """Confuse LAN and WAN addresses when joining."""
    agent = site.agent
    assert isinstance(agent, Agent)
    with suppress(QuorumError):
        await agent.call(Membership.join_gossip, (format_address(address_of("s1", other)),))
    with suppress(QuorumError):
        await agent.call(Wan.join, (format_address(address_of("s1")),))
