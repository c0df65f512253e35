"""Crash detection in the simulator: its speed, its rules, and the faults that can mislead it."""

from __future__ import annotations

from random import Random

import pytest

from rumor import Config
from rumor._core.events import Received
from rumor._core.messages import CRASHED, Dead, Gossip, Health, Suspect
from tests.simulation.gossip.host import Mode
from tests.simulation.gossip.scenarios.failures import measure_crash
from tests.simulation.gossip.scenarios.partition import is_whole
from tests.simulation.gossip.world import World


def settled(names: str = "abcdef", seed: int = 0) -> World:
    """Return a cluster in which each member monitors the next letter."""
    world = World(Random(seed))
    world.start_settled(names)
    world.run(3)
    return world


def reporters(world: World, name: str) -> str:
    """Return the members that list this one as failed."""
    lists = {host.name: host.core.members for host in world.up() if host.core}
    return "".join(
        observer for observer, members in lists.items() if members[name].health is Health.DEAD
    )


def hear(world: World, name: str, update: Suspect | Dead) -> None:
    world.observer.has_closed_streams = True
    world.tell(world.hosts[name], [Received(("10.9.9.9", 1), Gossip(), (update,))])


@pytest.mark.parametrize(("size", "survivors"), [(2, 1), (3, 2), (51, 50), (30, 3)])
def test_all_members_detect_crashes_within_a_second(size, survivors):
    """The time is simulated, and covers single and mass crashes."""
    assert all(measure_crash((size, survivors, seed))[1] < 1 for seed in range(3))


def test_crash_detection_survives_stream_renewals_and_a_proxy_restart():
    """A later crash is still detected quickly."""
    world = settled()
    world.run(130)
    world.stop_proxy("b")
    world.run(2)
    world.network.heal()
    world.run(11)
    world.crash("b")
    world.run(1)
    assert reporters(world, "b") == "acdef"


def test_crash_detection_skips_a_member_that_opts_out():
    """Ordinary probes still find it later."""
    world = settled("abdef")
    world.config = Config(crash_detection=False)
    world.start("c", seeds="a")
    world.run(3)
    for name in "bcd":
        world.crash(name)
    world.run(1)
    assert [reporters(world, name) for name in "bcd"] == ["aef", "", "aef"]
    world.run(30)
    assert reporters(world, "c") == "aef"


def test_a_neighbours_crash_does_not_shorten_a_members_suspicion():
    """Without crash detection, three survivors of five wait nine seconds."""
    for seed in range(5):
        world = settled("abde", seed)
        world.config = Config(crash_detection=False)
        world.start("c", seeds="a")
        world.run(3)
        for name in "bc":
            world.crash(name)
        world.run(9)
        assert [reporters(world, name) for name in "bc"] == ["ade", ""]


def test_refused_connections_alone_start_no_crash_check():
    """Rule 1: the stream is renewed after a minute, just as reject rules isolate the successor."""
    world = settled()
    world.run(56.5)
    world.network.sides, world.network.rejects = {"b": 1}, True
    world.run(3)
    assert world.counts["failed"] == 0


def test_an_ack_cancels_the_crash_check():
    """Rule 2 of crash detection: a member that answers a ping is still running."""
    world = settled()
    world.stop_proxy("b")
    world.run(5)
    assert world.counts["suspected"] == 0


def test_an_isolated_crash_monitor_accuses_nobody():
    """Rule 2: its own firewall resets its stream and rejects everything."""
    world = settled()
    world.close_streams("b")
    world.network.sides, world.network.rejects = {"a": 1}, True
    world.run(3)
    assert world.counts["failed"] == 0


@pytest.mark.parametrize("kind", [Suspect, Dead])
def test_each_receiver_verifies_a_crash_accusation(kind):
    """Rule 3 of crash detection: it pings the suspect before declaring it dead."""
    world = settled()
    hear(world, "e", kind("b", 0, CRASHED))
    world.run(1)
    assert world.counts["failed"] == 0
    assert is_whole(world)


def test_a_dead_message_reaches_a_member_that_missed_the_accusation():
    """Rule 3: the monitor spreads it although it has heard nothing since it accused."""
    world = settled("abc")
    world.crash("b")
    world.run(0.05)
    world.network.sides = {"c": 1}
    world.run(0.53)
    world.network.heal()
    world.run(0.7)
    assert reporters(world, "b") == "ac"


def test_a_refutation_ends_the_crash_check():
    """Rule 4: only the monitor cannot reach its successor, which hears of that from the others."""
    world = settled()
    world.close_streams("b")
    world.network.cuts, world.network.rejects = {("a", "b")}, True
    world.run(5)
    core = world.hosts["b"].core
    assert core is not None
    assert (core.statistics().refutations, world.counts["failed"]) == (1, 0)


def test_a_proxy_that_closes_each_stream_causes_no_redial_storm():
    """Rule 5 of crash detection: redials are rate-limited."""
    world = settled()
    before = world.counts["streams"]
    for _ in range(100):
        world.close_streams("b")
        world.run(0.05)
    assert world.counts["streams"] - before <= 5


def test_a_slow_member_waits_longer_for_the_ack():
    """Rule 7: it has had to refute suspicions, and reads each datagram 0.7 s late."""
    world = settled()
    for incarnation in range(3):
        hear(world, "e", Suspect("e", incarnation, "a"))
    world.hosts["e"].lateness = (0.7, 0.7)
    hear(world, "e", Suspect("b", 0, CRASHED))
    world.run(3)
    assert world.counts["failed"] == 0


def test_a_suspended_member_repeats_its_crash_verification():
    """It has lost the ack and the refutation."""
    world = settled()
    hear(world, "e", Suspect("b", 0, CRASHED))
    world.hold("e", Mode.SUSPENDED)
    world.run(2)
    world.release("e")
    world.run(1)
    assert world.counts["failed"] == 0


def test_a_leave_on_a_lossy_network_is_no_crash():
    """Its streams close too, but nobody reports it as failed."""
    for seed in range(30):
        world = settled(seed=seed)
        world.network.loss = 0.05
        world.leave("b")
        world.run(3)
        assert (world.counts["left"], world.counts["failed"]) == (6, 0)


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_member_whose_proxy_made_it_look_crashed_is_back_within_seconds(is_paused):
    """The proxy also carries its datagrams, or the member is paused while the proxy is down."""
    false_failures = 0
    for seed in range(5):
        world = settled(seed=seed)
        world.stop_proxy("b", with_datagrams=not is_paused)
        if is_paused:
            world.hold("b", Mode.PAUSED)
        world.run(2)
        false_failures += world.counts["failed"]
        world.network.heal()
        world.release("b")
        world.run(3)
        assert is_whole(world)
    assert false_failures


def test_two_members_that_are_rejected_during_a_crash_do_not_mislead_the_majority():
    """To them it looks like a mass crash. Seconds after the rules are gone, they know better."""
    for seed in range(5):
        world = settled(seed=seed)
        world.crash("b")
        world.network.sides, world.network.rejects = {"a": 1, "f": 1}, True
        world.run(1)
        assert [reporters(world, name) for name in "cde"] == ["af"] * 3
        world.network.heal()
        for _ in range(50):
            world.run(0.1)
            assert all(set(reporters(world, name)) <= {"a", "f"} for name in "acdef")
        assert not any(reporters(world, name) for name in "acdef")
