"""Restarts and departures leave no state behind that harms the cluster."""

from __future__ import annotations

from random import Random

import pytest

from rumor._core.effects import SendReply
from rumor._core.events import RequestReceived
from rumor._core.messages import Leave, Push, Suspect
from tests.rumor.core.bench import Bench, only
from tests.simulation.gossip.scenarios.partition import is_whole
from tests.simulation.gossip.world import World

NAMES = [f"pod-{number}" for number in range(10)]


@pytest.mark.long
@pytest.mark.parametrize("pause", [1.0, 5.0, 20.0])
@pytest.mark.parametrize("seed", range(2))
def test_pods_that_restart_one_after_the_other_converge_soon(seed: int, pause: float) -> None:
    """Each is killed and returns at once, with the same name and a new address."""
    world = World(Random(seed))
    world.start_settled(NAMES)
    for name in NAMES:
        world.run(pause)
        world.crash(name)
        world.move(name)
        world.start(name, seeds=NAMES)

    def has_converged() -> bool:
        return is_whole(world) and all(
            host.core and host.core.members[other.name].address == other.address
            for host in world.up()
            for other in world.up()
        )

    assert world.run_until(has_converged, within=300) <= 20


def test_all_members_notice_a_restart_that_is_faster_than_a_probe() -> None:
    """The new process has the same name, address and metadata."""
    world = World(Random(1))
    world.start_settled(NAMES)
    world.crash(NAMES[0])
    world.start(NAMES[0], seeds=NAMES[1:2])
    world.run(2)

    assert (9, 0) == (world.counts["restarted"], world.counts["failed"])


def test_the_health_score_of_the_last_member_recovers() -> None:
    """It has no member left whose answers could lower the score."""
    bench = Bench("a", "b", "c")
    bench.receive_gossip(Suspect("me", 0, "a"))
    bench.run(10)
    assert bench.swim.statistics().health_score > 0
    bench.run(200)
    assert bench.swim.statistics().health_score == 0


def test_departed_members_are_not_sent_to_a_new_member() -> None:
    """The new member would discard them."""
    bench = Bench(*NAMES)
    bench.receive_gossip(*(Leave(name, 0) for name in NAMES[1:]))
    (answer,) = only(SendReply, bench.step(RequestReceived(1, Push((), wanted=None))))

    assert isinstance(answer.reply, Push)
    assert ["me", NAMES[0]] == [peer.name for peer in answer.reply.peers]
