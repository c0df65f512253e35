"""Proposals that a follower passes on to its leader."""

from __future__ import annotations

from random import Random

from quorum._config import Config
from quorum._core.effects import Admit, Refusal, Refuse, Send
from quorum._core.events import MembersProposed, Proposed, Received, Recovered, TransferRequested
from quorum._core.forwarding import SEEN_FORWARDS_MAX
from quorum._core.messages import (
    AppendEntries,
    Entries,
    Forward,
    ForwardReply,
    Members,
    SnapshotMark,
)
from quorum._core.raft import Raft

FORWARDING = Config(forward=True)


def forwarding_group(make_group):
    group = make_group(config=FORWARDING)
    group.elect("b")
    group.advance_time(0.1)
    return group


def effects_for_tag(group, name, kind, tag):
    return [effect for effect in group.effects(name, kind) if effect.tag == tag]


def test_a_proposal_at_a_follower_is_appended_by_the_leader(make_group):
    """The command is applied on every server, at the index that the caller received."""
    group = forwarding_group(make_group)
    term = group.nodes["b"].statistics().term

    group.step("a", Proposed(101, (b"x", b"y")))
    group.settle()
    group.advance_time(0.1)

    index = group.nodes["b"].statistics().commit - 1
    assert [Admit(101, index, term)] == effects_for_tag(group, "a", Admit, 101)
    assert [b"x", b"y"] == group.applied["a"] == group.applied["b"]


def test_the_forward_reply_precedes_the_entries(make_group):
    """The caller learns its index before the entry is applied."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))

    group.deliver()

    to_a = [type(message) for _, to, message in group.in_flight if to == "a"]
    assert ForwardReply is to_a[0]


def test_an_answer_from_before_a_restart_is_ignored_although_the_seed_is_the_same():
    """Otherwise the new command would get the result of the old one, and never be applied."""

    def start_and_propose(now):
        recovered = Recovered(1, None, SnapshotMark(members=Members(voters=("a", "b", "c"))))
        raft = Raft("a", recovered, FORWARDING, now=now, random=Random("a"))
        raft.step([Received("b", AppendEntries(1, 0, 0, 0, 9, Entries(1)))], now=now)
        (send,) = raft.step([Proposed(101, (b"x",))], now=now)
        assert isinstance(send, Send)
        assert isinstance(send.message, Forward)
        return raft, send.message.context

    _, old_context = start_and_propose(now=1.0)
    again, _ = start_and_propose(now=1.1)

    assert [] == again.step([Received("b", ForwardReply(1, old_context, 1))], now=1.1)


def test_without_forwarding_the_refusal_names_the_leader(make_group):
    """By default a follower refuses the proposal and names the leader."""
    group = make_group()
    group.elect("b")

    assert [Refuse(101, Refusal.NOT_LEADER, "b")] == group.step("a", Proposed(101, (b"x",)))


def test_without_a_leader_nothing_is_forwarded(make_group):
    """The proposal is refused immediately, and nothing is written."""
    group = make_group(config=FORWARDING)

    effects = group.step("a", Proposed(101, (b"x",)))

    assert Refuse(101, Refusal.NOT_LEADER, None) in effects


def test_the_leaders_refusal_of_a_forward_reaches_the_caller(make_group):
    """During a leadership transfer the forwarded proposal is refused and not written."""
    group = forwarding_group(make_group)
    group.step("b", TransferRequested(55, "c"))
    group.in_flight.clear()
    group.step("a", Proposed(101, (b"x",)))

    group.settle(lambda _s, _t, message: isinstance(message, Forward | ForwardReply))

    assert [Refusal.TRANSFERRING] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]
    assert [] == group.applied["b"]


def test_an_unanswered_forward_has_an_unknown_outcome(make_group):
    """The entry may be in the leader's log, so the outcome is reported as unknown."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))

    group.advance_time(1.0, lambda _s, _t, message: not isinstance(message, ForwardReply))

    assert [Refusal.UNKNOWN] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]
    assert [b"x"] == group.applied["a"]


