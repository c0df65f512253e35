"""Programs without an agent under faults. `programs` describes them, and lists the invariants.

    python -m tests.simulation registry --without-agents

Throughout a run, programs are stopped, killed and started, and a proxy cuts their connections.

In the first phase the faults are *tolerable*, and no program may notice them. One server at a time
is killed, paused, cut off from the other agents, or cut off from everybody. It is back for some
seconds before the next fault. This phase assumes that no clock jumps, that the other links lose
nothing, and that no program is paused or cut off from the majority. Any of these can exhaust a TTL.

The second phase drops these assumptions, and has the faults of `chaos`, which can also stop a
majority. Instances may then expire and locks may be lost, but all other invariants still hold.

Besides the final checks of `chaos`, a run checks:

``Lingers``   While no server has a fault, a stopped or killed provider is removed within its TTL.
``Hidden``    After the faults, each running provider is listed again.
``Leftover``  After the end of the last provider, the catalog has no running TTL and no `at-` node.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Final
from unittest.mock import patch

from attrs import evolve

from catalog import AgentConfig
from catalog._client import registered
from tests.simulation.registry import chaos
from tests.simulation.registry.invariants import Violation
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.programs import (
    CHECKED,
    UNCHECKED,
    Program,
    ProgramInvariants,
    operate,
)
from tests.simulation.registry.site import Lan, Site
from tests.simulation.registry.world import World

LAN: Final = Lan(clients=("c1",))
RAFT: Final = evolve(chaos.RAFT, heartbeat=0.25, election_timeout=1.0)
"""Heartbeats are rarer than by default, which saves steps. Gossip has its default timeouts."""
PROGRAMS: Final = {"p1": CHECKED, "p2": CHECKED, "p3": UNCHECKED, "p4": UNCHECKED}
"""Each instance has two workers."""
FAULT_SECONDS_MAX: Final = 35.0
"""It exceeds the TTL of a claim, and the time after which the servers end a session."""
RECOVERY_SECONDS: Final = 8.0
"""The time after a server's fault, in which it catches up and its programs reconnect."""
REMOVAL_SECONDS: Final = 12.0
"""The TTL, and the time for a last heartbeat that was under way."""


def run(seed: int, *, seconds: float = 120.0) -> chaos.Report:
    """Run a seed with at least `seconds` of tolerable faults, and report any violation."""
    # The IDs of sessions and holders are random, and decide the order of the tables' rows.
    with (
        deterministic(seed),
        chaos.quiet(),
        patch.object(os, "urandom", Random(seed).randbytes),
        patch.object(registered, "this_process", lambda: "simulated"),
        patch.object(registered, "time_ns", count(1 << 60, 1 << 20).__next__),
    ):
        observer = ProgramInvariants(lambda: world.now)
        world = World(Random(seed), config=_config_of, watchers={LAN: observer})
        return chaos.report_of(seed, world, [observer], partial(Run(world, observer).play, seconds))


def _config_of(name: str, datacenter: str) -> AgentConfig:
    return evolve(chaos.config_of(name, datacenter), gossip=AgentConfig(name).gossip, raft=RAFT)


class Run:
    """The agents and the programs of one seed, and what happens to them."""

    def __init__(self, world: World, observer: ProgramInvariants) -> None:
        self._world, self._random, self._observer = world, world.random, observer
        self._trial = chaos.Trial.of(world, LAN, observer, users=())
        for site in self._trial.sites.values():
            site.scripts.append(partial(operate, observer))
        self._programs = [
            Program(name, LAN, world.network, AgentConfig(name), watch=observer, service=service)
            for name, service in PROGRAMS.items()
        ]
        for program in self._programs:
            world.sites[program.id] = program
            world.network.add(program)

    def play(self, seconds: float) -> None:
        """Run all phases."""
        world = self._world
        self._trial.begin()
        world.run(RECOVERY_SECONDS)
        self._start_programs()
        world.run(RECOVERY_SECONDS)
        until = world.now + seconds
        while world.now < until:
            self._expect_removal()
            self._inject_tolerable_fault()
        self._observer.is_tolerable = False
        self._inject_any_faults(seconds / 4)
        self._observer.check_running_providers()
        self._expect_no_leftovers()
        self._trial.check()

    # Faults of servers.

    def _inject_tolerable_fault(self) -> None:
        world, random = self._world, self._random
        any_server = self._trial.sites[random.choice(LAN.servers)]
        server = random.choice((self._trial.leader() or any_server, any_server))
        faults: dict[str, Callable[[Site], None]] = {
            "crashes": world.kill,
            "pauses": partial(world.freeze, seconds=FAULT_SECONDS_MAX),
            "isolations": lambda site: world.network.cut([site.id], LAN.machines),
            "lost machines": lambda site: world.network.cut([site.id], world.sites),
        }
        world.counts[name := random.choice([*faults])] += 1
        faults[name](server)
        self._disturb_programs(random.uniform(0.0, random.choice((3.0, FAULT_SECONDS_MAX))))
        self._trial.way.heal()
        self._trial.wake()
        world.run(RECOVERY_SECONDS)

    def _inject_any_faults(self, seconds: float) -> None:
        world, random = self._world, self._random
        self._trial.choose()
        until = world.now + seconds
        while world.now < until:
            self._trial.disturb()
            program = random.choice(self._programs)
            if (chance := random.random()) < 0.15:
                world.freeze(program, random.uniform(0.0, 20.0))
            elif chance < 0.3:
                world.network.cut([program.id], LAN.machines, one_way=random.random() < 0.3)
            self._disturb_programs(random.uniform(0.2, 4.0))
        self._trial.heal()
        world.run(25.0)  # as in `chaos`; paused programs resume, too
        self._trial.wake()
        world.run(chaos.PROGRESS_SECONDS)

    # Faults of programs.

    def _start_programs(self) -> None:
        for program in self._programs:
            self._world.start(program)

    def _end(self, program: Program) -> None:
        if self._random.random() < 0.5:
            self._world.counts["programs stopped"] += 1
            program.stop()
        else:
            self._world.counts["programs killed"] += 1
            self._world.kill(program)

    def _disturb_programs(self, seconds: float) -> None:
        """Let time pass, in which programs end, start and lose their connections."""
        world, random = self._world, self._random
        until = world.now + seconds
        while world.now + (pause := random.expovariate(1 / 4)) < until:
            world.run(pause)
            program = random.choice(self._programs)
            if program.process is None:
                world.start(program)
            elif random.random() < 0.3:
                self._end(program)
            else:
                world.counts["connections cut"] += 1
                program.cut_connections()
        world.run(until - world.now)

    # Checks that need time to pass.

    def _expect_removal(self) -> None:
        """End a provider while all servers run."""
        program = self._random.choice(self._programs)
        if (block := program.block) is not None and block.is_open:
            self._end(program)
            self._world.run(REMOVAL_SECONDS)
            if self._observer.has_claim(block):
                raise Violation("Lingers", f"{block} has ended {REMOVAL_SECONDS} s ago")
        self._start_programs()

    def _expect_no_leftovers(self) -> None:
        for program in self._programs:
            self._end(program)
        self._world.run(chaos.CALM_SECONDS)
        truth = self._observer.truth
        nodes = [name for name in truth.services.node_rows if name.startswith("at-")]
        if left := [*nodes, *truth.kept_services.ttls.by_name]:
            raise Violation("Leftover", f"no provider runs, but the catalog has {left}")
