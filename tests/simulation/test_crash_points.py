"""A crash at every moment of a scripted history: before and after each effect of each server."""

from __future__ import annotations

import pytest
from attrs import evolve

from tests.simulation.raft.crash_points import INITIAL_VOTERS, crash_points, play
from tests.simulation.raft.crashes import Crash
from tests.simulation.raft.world.invariants import Violation

SERVERS = (*INITIAL_VOTERS, "d")


def test_the_crash_point_script_covers_every_operation():
    """A quiet run elects, compacts, sends snapshots, changes members and hands over leadership."""
    rig = play()

    counts = rig.observer.counts
    assert 3 == counts["election"] == counts["step-down"] + 1
    assert counts["snapshot taken"] >= 3
    assert counts["active snapshot"] >= 2
    assert counts["joint configuration"] >= 1
    assert rig.observer.commit >= 15
    assert 0 == rig.crashes


@pytest.mark.long
@pytest.mark.parametrize("server", SERVERS)
def test_a_crash_at_any_moment_violates_no_invariant(server):
    """Nothing acknowledged is lost, no vote or term forgotten, and the script comes to its end."""
    points = [point for point in crash_points() if point.server == server]
    covered = 0
    for point in points:
        try:
            covered += play(point).crashes
        except Violation as violation:
            pytest.fail(f"{point}: {violation}")

    assert covered == len(points) > 90


@pytest.mark.long
@pytest.mark.parametrize("server", SERVERS)
def test_a_recovery_that_is_interrupted_is_repeated(server):
    """A server restarts at once, and crashes again within its first three effects.

    The first crash is at every other moment, because neighbours mostly leave the same disk.
    """
    points = [point for point in crash_points() if point.server == server and not point.written]
    points = points[::2]
    twice = 0
    for point in points:
        crash = evolve(point, again=1 + point.moment % 3, down=0.01)
        try:
            twice += play(crash).crashes == 2
        except Violation as violation:
            pytest.fail(f"{crash}: {violation}")

    assert twice == len(points) > 30


def test_a_crash_point_is_deterministic():
    """The rig has no randomness and no real clock, so a failure can be repeated."""
    first, second = (play(Crash("b", 77)) for _ in range(2))

    assert first.now == second.now
    assert first.observer.committed == second.observer.committed
