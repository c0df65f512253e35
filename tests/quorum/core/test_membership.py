"""Changes of members (§6) and of leaders (thesis 3.10)."""

from __future__ import annotations

from typing import Any

import pytest

from quorum._config import Config, Tuning
from quorum._core.effects import Admit, Announce, Answer, Refusal, Refuse, Role
from quorum._core.events import MembersProposed, Proposed, Recovered, TransferRequested
from quorum._core.messages import Members, SnapshotMark, TimeoutNow


def change(group, leader, voters, *, learners=(), expected=None, tag=1):
    members = Members(voters=tuple(voters), learners=tuple(learners))
    return group.step(leader, MembersProposed(tag, members, expected))


def members_of(group, name):
    return group.nodes[name].statistics().members


def join(group, *names):
    for name in names:
        group.add(name, Members())


@pytest.mark.parametrize("target", ["abcd", "ab", "ade", "def", "a"])
def test_any_set_of_voters_can_follow_any_other(make_group, target):
    """The change goes through a joint configuration, which ends automatically."""
    group = make_group()
    group.elect("a")
    group.propose("a", b"before")
    group.settle()
    join(group, *(set(target) - set("abc")))

    change(group, "a", target)
    group.settle()
    group.advance_time(5.0)

    leader = group.leader()
    assert leader in target
    assert Members(voters=tuple(target)) == members_of(group, leader)
    group.propose(leader, b"after")
    group.settle()
    group.advance_time(1.0)
    assert all(group.applied[name] == [b"before", b"after"] for name in target)


def test_a_configuration_is_active_as_soon_as_it_is_appended(make_group):
    """The joint configuration is active on every server that has appended it."""
    group = make_group()
    group.elect("a")
    join(group, "d")

    change(group, "a", "abd")

    assert members_of(group, "a") == Members(voters=tuple("abd"), outgoing=tuple("abc"))


def test_while_joint_both_majorities_decide(make_group):
    """Old majority alone commits nothing, nor does the new one."""
    group = make_group()
    group.elect("a")
    join(group, "x", "y")
    change(group, "a", "axy")
    commit = group.nodes["a"].statistics().commit

    group.settle(lambda sender, to, _: {sender, to} <= set("abc"))
    assert commit == group.nodes["a"].statistics().commit

    group.advance_time(1.0)
    assert Members(voters=tuple("axy")) == members_of(group, "a")


def test_a_truncated_configuration_is_rolled_back(make_group):
    """The new leader's log decides, so no server keeps the uncommitted configuration."""
    group = make_group()
    group.elect("a")
    join(group, "x")
    change(group, "a", "abx")
    assert members_of(group, "a").joint

    group.in_flight.clear()
    group.advance_time(3.0, lambda sender, to, _: {sender, to} <= {"b", "c"})
    group.advance_time(3.0)

    assert Members(voters=tuple("abc")) == members_of(group, "a")


def test_a_crash_of_the_leader_does_not_strand_the_joint_configuration(make_group):
    """The next leader completes the change."""
    group = make_group()
    group.elect("a")
    join(group, "d")
    change(group, "a", "bcd")
    group.deliver()
    del group.nodes["a"]

    group.advance_time(5.0)

    assert group.leader() in "bcd"
    assert not members_of(group, group.leader()).joint


def test_only_one_membership_change_runs_at_a_time(make_group):
    """The second waits for the end of the first."""
    group = make_group()
    group.elect("a")
    join(group, "d", "e")
    change(group, "a", "abcd", tag=1)

    effects = change(group, "a", "abce", tag=2)

    assert [Refuse(2, Refusal.CHANGE_PENDING, None)] == effects


def test_no_change_before_the_leader_has_committed_in_its_term(make_group):
    """The correction of 2015: two leaders could otherwise hold disjoint majorities."""
    group = make_group()
    group.slow_disks |= {"a", "b", "c"}
    while group.leader() is None:
        group.advance_time(0.1)
        for name in "abc":
            group.sync(name)
        group.settle()
    leader = group.leader()

    effects = change(group, leader, "ab", tag=7)

    assert [Refuse(7, Refusal.CHANGE_PENDING, None)] == effects


def test_a_new_leader_does_not_rely_on_a_voter_that_has_not_answered_it(make_group):
    """Without b, the cluster would stop until c returns. Removing c itself is safe."""
    group = make_group()
    group.elect("b")
    group.step("b", TransferRequested(1, "a"))
    group.settle(lambda sender, to, _message: "c" not in (sender, to))
    assert "a" == group.leader()

    assert [Refuse(2, Refusal.TOO_EARLY, None)] == change(group, "a", "ac", tag=2)
    assert any(isinstance(effect, Admit) for effect in change(group, "a", "ab", tag=3))


