"""A follower that has the log, but needs the leader's state."""

from __future__ import annotations

from quorum._core.effects import Restore, SendSnapshot
from quorum._core.events import SnapshotArrived, StateDiscarded, TransferRequested
from tests.quorum.core.extensions.test_comparison import elected


def awaiting_repair(make_group):
    """Return a group whose follower c has applied `x`, stored `y`, and needs the state."""
    group = elected(make_group, "abc")
    group.propose("a", b"x")
    group.advance_time(0.2)
    group.step("c", StateDiscarded())
    group.propose("a", b"y")
    group.advance_time(0.2)
    return group


def test_the_follower_restores_a_new_snapshot_and_keeps_the_entries_after_it(make_group):
    """The leader may have counted those. It sends its snapshot only once."""
    group = awaiting_repair(make_group)
    group.propose("a", b"z")
    group.advance_time(0.2)
    assert [b"x"] == group.applied["c"]

    group.send_snapshots()
    group.advance_time(2.0)

    assert 1 == len(group.effects("a", SendSnapshot)) == len(group.effects("c", Restore))
    assert b"z" == group.applied["c"][-1]
    assert group.nodes["a"].statistics().applied == group.nodes["c"].statistics().applied


def test_a_snapshot_before_what_the_follower_had_applied_is_ignored(make_group):
    """It would have to run the commands after it again."""
    group = awaiting_repair(make_group)
    follower = group.nodes["c"]

    group.step("c", SnapshotArrived("a", follower.statistics().term, 0, follower.mark_at(1)))

    assert follower.statistics().needs_state


def test_a_follower_awaiting_repair_votes_but_does_not_lead(make_group):
    """Neither a transfer nor a timeout makes it campaign."""
    group = awaiting_repair(make_group)
    group.step("a", TransferRequested(99, "c"))
    group.advance_time(2.0)
    assert "a" == group.leader()

    del group.nodes["a"]
    group.advance_time(5.0)

    assert "b" == group.leader()
