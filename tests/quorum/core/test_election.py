"""Tests of leader election, PreVote and leader stickiness."""

from __future__ import annotations

import random
from unittest.mock import Mock

import pytest
from attrs import evolve

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Announce, Persist, Role, Send
from quorum._core.events import MembersProposed, PeerStopped, Persisted, Received, Recovered
from quorum._core.messages import (
    AppendEntries,
    Entries,
    Members,
    RequestVote,
    SnapshotMark,
    TimeoutNow,
    VoteReply,
)
from quorum._core.raft import Raft
from tests.simulation.raft.world import run
from tests.simulation.raft.world.simulated_disk import SimulatedDisk

ABC = Members(voters=("a", "b", "c"))


def make_server(
    name: str = "a", *, term: int = 0, vote: str | None = None, entries=None, **settings
):
    """A lone core of a three-server cluster."""
    recovered = Recovered(term, vote, SnapshotMark(members=ABC), entries or Entries(1))
    return Raft(name, recovered, tuned(Config(), **settings), now=0.0, random=random.Random(name))


def sends(effects):
    return [effect for effect in effects if isinstance(effect, Send)]


def persists(effects):
    return [effect for effect in effects if isinstance(effect, Persist)]


def vote_request(term: int, *, index: int = 0, last_term: int = 0, **kind) -> RequestVote:
    return RequestVote(term, index, last_term, **kind)


def test_a_vote_is_persisted_with_its_term_before_it_is_sent():
    """A crash before the write reveals no vote, and a crash after it keeps the vote."""
    voter = make_server()

    effects = voter.step([Received("b", vote_request(3))], now=0.1)

    assert sends(effects) == []
    (write,) = persists(effects)
    assert (write.term, write.vote) == (3, "b")
    answer = voter.step([Persisted(write.ticket)], now=0.1)
    assert [Send("b", VoteReply(3, granted=True))] == sends(answer)


def test_a_vote_that_a_crash_has_lost_does_not_count_in_the_term_before():
    """The server voted for b in term 2, and crashed while it wrote its vote for c in term 3."""
    disk = SimulatedDisk(term=2, vote="b", mark=SnapshotMark(members=ABC))
    disk.queue += persists(
        make_server(term=2, vote="b").step([Received("c", vote_request(3))], now=0.1)
    )
    assert [(3, "c")] == [(write.term, write.vote) for write in disk.queue]
    disk.crash(Mock(randint=min))  # no pending write survives

    restarted = Raft("a", disk.load(), Config(), now=0.0, random=random.Random(1))
    effects = restarted.step([Received("c", vote_request(2))], now=0.1)

    assert [Send("c", VoteReply(2, granted=False))] == sends(effects)


def test_a_campaign_at_the_start_is_a_pre_vote():
    """It changes no term."""
    effects = make_server(campaign_at_start=True).step([], now=0.05)

    assert sends(effects) == [Send(name, vote_request(1, pre_vote=True)) for name in "bc"]
    assert not persists(effects)


@pytest.mark.long
def test_campaigns_at_the_start_keep_all_invariants():
    """The simulator restarts servers at any moment."""
    for seed in range(1, 9):
        assert run(seed, steps=400, config=Config(campaign_at_start=True)).violations == []


def test_an_election_starts_early_when_the_leader_exits():
    """Its followers ask for votes within two heartbeats, and say yes to each other."""
    follower, voter = make_server("a", term=3), make_server("c", term=3)
    heartbeat = Received("b", AppendEntries(3, 0, 0, 0, 1, Entries(1)))
    for server in (follower, voter):
        server.step([heartbeat], now=0.1)
        server.step([PeerStopped("c" if server is follower else "a")], now=0.1)
        assert server.deadline >= 0.1 + Config().election_timeout, "of a follower it means nothing"
        server.step([PeerStopped("b")], now=0.1)
        assert server.deadline <= 0.1 + 2 * Config().heartbeat

    request = next(send for send in sends(follower.step([], now=0.2)) if send.to == "c")
    answer = voter.step([Received("a", request.message)], now=0.2)
    assert Send("a", VoteReply(3, granted=True, pre_vote=True)) in sends(answer)


