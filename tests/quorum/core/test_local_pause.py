"""A server does not count its own pause as silence of its peers or of its disk."""

from __future__ import annotations

from quorum.core import LocalPause
from tests.quorum.core.test_lease import gets_lease, holds_lease, leased, without


def pause(group, names, seconds=10.0):
    group.now += seconds
    for name in names:
        group.step(name, LocalPause(seconds))


def leaders(group):
    return [node.statistics().leader for node in group.nodes.values()]


def test_pausing_all_processes_changes_no_role(make_group):
    """The leader's write was pending for longer than `disk_grace`, too."""
    group = make_group()
    group.elect("a")
    group.slow_disks.add("a")
    group.propose("a", b"x")
    group.settle()

    pause(group, "abc")

    assert ["a", "a", "a"] == leaders(group)


def test_a_paused_follower_supports_no_candidate(make_group):
    """It has not read the leader's heartbeats yet."""
    group = make_group()
    group.elect("a")

    pause(group, "ab")
    group.step("c")
    group.settle(without("a"))

    assert "a" == group.leader()


def test_the_silence_before_and_after_a_pause_adds_up(make_group):
    """Frequent pauses cannot keep a failed leader in place."""
    group = make_group()
    group.elect("a")

    for _ in range(4):
        pause(group, "abc")
        group.advance_time(group.config.election_timeout / 2, without("a"))

    assert group.leader() in ("b", "c")
    assert leaders(group)[0] is None


def test_a_lease_expires_during_a_pause(make_group):
    """The other servers may have continued."""
    group = leased(make_group)
    assert gets_lease(group, "a")
    assert gets_lease(group, "b")

    pause(group, "ab")

    assert not holds_lease(group, "a")
    assert not holds_lease(group, "b")