def test_compare_and_set_on_the_configuration(make_group):
    """The second of two administrators has an outdated view, and is refused."""
    group = make_group()
    group.elect("a")
    seen = group.nodes["a"].statistics().members_index
    change(group, "a", "abc", learners="d", expected=seen, tag=1)
    group.settle()

    effects = change(group, "a", "abc", learners="e", expected=seen, tag=2)

    assert [Refuse(2, Refusal.CONFLICT, None)] == effects


def test_a_cluster_without_voters_is_refused(make_group):
    """It could never decide anything again."""
    group = make_group()
    group.elect("a")

    assert [Refuse(1, Refusal.UNFIT, None)] == change(group, "a", "")


def test_a_removed_leader_leads_until_the_change_is_committed_then_steps_down(make_group):
    """The leader does not count itself meanwhile (§6)."""
    group = make_group()
    group.elect("a")

    change(group, "a", "bc")
    assert Role.LEADER is group.nodes["a"].statistics().role
    group.settle()

    assert Role.FOLLOWER is group.nodes["a"].statistics().role
    assert Members(voters=("b", "c")) == members_of(group, "a")
    group.advance_time(3.0)
    assert group.leader() in ("b", "c")


def test_a_removed_server_does_not_disrupt_the_cluster(make_group):
    """The removed server requests votes, but changes no other server's term."""
    group = make_group()
    group.elect("a")
    change(group, "a", "ab")
    group.settle()
    term = group.nodes["a"].statistics().term

    group.advance_time(20.0)

    assert ("a", term) == (group.leader(), group.nodes["a"].statistics().term)


def test_learners_get_the_log_but_do_not_vote(make_group):
    """The learner cannot replace two lost voters of three."""
    group = make_group()
    group.elect("a")
    join(group, "d")
    change(group, "a", "abc", learners="d")
    group.settle()
    group.propose("a", b"x")
    group.settle()
    group.advance_time(0.1)
    assert group.applied["d"] == [b"x"]

    commit = group.nodes["a"].statistics().commit
    group.propose("a", b"y")
    group.settle(lambda sender, to, _: {sender, to} <= {"a", "d"})
    assert commit == group.nodes["a"].statistics().commit


def test_learners_elect_no_leader(make_group):
    """One voter and two learners are three of five servers, but no majority of the voters."""
    group = make_group()
    group.elect("a")
    join(group, "d", "e")
    change(group, "a", "abc", learners="de")
    group.settle()
    group.advance_time(1.0)
    group.log.clear()
    assert all(members_of(group, name).learners == ("d", "e") for name in "cde")

    group.advance_time(10.0, lambda sender, to, _: {sender, to} <= set("cde"))

    announced = [effect for name in "cde" for effect in group.effects(name, Announce)]
    assert Role.LEADER not in {effect.role for effect in announced}


def test_leadership_is_transferred_on_request(make_group):
    """The target has the whole log before it receives TimeoutNow, and the request is answered."""
    group = make_group()
    group.elect("a")
    group.propose("a", b"x")

    group.step("a", TransferRequested(5, "c"))
    assert not any(isinstance(message, TimeoutNow) for _, _, message in group.in_flight)
    group.settle()
    group.advance_time(0.1)

    assert group.leader() == "c"
    assert 5 in [effect.tag for effect in group.effects("a", Answer)]


def test_proposals_are_refused_only_until_a_transfer_ends(make_group):
    """If the target never answers, the leader resumes after an election timeout."""
    group = make_group()
    group.elect("a")
    group.step("a", TransferRequested(5, "c"))
    assert [Refuse(6, Refusal.TRANSFERRING, None)] == group.step("a", Proposed(6, (b"x",)))

    group.advance_time(0.7, lambda _s, _t, message: not isinstance(message, TimeoutNow))

    assert group.leader() == "a"
    assert any(isinstance(e, Admit) for e in group.step("a", Proposed(7, (b"x",))))


def test_leadership_is_transferred_only_to_voters(make_group):
    """A non-member cannot lead; the leader itself already does."""
    group = make_group()
    group.elect("a")

    assert [Refuse(1, Refusal.UNFIT, None)] == group.step("a", TransferRequested(1, "z"))
    assert [Answer(2, group.nodes["a"].statistics().commit)] == group.step(
        "a", TransferRequested(2, "a")
    )


def test_configurations_round_trip_and_reject_garbage():
    """Their payload is canonical JSON."""
    members = Members(voters=("b", "a"), learners=("c",), addresses=(("a", "host:1"),))
    assert members == Members.from_bytes(members.to_bytes())

    for garbage in (
        b"",
        b"[]",
        b"{}",
        b'{"voters":[1],"outgoing":[],"learners":[],"addresses":[],"joining":[]}',
    ):
        with pytest.raises(ValueError):
            Members.from_bytes(garbage)