def test_peer_stopped_is_ignored_without_pre_vote():
    """A wrong hint would unseat a leader."""
    follower = make_server(pre_vote=False)
    follower.step([Received("b", AppendEntries(3, 0, 0, 0, 1, Entries(1)))], now=0.1)
    follower.step([PeerStopped("b")], now=0.1)
    assert follower.deadline >= 0.1 + Config().election_timeout


def test_a_server_votes_once_per_term_even_across_a_restart():
    """The recovered vote still applies; the same candidate may ask again."""
    voter = make_server(term=3, vote="b")

    other = voter.step([Received("c", vote_request(3))], now=0.1)
    same = voter.step([Received("b", vote_request(3))], now=0.1)

    assert [Send("c", VoteReply(3, granted=False))] == sends(other)
    assert [Send("b", VoteReply(3, granted=True))] == sends(same)


def test_a_vote_stands_when_the_candidate_turns_out_to_be_leader_of_the_same_term():
    """Becoming its follower must not clear the vote."""
    voter = make_server()
    (write,) = persists(voter.step([Received("b", vote_request(3))], now=0.1))
    voter.step([Persisted(write.ticket)], now=0.1)
    voter.step([Received("b", AppendEntries(3, 0, 0, 0, 1, Entries(1)))], now=0.2)

    late = voter.step([Received("c", vote_request(3, index=9, last_term=3))], now=9.0)

    assert Send("c", VoteReply(3, granted=False)) in sends(late)


@pytest.mark.parametrize(
    ("index", "term", "granted"),
    [(1, 2, False), (2, 2, True), (3, 2, True), (9, 1, False), (1, 3, True)],
)
def test_votes_go_to_logs_that_are_at_least_as_up_to_date(run, index, term, granted):
    """Logs are compared by last term, and then by length (§5.4.1)."""
    voter = make_server(term=2, entries=run(1, 2, b"x", b"y"))

    effects = voter.step([Received("b", vote_request(5, index=index, last_term=term))], now=0.1)
    (write,) = persists(effects)
    effects = voter.step([Persisted(write.ticket)], now=0.1)

    assert [Send("b", VoteReply(5, granted))] == sends(effects)


def test_a_pre_vote_changes_nothing():
    """The statistics and the deadline stay the same, and nothing is written (thesis 9.6)."""
    voter = make_server()
    voter.step([], now=0.0)
    before = (voter.statistics(), voter.deadline)

    effects = voter.step([Received("b", vote_request(8, pre_vote=True))], now=0.1)

    assert [Send("b", VoteReply(0, granted=True, pre_vote=True))] == effects
    assert before == (voter.statistics(), voter.deadline)


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_follower_with_a_leader_does_not_elect_another(pre_vote):
    """Within the least election timeout of hearing a leader, candidates are ignored (§6)."""
    follower = make_server()
    heartbeat = AppendEntries(1, 0, 0, 0, 1, Entries(1))
    (write,) = persists(follower.step([Received("b", heartbeat)], now=1.0))
    follower.step([Persisted(write.ticket)], now=1.0)
    request = vote_request(2, index=9, last_term=9, pre_vote=pre_vote)

    soon = follower.step([Received("c", request)], now=1.4999)
    late = follower.step([Received("c", request)], now=1.5)

    refusal = [Send("c", VoteReply(1, granted=False, pre_vote=True))] if pre_vote else []
    assert refusal == sends(soon)
    if pre_vote:
        assert [Send("c", VoteReply(1, granted=True, pre_vote=True))] == sends(late)
    else:
        assert (persists(late)[0].term, persists(late)[0].vote) == (2, "c")


def test_an_election_that_the_leader_asked_for_is_not_ignored():
    """TimeoutNow makes the successor disrupt on purpose (thesis 3.10)."""
    follower = make_server()
    follower.step([Received("b", AppendEntries(1, 0, 0, 0, 1, Entries(1)))], now=1.0)

    effects = follower.step([Received("c", vote_request(2, disrupt=True))], now=1.1)

    assert persists(effects)[0].vote == "c"


