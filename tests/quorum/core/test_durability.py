"""Tests of quorum._core.durability: messages wait until their state is durable."""

from __future__ import annotations

from quorum._core.durability import DurabilityGate
from quorum._core.effects import Send
from quorum._core.messages import VoteReply


def message_to(to: str) -> Send:
    return Send(to, VoteReply(1, granted=True))


def test_a_message_waits_only_for_the_write_that_it_depends_on():
    """Each message is sent as soon as its own write is durable."""
    gate = DurabilityGate(durable=0)
    early = gate.issue(1, 0.0, hard=True)
    late = gate.issue(2, 0.0, hard=False)
    gate.hold(late, message_to("late"))
    gate.hold(early, message_to("early"))
    assert gate.release() == []

    gate.persisted_up_to(early)
    assert [message_to("early")] == gate.release()

    gate.persisted_up_to(late)
    assert [message_to("late")] == gate.release()


def test_one_persisted_event_confirms_all_earlier_writes():
    """Writes complete in order, so one fsync confirms many."""
    gate = DurabilityGate(durable=0)
    for last in (1, 2, 3):
        gate.issue(last, 0.0, hard=False)

    gate.persisted_up_to(3)

    assert gate.durable == 3


def test_a_write_of_replaced_entries_does_not_make_their_successors_durable():
    """Entry 5 is replaced while its write is under way; the same index comes again (ABA)."""
    gate = DurabilityGate(durable=4)
    first = gate.issue(5, 0.0, hard=False)
    gate.truncated(5)
    second = gate.issue(5, 0.0, hard=True)

    gate.persisted_up_to(first)
    assert gate.durable == 4

    gate.persisted_up_to(second)
    assert gate.durable == 5


def test_truncation_lowers_the_durable_index():
    """Durable entries that are no longer in the log count no more."""
    gate = DurabilityGate(durable=9)

    gate.truncated(7)

    assert gate.durable == 6


def test_the_oldest_write_tells_how_long_the_disk_is_stalled():
    """Without a pending write the disk never counts as stalled."""
    gate = DurabilityGate(durable=0)
    assert float("inf") == gate.stalled_since()
    first = gate.issue(1, 10.0, hard=False)
    gate.issue(2, 20.0, hard=False)
    assert gate.stalled_since() == 10.0

    gate.persisted_up_to(first)

    assert gate.stalled_since() == 20.0