def test_a_forward_reply_after_its_entries_gives_an_unknown_outcome(make_group):
    """The entries were applied before the follower knew their index."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))
    group.deliver()
    (late,) = [envelope for envelope in group.in_flight if isinstance(envelope[2], ForwardReply)]
    group.settle(lambda _s, _t, message: not isinstance(message, ForwardReply))
    group.advance_time(0.1)
    assert [b"x"] == group.applied["a"]

    group.in_flight = [late]
    group.deliver()

    assert [Refusal.UNKNOWN] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]
    assert [] == effects_for_tag(group, "a", Admit, 101)


def test_a_duplicate_forward_is_appended_once(make_group):
    """The network may repeat it; the log must not."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))
    group.in_flight *= 2

    group.settle()
    group.advance_time(0.1)

    assert [b"x"] == group.applied["a"] == group.applied["b"]


def test_a_leader_change_resolves_forwarded_requests(make_group):
    """No caller keeps waiting for a former leader."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))
    group.in_flight.clear()

    group.advance_time(3.0, lambda sender, to, _: "b" not in (sender, to))

    assert [Refusal.UNKNOWN] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]


def test_a_message_of_an_earlier_term_is_not_appended(make_group):
    """It was meant for a former leader."""
    group = forwarding_group(make_group)
    term = group.nodes["b"].statistics().term
    group.in_flight = [("a", "b", Forward(term - 1, 7, (b"old",)))]

    group.deliver()
    group.settle()
    group.advance_time(0.1)

    assert [] == group.applied["b"]


def test_a_change_of_members_can_be_requested_at_any_server(make_group):
    """The leader decides; the follower's caller gets the index, or the reason of a refusal."""
    group = make_group()
    group.elect("b")
    group.advance_time(0.1)
    members = Members(voters=("a", "b"), learners=("c",))

    group.step("a", MembersProposed(101, members, expected=99))
    group.settle()
    assert [Refusal.CONFLICT] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]

    group.step("a", MembersProposed(102, members))
    group.settle()
    group.advance_time(0.1)
    (admitted,) = effects_for_tag(group, "a", Admit, 102)
    assert members == group.nodes["a"].statistics().members
    assert admitted.first < group.nodes["a"].statistics().members_index


def test_a_change_that_arrives_twice_is_made_once(make_group):
    """The network may repeat messages."""
    group = make_group()
    group.elect("b")
    group.advance_time(0.1)
    group.step("a", MembersProposed(101, Members(voters=("a", "b"), learners=("c",))))
    group.in_flight *= 2
    group.settle()
    assert 1 == len(effects_for_tag(group, "a", Admit, 101)) + len(
        effects_for_tag(group, "a", Refuse, 101)
    )


def test_a_command_that_a_restarted_leader_gets_again_is_not_refused(make_group):
    """It had appended the first copy before its crash, and commits that when it leads again."""
    group = forwarding_group(make_group)
    group.step("a", Proposed(101, (b"x",)))
    copy = list(group.in_flight)
    group.deliver()
    old = group.nodes["b"]._state
    disk = Recovered(old.term, old.vote, old.log.mark, old.log.slice(1, old.log.last_index + 1))
    group.add("b", old.log.members, disk)

    group.in_flight = copy
    group.settle()
    group.advance_time(5.0, lambda sender, to, _: "c" not in (sender, to))

    assert [b"x"] == group.applied["a"]
    assert [Refusal.UNKNOWN] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]


def test_a_refused_command_is_not_appended_by_a_very_late_copy(make_group):
    """The leader no longer remembers the request itself. Later ones are still accepted."""
    group = forwarding_group(make_group)
    term = group.nodes["b"].statistics().term
    group.step("b", TransferRequested(55, "c"))
    group.in_flight.clear()
    group.step("a", Proposed(101, (b"refused",)))
    copy = list(group.in_flight)
    group.settle()
    others = [Forward(term, context, (b"other",)) for context in range(SEEN_FORWARDS_MAX)]
    group.step("b", *[Received("c", message) for message in others])
    group.advance_time(2.0, lambda sender, to, _: "c" not in (sender, to))

    group.in_flight += copy
    group.propose("a", b"later")
    group.advance_time(0.2)

    assert [Refusal.TRANSFERRING] == [e.reason for e in effects_for_tag(group, "a", Refuse, 101)]
    assert [b"later"] == group.applied["b"]