def test_pre_vote_keeps_the_term_of_an_isolated_server(make_group):
    """A server that is cut off keeps asking, and its term does not grow."""
    group = make_group()
    group.elect("b")
    term = group.nodes["a"].statistics().term

    group.advance_time(20, lambda sender, to, _: "a" not in (sender, to))

    assert term == group.nodes["a"].statistics().term
    assert group.leader() == "b"


def test_a_partitioned_server_does_not_disrupt_when_it_rejoins(make_group):
    """After the heal the leader and the term are the same."""
    group = make_group()
    group.elect("b")
    term = group.nodes["b"].statistics().term
    group.advance_time(20, lambda sender, to, _: "a" not in (sender, to))

    group.advance_time(20)

    assert [node.statistics().leader for node in group.nodes.values()] == ["b"] * 3
    assert term == group.nodes["b"].statistics().term


def test_duplicate_and_late_votes_elect_no_leader():
    """Votes are counted by voter and in their own ballot only."""
    candidate = make_server(pre_vote=False)
    now = candidate.deadline
    (write,) = persists(candidate.step([], now=now))
    effects = [
        *candidate.step([Persisted(write.ticket)], now=now),
        *candidate.step([Received("b", VoteReply(0, granted=True))] * 3, now=now),
        *candidate.step([Received("b", VoteReply(1, granted=True, pre_vote=True))], now=now),
    ]

    assert Role.CANDIDATE is candidate.statistics().role
    assert not any(isinstance(e, Announce) and e.role is Role.LEADER for e in effects)


def test_a_candidate_counts_its_own_vote_only_when_it_is_durable():
    """With two of five votes from peers, the candidate wins only after its own write."""
    five = Recovered(mark=SnapshotMark(members=Members(voters=tuple("abcde"))))
    config = Config(tuning=Tuning(pre_vote=False))
    candidate = Raft("a", five, config, now=0.0, random=random.Random(1))
    now = candidate.deadline
    (write,) = persists(candidate.step([], now=now))
    yes = VoteReply(1, granted=True)
    candidate.step([Received("b", yes), Received("c", yes)], now=now)
    assert Role.CANDIDATE is candidate.statistics().role

    candidate.step([Persisted(write.ticket)], now=now)

    assert Role.LEADER is candidate.statistics().role


def test_a_lone_server_leads_when_its_vote_is_durable(make_group):
    """A single server needs no other votes, but must wait for its disk."""
    group = make_group("a")
    group.slow_disks.add("a")
    group.advance_time(2.0)
    assert group.leader() is None

    group.sync("a")

    assert group.leader() == "a"


def test_a_higher_term_in_a_rejection_is_adopted_without_a_vote():
    """Seeing a term is not granting a vote in it."""
    candidate = make_server(pre_vote=False)
    now = candidate.deadline
    candidate.step([], now=now)

    effects = candidate.step([Received("b", VoteReply(7, granted=False))], now=now)

    assert (persists(effects)[0].term, persists(effects)[0].vote) == (7, None)
    assert Role.FOLLOWER is candidate.statistics().role


def test_a_server_behind_in_term_and_one_behind_in_log_still_elect_a_leader(make_group):
    """The PreVote deadlock: a high term with a short log must not block the others."""
    group = make_group()
    group.elect("b")
    group.propose("b", b"x")
    group.settle(lambda sender, to, _: "a" not in (sender, to))
    stranded = Recovered(term=50, mark=SnapshotMark(members=ABC))
    group.add("a", ABC, stranded)

    group.advance_time(10)

    assert group.leader() in ("b", "c")
    assert len({node.statistics().term for node in group.nodes.values()}) == 1


def test_a_leader_without_contact_to_a_majority_steps_down(make_group):
    """CheckQuorum (thesis 6.2) makes a partitioned leader step down."""
    group = make_group()
    group.elect("a")

    group.advance_time(1.0, lambda sender, to, _: "a" not in (sender, to))

    assert Role.FOLLOWER is group.nodes["a"].statistics().role
    assert group.nodes["a"].statistics().leader is None


