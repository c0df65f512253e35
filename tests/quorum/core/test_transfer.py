"""quorum._core.transfer: a transfer succeeds only if its target leads."""

from __future__ import annotations

from quorum import Config
from quorum._core.effects import Answer, Refusal, Refuse
from quorum._core.events import MembersProposed, TransferRequested
from quorum._core.messages import Members, VoteReply


def outcome(group, tag):
    (found,) = [effect for effect in group.effects("a", Answer | Refuse) if effect.tag == tag]
    return getattr(found, "reason", "success")


def test_a_transfer_whose_target_is_not_elected_fails(make_group):
    """The old leader has stepped down, but that is no success."""
    group = make_group()
    group.elect("a")
    group.step("a", TransferRequested(99, "b"))
    group.advance_time(3.0, lambda _s, to, message: to != "b" or not isinstance(message, VoteReply))

    assert outcome(group, 99) is Refusal.NO_TAKEOVER


def test_a_transfer_waits_for_the_end_of_a_membership_change(make_group):
    """The target would lack the final configuration, and lose the election."""
    group = make_group("ac")
    group.add("b", Members())
    group.elect("a")
    group.slow_disks.add("c")
    group.step("a", MembersProposed(98, Members(voters="abc")), TransferRequested(99, "b"))
    group.settle()
    assert group.leader() == "a"

    group.slow_disks.clear()
    group.sync("c")
    group.settle()
    assert (outcome(group, 99), group.leader()) == ("success", "b")


def test_a_transfer_waits_until_the_log_is_committed(make_group):
    """Otherwise the successor would commit entries that the old leader does not know about."""
    group = make_group("abcde")
    group.elect("a")
    group.slow_disks.update("cde")
    group.propose("a", b"x")
    group.step("a", TransferRequested(99, "b"))
    group.settle()
    assert group.leader() == "a"

    group.slow_disks.clear()
    group.sync("c")
    group.settle()
    assert (outcome(group, 99), group.leader()) == ("success", "b")


def test_with_read_leases_a_transfer_does_not_wait_for_the_commit(make_group):
    """A commit can wait for a dead lease holder for longer than a transfer may take."""
    group = make_group("abcde", Config(read_lease=0.1))
    group.elect("a")
    group.slow_disks.update("cde")
    group.propose("a", b"x")
    group.step("a", TransferRequested(99, "b"))
    group.settle()
    assert group.leader() != "a"


def test_a_removed_leader_transfers_leadership_at_once(make_group):
    """No time passes, although commands keep arriving."""
    group = make_group()
    group.elect("a")
    group.step("a", MembersProposed(99, Members(voters="bc")))
    while group.deliver():
        group.propose("a", b"x")

    assert group.leader() in ("b", "c")


def test_a_leader_that_is_being_removed_learns_that_its_transfer_succeeded(make_group):
    """It gets no heartbeats from its successor, and still knows that it was removed."""
    group = make_group()
    group.elect("a")
    group.step("a", MembersProposed(98, Members(voters="bc")), TransferRequested(99, "c"))
    group.settle()

    assert (outcome(group, 99), group.leader()) == ("success", "c")
    assert group.nodes["a"].statistics().removed
