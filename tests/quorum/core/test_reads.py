"""Linearizable reads by ReadIndex (thesis 6.4)."""

from __future__ import annotations

import random

from quorum._config import Config
from quorum._core.effects import Answer, Refusal, Refuse, Send
from quorum._core.events import (
    EntriesApplied,
    Persisted,
    Proposed,
    ReadRequested,
    Received,
    Recovered,
    TransferRequested,
)
from quorum._core.messages import (
    AppendEntries,
    AppendReply,
    Entries,
    Members,
    ReadIndex,
    ReadIndexReply,
    SnapshotMark,
    TimeoutNow,
)
from quorum._core.raft import Raft


def answers(group, name):
    return group.effects(name, Answer)


def refusals(group, name):
    return group.effects(name, Refuse)


def test_a_read_waits_for_a_round_that_began_after_it_came(make_group):
    """Nothing is answered before a majority has answered the new round."""
    group = make_group()
    group.elect("a")

    effects = group.step("a", ReadRequested(1))
    rounds = {e.message.round for e in effects if isinstance(e, Send)}
    assert len(rounds) == 1
    assert answers(group, "a") == []

    group.settle()
    assert [Answer(1, group.nodes["a"].statistics().commit)] == answers(group, "a")


def test_an_answer_to_an_earlier_round_confirms_nothing(make_group):
    """A reply held back since before the read came is no proof."""
    group = make_group()
    group.elect("a")
    group.propose("a", b"x")
    group.deliver()
    late, group.in_flight = group.in_flight, []

    group.step("a", ReadRequested(1))
    group.in_flight = late
    group.deliver(lambda _s, to, _m: to == "a")

    assert answers(group, "a") == []


def test_reads_of_one_step_share_a_round(make_group):
    """The leader sends one message per follower, whatever the number of readers."""
    group = make_group()
    group.elect("a")

    effects = group.nodes["a"].step([ReadRequested(k) for k in range(50)], now=group.now)

    assert [e.to for e in effects if isinstance(e, Send)] == ["b", "c"]


def test_a_leader_that_was_replaced_answers_no_read(make_group):
    """The isolated leader cannot confirm the read, and refuses it when it steps down."""
    group = make_group()
    group.elect("a")
    group.step("a", ReadRequested(1))

    group.advance_time(2.0, lambda sender, to, _: "a" not in (sender, to))

    assert answers(group, "a") == []
    assert [Refuse(1, Refusal.NOT_LEADER, None)] == refusals(group, "a")


def test_a_new_leader_answers_only_after_its_first_commit(make_group):
    """Before that it may not know what is committed (§8)."""
    group = make_group()
    group.slow_disks |= set("abc")
    while group.leader() is None:
        group.advance_time(0.1)
        for name in "abc":
            group.sync(name)
        group.settle()
    leader = group.leader()
    group.step(leader, ReadRequested(1))
    group.settle()
    assert answers(group, leader) == []

    for _ in range(3):
        for name in "abc":
            group.sync(name)
        group.settle()

    assert [Answer(1, 1)] == answers(group, leader)


def test_a_read_waits_until_the_machine_has_caught_up(make_group):
    """After leadership is confirmed, the read index must still be applied."""
    group = make_group("a")
    group.advance_time(2.0)
    leader = group.nodes["a"]
    effects = leader.step([Proposed(1, (b"x",))], now=group.now)
    ticket = effects[-1].ticket
    leader.step([Persisted(ticket)], now=group.now)
    assert [
        e for e in leader.step([ReadRequested(2)], now=group.now) if isinstance(e, Answer)
    ] == []

    effects = leader.step([EntriesApplied(2)], now=group.now)

    assert [Answer(2, 2)] == effects


def test_a_follower_asks_the_leader_once_for_all_its_readers(make_group):
    """The follower answers the reads when it has applied the read index."""
    group = make_group()
    group.elect("b")
    group.propose("b", b"x")
    group.settle()

    group.step("a", ReadRequested(101), ReadRequested(102))
    assert sum(isinstance(message, ReadIndex) for _, _, message in group.in_flight) == 1
    group.settle()

    assert [answer.tag for answer in answers(group, "a") if answer.tag > 100] == [101, 102]
    assert group.applied["a"] == [b"x"]


def test_a_read_index_reply_from_before_a_restart_is_ignored(make_group):
    """The reply to a request from before the restart may be out of date.

    The simulator found this with seed 103519: a server matched it to a new request.
    """
    group = make_group()
    group.elect("b")
    group.step("a", ReadRequested(101))
    group.settle(lambda _s, to, _m: to == "b")
    (old_request,) = [
        e.message for e in group.effects("a", Send) if isinstance(e.message, ReadIndex)
    ]
    term, members = old_request.term, Members(voters=("a", "b", "c"))
    recovered = Recovered(term, None, SnapshotMark(members=members))
    again = Raft("a", recovered, Config(), now=group.now, random=random.Random("another life"))
    again.step([Received("b", AppendEntries(term, 0, 0, 0, 9, Entries(1)))], now=group.now)
    again.step([ReadRequested(102)], now=group.now)

    late = Received("b", ReadIndexReply(term, old_request.context, 0))

    assert [] == again.step([late], now=group.now)


def test_a_lost_read_index_request_times_out(make_group):
    """After an election timeout the read is refused, so that the caller can retry."""
    group = make_group()
    group.elect("b")
    group.step("a", ReadRequested(1))

    group.advance_time(1.0, lambda _s, _t, message: isinstance(message, AppendEntries))

    assert 1 in [refusal.tag for refusal in refusals(group, "a")]