def test_a_demoted_voter_that_alone_has_the_demotion_may_still_be_elected(make_group):
    """Thesis 4.2.2: it is needed until C_new is committed; then it steps down by itself."""
    group = make_group("ab")
    group.elect("a")
    group.propose("a", b"before")
    group.settle()
    change(group, "a", "a", learners=("b",))
    group.slow_disks.add("a")
    group.settle()
    assert not members_of(group, "b").is_voter("b")
    durable = group.nodes["a"].statistics().durable
    assert durable < group.nodes["b"].statistics().last_index

    # The leader loses what its disk had not synced: now its log is behind that of the other.
    state = group.nodes["a"]._state
    kept = state.log.slice(1, durable + 1)
    members = Members(voters=("a", "b"))
    group.writes["a"].clear()
    group.slow_disks.clear()
    vote = (state.term, "a")
    group.add("a", members, Recovered(*vote, SnapshotMark(members=members), kept))
    group.advance_time(10.0)

    assert group.leader() == "a"
    assert Members(voters=("a",), learners=("b",)) == members_of(group, "a")


def test_a_joining_learner_becomes_a_voter_when_it_has_caught_up(make_group):
    """The leader promotes the learner through a joint configuration."""
    group = make_group()
    group.elect("a")
    for k in range(50):
        group.propose("a", b"%d" % k)
    join(group, "d")
    members = Members(voters=("a", "b", "c"), learners=("d",), joining=("d",))
    group.step("a", MembersProposed(1, members))
    group.settle(lambda sender, to, _: "d" not in (sender, to))
    assert members == members_of(group, "a")

    group.advance_time(1.0)

    assert Members(voters=tuple("abcd")) == members_of(group, "a") == members_of(group, "d")


def test_a_slow_learner_is_not_promoted(make_group):
    """Its rounds take longer than an election timeout: as a voter it would hold up the cluster."""
    group = make_group()
    group.elect("a")
    join(group, "d")
    members = Members(voters=("a", "b", "c"), learners=("d",), joining=("d",))
    group.step("a", MembersProposed(1, members))
    group.settle(lambda sender, to, _: "d" not in (sender, to))

    group.slow_disks.add("d")
    for k in range(20):
        group.propose("a", b"%d" % k)
        group.advance_time(0.9)
        group.sync("d")
        group.propose("a", b"always one more")
        group.settle()

    assert members == members_of(group, "a")
    assert dict(group.nodes["a"].statistics().match)["d"] > 20


def test_a_learner_that_is_not_joining_is_never_promoted(make_group):
    """Some are there to read from, and stay learners for good."""
    group = make_group()
    group.elect("a")
    join(group, "d")
    change(group, "a", "abc", learners="d")

    group.advance_time(3.0)

    assert members_of(group, "a") == Members(voters=tuple("abc"), learners=("d",))


def test_a_leader_may_make_itself_a_joining_learner(make_group):
    """It leads until the change is committed, then the next leader promotes it again."""
    group = make_group()
    group.elect("a")
    members = Members(voters=("b", "c"), learners=("a",), joining=("a",))
    group.step("a", MembersProposed(1, members))
    group.advance_time(3.0)

    leader = group.leader()

    assert leader in ("b", "c")
    assert Members(voters=("a", "b", "c")) == members_of(group, leader)


def test_a_joining_learner_that_fell_silent_is_not_promoted(make_group):
    """It had caught up; but a voter that is down makes a majority harder to find."""
    group = make_group(config=Config(tuning=Tuning(check_quorum=False)))
    group.elect("a")
    join(group, "d")
    members = Members(voters=("a", "b", "c"), learners=("d",), joining=("d",))
    group.step("a", MembersProposed(1, members))
    group.advance_time(0.4, lambda sender, to, _: {sender, to} == {"a", "d"})
    group.advance_time(2.0, lambda *_: False)

    group.advance_time(2.0, lambda sender, to, _: "d" not in (sender, to))

    assert members == members_of(group, "a")
    group.advance_time(2.0)
    assert Members(voters=tuple("abcd")) == members_of(group, "a")


@pytest.mark.parametrize("names", [("a", "a"), ("a", ""), (" ",), ("a\n",), ("a" * 256,), (1,)])
@pytest.mark.parametrize("field", ["voters", "outgoing", "learners", "joining", "addresses"])
def test_invalid_and_duplicate_names_are_rejected(field, names):
    """Each would count as one more server."""
    value: Any = [(name, "host:1") for name in names] if field == "addresses" else names
    with pytest.raises(ValueError, match="server"):
        Members(**{field: value})


def test_a_duplicate_name_from_a_peer_is_rejected():
    """The wire format decodes configurations with this method."""
    with pytest.raises(ValueError, match="twice"):
        Members.from_bytes(Members(voters=("a", "b")).to_bytes().replace(b'"b"', b'"a"'))
