"""Links of limited speed: each entry crosses them about once."""

from __future__ import annotations

from random import Random

import pytest

from quorum import Config
from quorum.core import Proposed
from quorum.lowlevel import Members
from quorum.testing._link_cluster import CommandSet
from tests.mutation.fault_mixes import NARROW_LINKS
from tests.simulation.raft.world import Faults, run
from tests.simulation.raft.world.faults import Pace
from tests.simulation.raft.world.machines import Workload
from tests.simulation.raft.world.trace import Trace
from tests.simulation.raft.world.world import World


def pass_time(world: World, seconds: float) -> None:
    end = world.now + seconds
    while world.now < end:
        world.advance()


@pytest.mark.long
@pytest.mark.parametrize("config", [Config.lan(), Config.wan()], ids=["lan", "wan"])
@pytest.mark.parametrize("missed", [900_000, 3_000_000])
def test_catching_up_at_two_megabits_sends_the_missed_bytes_once(config, missed):
    """The disk takes time, so heartbeats are answered before the entries ahead of them."""
    world = World(
        Random(1),
        members=Members(["a", "b", "c"]),
        config=config,
        faults=Faults(bandwidth=250_000),
        pace=Pace(network=0.04, disk=0.02, apply=0.001, turn=0.0, think=0.0),
        workload=Workload(CommandSet, lambda _: b""),
        trace=Trace(keep=False),
    )
    pass_time(world, 8 * config.election_timeout)
    assert world.leader is not None
    leader = world.nodes[world.leader]
    follower = next(node for node in world.nodes.values() if node is not leader)
    follower.frozen = True
    world.crash(follower, "maintenance")
    world.post(leader, Proposed(1, (bytes(10_000),) * (missed // 10_000)))
    pass_time(world, 15)

    world.network.carried.clear()
    world.start(follower)
    pass_time(world, 15)

    assert follower.applied == leader.applied
    assert missed < world.network.carried[follower.id] < 1.1 * missed


@pytest.mark.parametrize("seed", range(1, 11))
def test_a_cluster_on_low_bandwidth_links_survives_faults(seed):
    """The simulator also checks that no entries are sent while a copy of them is on its way."""
    report = run(seed, steps=1000, **NARROW_LINKS)

    assert report.violations == [], str(report.violations[0])
