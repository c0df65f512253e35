"""Rolling upgrades in the simulator: replicas never disagree, whatever breaks meanwhile."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve

from quorum._core.events import MembersProposed, Proposed, UpgradeProposed
from quorum._core.extensions import versions
from quorum._machine.state_machine import StateMachine
from quorum.core import Entry
from quorum.errors import MachineTooOld
from quorum.lowlevel import CommandMachine, Members
from tests.simulation.raft.world.faults import Faults, Pace, draw_config
from tests.simulation.raft.world.machines import Workload
from tests.simulation.raft.world.nemesis import Nemesis
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.trace import Trace
from tests.simulation.raft.world.world import World

STEPS = 3000


class Release(CommandMachine):
    """A sum; from version 2 on a command counts twice, from version 3 on three times."""

    version = 1

    def __init__(self) -> None:
        self.sum, self.rules = 0, 1

    def upgrade(self, version: int) -> None:
        """Go by these rules."""
        self.rules = version

    def command(self, entry: Entry) -> tuple[int, int]:
        """Add; the result shows the rules, too."""
        self.sum += self.rules * int(entry.payload)
        return self.sum, self.rules

    def snapshot(self) -> bytes:
        """The sum; the rules are in the snapshot's mark."""
        return b"%d" % self.sum

    def restore(self, snapshot: bytes) -> None:
        """The inverse."""
        self.sum = int(snapshot)


def made(version: int) -> StateMachine:
    machine = Release()
    machine.version = version
    return machine


def rolled(seed: int) -> tuple[World, list[int]]:
    """A run in which servers come back from crashes with newer releases; versions seen applied."""
    random = Random(seed)
    releases = [1]
    workload = Workload(lambda: made(releases[-1]), lambda chance: b"%d" % chance.randrange(9))
    config = draw_config(random)
    faults = Faults(timed=("crash", "partition", "pause", "transfer"), interval=2.0, loss=0.05)
    world = World(
        random,
        members=Members(voters=("n1", "n2", "n3")),
        config=config,
        faults=faults,
        pace=Pace.draw(random, config.election_timeout),
        workload=workload,
        trace=Trace(keep=False),
    )
    tags = iter(range(-1_000_000, 0))

    def act() -> None:
        if world.leader is not None:
            leader = world.nodes[world.leader]
            world.post(leader, Proposed(next(tags), (workload.command(random),)))
            world.post(leader, UpgradeProposed(next(tags), random.randint(2, 3)))
        world.after(config.election_timeout * random.random(), act)

    act()
    Nemesis(world).begin()
    world.after(config.election_timeout * 5, releases.append, 2)
    world.after(config.election_timeout * 15, releases.append, 3)
    while world.steps < STEPS:
        world.advance()
    results = world.observer.results()
    return world, [results[index][1] for index in sorted(results)]


@pytest.mark.long
def test_replicas_switch_versions_together_during_restarts():
    """The observer compares every result; the version increases, and never decreases."""
    reached = []
    for seed in range(1, 13):
        _, rules = rolled(seed)
        assert rules == sorted(rules)
        reached += rules
    assert {1, 2, 3} == set(reached)


def test_an_upgrade_without_the_version_check_stops_a_server(monkeypatch: pytest.MonkeyPatch):
    """Without the check a server receives a version that it does not support."""
    monkeypatch.setattr(versions, "_describe_outdated_members", lambda *_: "")
    with pytest.raises(MachineTooOld):
        [rolled(seed) for seed in range(1, 13)]


class WorldWithOldServer(World):
    """The server "old" runs version 1, and exits when the log needs more."""

    def start(self, node: Node) -> None:
        self._choose_release(node)
        super().start(node)

    def _work(self, node: Node) -> None:
        self._choose_release(node)
        try:
            super()._work(node)
        except MachineTooOld:
            self.crash(node, "too old")

    def _choose_release(self, node: Node) -> None:
        self.workload = evolve(self.workload, machine=lambda: made(1 if node.id == "old" else 2))


def joined_after_upgrade(seed: int) -> tuple[int, set[str]]:
    """Return how often the old server has exited, and all that were voters at any step."""
    random = Random(seed)
    config, spares = draw_config(random), ("new", "old")
    world = WorldWithOldServer(
        random,
        members=Members(voters=("n1", "n2", "n3")),
        spares=spares,
        config=config,
        faults=Faults(timed=("crash", "partition", "transfer"), interval=4.0, loss=0.05),
        pace=Pace.draw(random, config.election_timeout),
        workload=Workload(Release, lambda _: b"1"),
        trace=Trace(keep=False),
    )
    tags, voters = iter(range(-1_000_000, 0)), set[str]()

    def act() -> None:
        if world.leader is not None and (leader := world.nodes[world.leader]).core:
            now = leader.core.statistics()
            if now.version == 1:
                world.post(leader, UpgradeProposed(next(tags), 2))
            elif "old" not in now.members.everyone:
                members = evolve(now.members, learners=spares, joining=spares)
                world.post(leader, MembersProposed(next(tags), members, now.members_index))
        world.after(config.election_timeout * random.random(), act)

    act()
    Nemesis(world).begin()
    while world.steps < STEPS:
        world.advance()
        if world.leader is not None and (core := world.nodes[world.leader].core):
            voters.update(core.statistics().members.voters)
    return world.counts["too old"], voters


@pytest.mark.long
def test_no_leader_promotes_a_server_that_is_too_old():
    """Such servers exit, and some runs promote a new server that is recent enough."""
    exits, voters = zip(*map(joined_after_upgrade, range(1, 5)), strict=True)
    assert any(exits)
    assert {"n1", "n2", "n3", "new"} == set().union(*voters)
