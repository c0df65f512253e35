"""Tests of quorum._core.extensions.readiness: facts for people and load balancers."""

from __future__ import annotations

from quorum._config import Config, Tuning
from quorum._core.effects import Refusal, Refuse, Role
from quorum._core.events import MembersProposed, Proposed, ReadRequested, Recovered
from quorum._core.messages import Entries, Members, SnapshotMark


def statistics(group, name):
    return group.nodes[name].statistics()


def test_a_server_has_caught_up_when_it_has_applied_what_was_committed(make_group):
    """One that joins later first has to receive it."""
    group = make_group()
    group.elect("a")
    for number in range(5):
        group.propose("a", b"%d" % number)
        group.settle()
    group.advance_time(0.1)
    assert all(statistics(group, name).caught_up for name in "abc")

    group.add("d", Members())
    group.step("a", MembersProposed(50, Members(voters=tuple("abc"), learners=("d",))))
    assert not statistics(group, "d").caught_up
    group.advance_time(0.5)
    assert statistics(group, "d").caught_up


def test_a_restarted_cluster_has_caught_up_only_after_an_election(make_group):
    """A leader does not know what is committed before its first entry is."""
    group = make_group()
    assert not any(statistics(group, name).caught_up for name in "abc")
    group.elect("a")
    group.advance_time(0.1)
    assert all(statistics(group, name).caught_up for name in "abc")


def test_the_voters_that_do_not_answer_are_known(make_group):
    """Both a leader and a server without a leader report them."""
    group = make_group()
    group.elect("a")
    group.advance_time(0.1)
    assert () == statistics(group, "a").silent == statistics(group, "b").silent

    group.advance_time(0.6, lambda sender, to, _: "c" not in (sender, to))
    assert ("c",) == statistics(group, "a").silent
    group.advance_time(5.0, lambda sender, to, _: "c" not in (sender, to))
    assert ("a", "b") == statistics(group, "c").silent


def removed(make_group, name):
    """A group that has removed this server, which does not know it."""
    group = make_group()
    group.elect("a")
    group.advance_time(0.1)
    others = tuple(other for other in "abc" if other != name)
    group.step("a", MembersProposed(50, Members(voters=others)))
    group.advance_time(0.1)
    return group


def test_a_removed_server_learns_that_it_was_removed(make_group):
    """It asks for votes, and the others tell it. Its callers are refused at once."""
    group = removed(make_group, "c")
    group.advance_time(3.0)

    assert statistics(group, "c").removed
    assert not statistics(group, "b").removed
    effects = group.step("c", Proposed(60, (b"x",)), ReadRequested(61))
    assert {60: Refusal.REMOVED, 61: Refusal.REMOVED} == {
        effect.tag: effect.reason for effect in effects if isinstance(effect, Refuse)
    }


def test_a_removed_leader_knows_that_it_was_removed(make_group):
    """It has committed the configuration itself."""
    group = removed(make_group, "a")
    assert Role.FOLLOWER is statistics(group, "a").role
    assert statistics(group, "a").removed


def test_a_server_that_is_added_again_is_no_longer_removed(make_group):
    """The leader replicates to it again."""
    group = removed(make_group, "c")
    group.advance_time(3.0)
    leader = group.leader()
    group.step(leader, MembersProposed(70, Members(voters=tuple("abc"))))
    group.advance_time(1.0)
    assert not statistics(group, "c").removed


def test_a_leader_without_a_majority_refuses_reads_even_if_it_does_not_step_down(make_group):
    """With `check_quorum` off it stays leader; its readers must not wait for ever."""
    group = make_group(config=Config(tuning=Tuning(check_quorum=False)))
    group.elect("a")
    group.advance_time(0.1)
    group.step("a", ReadRequested(80))
    group.advance_time(1.0, lambda sender, to, _: "a" not in (sender, to))

    assert Role.LEADER is statistics(group, "a").role
    assert None is statistics(group, "a").leader
    assert Refuse(80, Refusal.NOT_LEADER, None) in group.effects("a", Refuse)


def test_a_restarted_follower_has_not_caught_up_before_it_hears_the_leader(make_group):
    """Its snapshot is of the present term, but it may have missed any number of commands."""
    group = make_group("abc")
    mark = SnapshotMark(5, 1, members=group.nodes["a"].statistics().members)
    group.add("c", mark.members, Recovered(1, None, mark, Entries(6), 1))

    group.step("c")

    assert 5 == group.nodes["c"].statistics().applied
    assert not group.nodes["c"].statistics().caught_up