def test_a_read_without_a_leader_is_refused(make_group):
    """Only a leader can confirm a read index."""
    group = make_group()

    effects = group.step("a", ReadRequested(1))

    assert Refuse(1, Refusal.NOT_LEADER, None) in effects


def test_a_pending_read_is_refused_when_the_follower_campaigns(make_group):
    """As a leader it would wait for an answer that belongs to another term."""
    group = make_group()
    group.elect("b")
    term = group.nodes["a"].statistics().term

    effects = group.step("a", ReadRequested(1), Received("b", TimeoutNow(term)))

    assert Refuse(1, Refusal.NOT_LEADER, None) in effects


def test_a_stale_read_shares_an_earlier_confirmation(make_group):
    """Bounded staleness: within `max_age` of a confirmed read no further round is needed."""
    group = make_group()
    group.elect("b")
    group.step("a", ReadRequested(101))
    group.settle()
    group.advance_time(0.1)

    at_once = group.step("a", ReadRequested(102, max_age=5.0))
    group.settle(lambda sender, to, _: "b" not in (sender, to))
    too_old = group.step("a", ReadRequested(103, max_age=0.05))

    assert 102 in [effect.tag for effect in at_once if isinstance(effect, Answer)]
    assert [] == [effect for effect in too_old if isinstance(effect, Answer)]
    assert any(isinstance(e, Send) and isinstance(e.message, ReadIndex) for e in too_old)


def test_a_linearizable_read_never_uses_an_earlier_confirmation(make_group):
    """Clocks may stand still while a write succeeds: virtual ones do, coarse ones can."""
    group = make_group()
    group.elect("b")
    group.step("a", ReadRequested(101))
    group.settle()
    now, before = group.now, answers(group, "a")
    group.propose("b", b"x")
    delayed = [envelope for envelope in group.in_flight if envelope[1] == "a"]
    group.settle(lambda _s, to, _m: to != "a")
    written = group.nodes["b"].statistics().commit

    group.step("a", ReadRequested(102))
    group.in_flight += delayed
    group.settle()

    assert (101, 102) == (before[-1].tag, answers(group, "a")[-1].tag)
    assert now == group.now
    assert written <= answers(group, "a")[-1].index


def test_the_age_of_a_read_counts_from_its_request(make_group):
    """A delayed reply proves only the state at the time of the request."""
    group = make_group()
    group.elect("b")
    group.step("a", ReadRequested(101))
    group.now += 0.3
    group.settle()
    assert 101 in [answer.tag for answer in answers(group, "a")]

    effects = group.step("a", ReadRequested(102, max_age=0.2))

    assert 102 not in [e.tag for e in effects if isinstance(e, Answer)]


def test_a_read_whose_entries_will_not_come_is_refused_when_the_leader_is_lost(make_group):
    """A removed or partitioned follower may never reach the read index."""
    group = make_group()
    group.elect("a")
    for _ in range(3):
        group.propose("a", b"x")
        group.settle(lambda _s, to, _m: to != "c")
    group.step("c", ReadRequested(7))
    group.settle(lambda _s, to, message: to != "c" or isinstance(message, ReadIndexReply))
    assert [] == answers(group, "c") + refusals(group, "c")

    group.advance_time(2.0, lambda sender, to, _: "c" not in (sender, to))

    assert [Refuse(7, Refusal.NOT_LEADER, None)] == refusals(group, "c")
    group.step("c", ReadRequested(8, max_age=1000.0))
    assert [Refuse(8, Refusal.NOT_LEADER, None)] == refusals(group, "c")[1:]


def test_an_isolated_leader_steps_down_despite_constant_reads(make_group):
    """Rounds for reads once postponed the heartbeat, and with it CheckQuorum, without end."""
    group = make_group()
    group.elect("a")

    for tag in range(100, 200):
        group.now += group.config.heartbeat / 2
        group.step("a", ReadRequested(tag))

    assert len(refusals(group, "a")) == 100


def test_learners_confirm_no_read(make_group):
    """The other voters may have elected a new leader without them."""
    group, members = make_group(""), Members(voters="abc", learners="de")
    for name in members.everyone:
        group.add(name, members)
    group.elect("a")

    group.step("a", ReadRequested(100))
    group.settle(lambda _sender, to, _: to in "ade")

    assert answers(group, "a") == []


def elect_without_the_reply_of_c(group):
    """Let "b" take over and commit its no-op, while "c" is still probed. Return its replies."""
    late = []

    def hold_back(*envelope):
        if envelope[:2] == ("c", "b") and isinstance(envelope[2], AppendReply):
            late.append(envelope)
        return envelope not in late

    group.elect("a")
    group.step("a", TransferRequested(100, "b"))
    group.settle(hold_back)
    group.advance_time(2 * group.config.commit_delay, hold_back)
    assert group.nodes["b"]._state.peers["c"].match < group.nodes["b"].statistics().commit
    return late


def test_a_read_just_after_an_election_waits_for_no_heartbeat(make_group):
    """The others have committed the no-op while this follower was still probed."""
    for names in ("abc", "abcde"):
        group = make_group(names)
        late = elect_without_the_reply_of_c(group)
        group.step("c", ReadRequested(101))
        group.in_flight += late
        group.settle()

        assert [101] == [answer.tag for answer in group.effects("c", Answer)]


def test_a_follower_without_callers_also_learns_the_first_commit_soon(make_group):
    """Its watches wait for `commit_delay`, as always, and not for a heartbeat."""
    group = make_group()
    group.in_flight = elect_without_the_reply_of_c(group)
    group.settle()
    group.advance_time(2 * group.config.commit_delay)

    assert group.nodes["c"].statistics().commit == group.nodes["b"].statistics().commit