def test_a_leader_whose_disk_stalls_steps_down_and_does_not_campaign(make_group):
    """The other servers elect a new leader."""
    group = make_group()
    group.elect("a")
    group.slow_disks.add("a")
    group.propose("a", b"x")

    group.advance_time(group.config.disk_grace + 3)

    assert group.leader() in ("b", "c")
    assert [b"x"] == group.applied["b"] == group.applied["c"]


def test_learners_and_non_members_do_not_campaign():
    """Only voters start elections."""
    learner = Members(voters=("b",), learners=("a",))
    for members in (learner, Members()):
        recovered = Recovered(mark=SnapshotMark(members=members))
        server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))

        effects = [e for _ in range(20) for e in server.step([], now=server.deadline)]

        assert sends(effects) == []


def test_timeout_now_of_another_term_or_sender_is_ignored(make_group):
    """Only the leader that we follow may make us campaign."""
    group = make_group()
    group.elect("b")
    term = group.nodes["b"].statistics().term
    follower = group.nodes["a"]

    events = [Received("c", TimeoutNow(term)), Received("b", TimeoutNow(term - 1))]
    follower.step(events, now=group.now)

    assert term == follower.statistics().term


def test_the_same_events_give_the_same_effects():
    """Equal seeds and events give identical effects."""
    stories = []
    for _ in range(2):
        server = make_server()
        history = []
        for _ in range(50):
            history += server.step(
                [Received("b", vote_request(9, pre_vote=True))], now=server.deadline
            )
        stories.append(repr(history))

    assert stories[0] == stories[1]


def test_a_clock_that_goes_back_is_refused():
    """A clock that jumps back moves no deadline."""
    server = make_server()
    server.step([], now=0.2)
    deadline = server.deadline

    with pytest.raises(ValueError, match="monotonic"):
        server.step([], now=-100.0)

    assert deadline == server.deadline


def test_settings_change_by_evolving_the_defaults():
    """The advice in Config's docstring works."""
    assert evolve(Config(), election_timeout=2.0).election_timeout == 2.0


def test_a_server_of_higher_priority_is_elected_first():
    """Lower priority waits longer; it is a preference, not a rule."""
    recovered = Recovered(mark=SnapshotMark(members=ABC))
    servers = [
        Raft("a", recovered, Config(priority=priority), now=0.0, random=random.Random(seed))
        for priority in (1.0, 0.4)
        for seed in range(20)
    ]

    assert max(s.deadline for s in servers[:20]) < min(s.deadline for s in servers[20:])


def test_a_server_that_may_not_campaign_still_forgets_a_silent_leader(make_group):
    """A removed server gets no more heartbeats, so its callers must not wait for that leader."""
    group = make_group()
    group.elect("a")
    group.add("d", Members())
    group.step("a", MembersProposed(1, Members(voters=tuple("abc"), learners=("d",))))
    group.settle()
    assert "a" == group.nodes["d"].statistics().leader

    group.advance_time(5.0, lambda sender, to, _: "d" not in (sender, to))

    statistics = group.nodes["d"].statistics()
    assert (Role.FOLLOWER, None) == (statistics.role, statistics.leader)
    assert group.nodes["a"].statistics().term == statistics.term


def test_a_sole_voter_does_not_wait_for_a_leader(make_group):
    """No other server could be one."""
    group = make_group("a")
    group.advance_time(group.config.election_timeout / 5)

    assert "a" == group.leader()


def test_an_election_during_a_change_needs_both_majorities(make_group):
    """The new voters alone could elect one leader, and the old ones another (§6)."""
    group = make_group("")
    joint = Members(voters=("a", "d", "e"), outgoing=("a", "b", "c"))
    for name in joint.voters:
        group.add(name, joint)
    group.advance_time(5.0)
    assert {0} == {node.statistics().term for node in group.nodes.values()}

    group.add("b", joint)
    group.advance_time(5.0)
    assert group.leader() is not None
