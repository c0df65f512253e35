"""A server that has lost its disk is replaced by one with another name, in the middle of faults.

Servers that return under their own names are part of every sweep (the fault "wiped disk").
"""

from __future__ import annotations

from random import Random

import pytest
from attrs import define, evolve

from quorum._config import Config, Tuning
from quorum._core.events import MembersProposed
from quorum._core.messages import Members
from tests.simulation.raft.world.faults import Faults, Pace
from tests.simulation.raft.world.machines import ListsWorkload
from tests.simulation.raft.world.nemesis import Nemesis
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.trace import Trace
from tests.simulation.raft.world.trial import Trial
from tests.simulation.raft.world.world import World

pytestmark = pytest.mark.long

VOTERS = ("n1", "n2", "n3")
SPARES = ("n4", "n5", "n6", "n7")


@define
class DiskLoss(Nemesis):
    """Takes a disk from time to time, and does what an operator would do then."""

    lost: Node | None = None
    taken: int = 0
    replaced: int = 0

    def begin(self) -> None:
        """Schedule the usual faults, and the loss of disks."""
        super().begin()
        self.world.after(self.world.config.election_timeout * 5, self._watch)

    def _watch(self) -> None:
        if not self.active:
            return
        if self.lost is None:
            self._lose_disk()
        else:
            self._replace(self.lost)
        pause = self.world.config.election_timeout
        self.world.after(pause * self.world.random.random(), self._watch)

    def _lose_disk(self) -> None:
        world = self.world
        names = self._active().voters
        node = world.nodes[world.random.choice(names)]
        if self.replaced < len(SPARES):
            node.frozen = True  # it is not started again
            world.crash(node, "disk lost")
            self.lost, self.taken = node, self.taken + 1

    def _replace(self, lost: Node) -> None:
        """Ask for what `Server.replace_member` asks for, until it is done."""
        world = self.world
        spare, members = SPARES[self.replaced], self._active()
        if spare in members.voters and lost.id not in members.everyone and not members.joint:
            self.lost, self.replaced = None, self.replaced + 1
            return
        if lost.id in members.voters and world.leader is not None and not members.joint:
            wanted = evolve(
                members,
                voters=[name for name in members.voters if name != lost.id],
                learners=(*members.learners, spare),
                joining=(*members.joining, spare),
            )
            self._tag -= 1
            world.post(world.nodes[world.leader], MembersProposed(self._tag, wanted))

    def _active(self) -> Members:
        views = self.world.observer.views
        newest = max(sorted(views), key=lambda name: views[name].commit)
        chain = views[newest].log.configurations
        return [found for at, found in chain if at <= views[newest].commit][-1]

    def freeze(self) -> list[Node]:
        """Repair what can be repaired: not a disk that is gone."""
        gone = [node for node in self.world.nodes.values() if node.frozen]
        whole = [node for node in super().freeze() if node not in gone]
        for node in gone:
            node.frozen = True
            if node.up:
                self.world.crash(node, "disk lost")
        return whole


def trial(seed: int, *, steps: int) -> tuple[Trial, DiskLoss]:
    random = Random(seed)
    config = Config(tail_entries=5, tuning=Tuning(snapshot_entries=50))
    world = World(
        random,
        members=Members(voters=VOTERS),
        spares=SPARES,
        config=config,
        faults=Faults(timed=("crash", "partition"), interval=2.0, loss=0.05),
        pace=Pace.draw(random, config.election_timeout),
        workload=ListsWorkload.draw(random),
        trace=Trace(keep=False),
    )
    disk_loss = DiskLoss(world)
    return Trial(seed, steps, len(VOTERS), world, disk_loss), disk_loss


def test_a_new_server_in_place_of_one_that_lost_its_disk_loses_nothing():
    """Several disks are lost in turn, during crashes and partitions."""
    replaced = 0
    for seed in range(1, 9):
        simulation, disk_loss = trial(seed, steps=4000)
        report = simulation.report()
        assert [] == report.violations, str(report.violations[0])
        replaced += disk_loss.replaced
    assert replaced > 8
