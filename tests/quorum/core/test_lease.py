"""Each rule of the read lease, in the situation that needs it."""

from __future__ import annotations

import pytest
from attrs import evolve

from quorum._config import Config, tuned
from quorum._core.effects import Answer, Send
from quorum._core.events import (
    MembersProposed,
    ReadRequested,
    Received,
    Recovered,
    SnapshotArrived,
    TransferRequested,
)
from quorum._core.messages import Entries, Members, ReadIndex, ReadIndexReply

LENGTH = 2.0
"""Longer than an election or the replacement of a disk, so that these fit within one lease."""

LEASES = Config(read_lease=LENGTH)


def leased(make_group, voters="abc", learners="", config=LEASES):
    """Return a group that `a` leads, and in which nobody holds a lease yet."""
    group, members = make_group("", config), Members(voters=voters, learners=learners)
    for name in members.everyone:
        group.add(name, members, server_id=f"disk-{name}")
    group.elect("a")
    group.advance_time(2 * LENGTH)
    group.propose("a", b"first")  # with only configurations in its log, a leader bootstraps again
    group.advance_time(0.2)
    group.applied = {name: [] for name in group.nodes}
    return group


def without(*names):
    return lambda sender, to, _: sender not in names and to not in names


def reads_at_once(group, name, *, lease=True):
    effects = group.step(name, ReadRequested(100, lease=lease))
    return any(isinstance(effect, Answer) for effect in effects)


def holds_lease(group, name):
    return group.now < group.nodes[name].leased_index()[1]


def gets_lease(group, name):
    reads_at_once(group, name)
    group.settle()
    return holds_lease(group, name)


def lease_duration_at(group, name):
    return group.nodes[name].statistics().members.read_lease


def restart(group, name, read_lease=LENGTH):
    """Start a server again from a snapshot of its whole log."""
    node = group.nodes[name]
    was = node.statistics()
    mark = node.mark_at(was.last_index)
    disk = Recovered(was.term, was.vote, mark, Entries(mark.index + 1), mark.term, f"disk-{name}")
    group.config = evolve(group.config, read_lease=read_lease)
    group.add(name, mark.members, disk)
    group.step(name)


def freeze_holder(group, name):
    """Give a server a lease, and take it out. Return the lease's end on the slowest legal clock."""
    assert gets_lease(group, name)
    return group.now + 1.25 * (group.nodes.pop(name).leased_index()[1] - group.now)


def assert_write_waits_until(group, end):
    leader = group.leader()
    group.propose(leader, b"x")
    group.settle()
    assert group.now < end - 0.001
    group.advance_time(end - 0.001 - group.now)
    assert group.applied[leader] == []

    group.advance_time(LENGTH)
    assert group.applied[leader] == [b"x"]


@pytest.mark.parametrize("voters", ["abc", "abcde"])
@pytest.mark.parametrize("name", "abz")
def test_a_confirmed_read_gives_any_member_a_lease(make_group, voters, name):
    """The leader, a follower and a learner then read without a message."""
    group = leased(make_group, voters, "z")
    assert not reads_at_once(group, name)
    group.settle()

    assert reads_at_once(group, name)
    assert group.in_flight == []


def test_ordinary_reads_neither_use_a_lease_nor_ask_for_one(make_group):
    """Reads of classes and registries depend on no clock, whatever the settings are."""
    group = leased(make_group)
    reads_at_once(group, "b", lease=False)
    group.settle()
    assert not holds_lease(group, "b")

    for name in "ab":
        assert gets_lease(group, name)
        assert not reads_at_once(group, name, lease=False)


def test_disabled_leases_have_no_overhead(make_group):
    """It sends only what 0.4 can read, and a new leader commits at once."""
    group = leased(make_group, config=Config())
    assert not gets_lease(group, "a")
    assert not gets_lease(group, "b")
    sent = [send.message for send in group.effects("b", Send)]
    assert [message.wants_lease for message in sent if isinstance(message, ReadIndex)] == [False]
    assert b"lease" not in group.nodes["a"].statistics().members.to_bytes()

    group.step("a", TransferRequested(1, "b"))
    group.settle()
    group.propose("b", b"x")
    group.settle()
    assert group.applied["b"] == [b"x"]


def test_a_lease_counts_from_the_beginning_of_its_read(make_group):
    """Another leader may be elected while the confirmation is on its way."""
    for name in "ab":
        group = leased(make_group)
        reads_at_once(group, name)
        group.now += 0.2
        group.settle()
        group.advance_time(LENGTH - 0.201)
        assert reads_at_once(group, name)

        group.advance_time(0.002)
        assert not reads_at_once(group, name)


def test_a_leader_without_a_majority_grants_no_lease(make_group):
    """The three other voters may have elected its successor."""
    group = leased(make_group, "abcde")
    for name in "ab":
        reads_at_once(group, name)
        group.settle(without(*"cde"))
        assert not holds_lease(group, name)


# Rule 1.


def test_a_new_leader_waits_for_the_lease_of_the_old_one(make_group):
    """The election itself does not wait."""
    group = leased(make_group)
    end = freeze_holder(group, "a")
    group.advance_time(1.5)

    assert_write_waits_until(group, end)


def test_the_target_of_a_transfer_waits_for_older_leases(make_group):
    """It does not know who holds one."""
    group = leased(make_group)
    end = freeze_holder(group, "c")
    group.elect("b")

    assert_write_waits_until(group, end)


def test_a_sole_voter_that_restarts_waits_for_its_learner(make_group):
    """It takes the length from its snapshot, although its own setting is now off."""
    group = leased(make_group, "a", "b")
    end = freeze_holder(group, "b")
    restart(group, "a", read_lease=None)
    group.elect("a")

    assert_write_waits_until(group, end)


# Rule 2.


def test_a_commit_waits_for_a_silent_lease_holder(make_group):
    """A learner counts too."""
    for name in "cz":
        group = leased(make_group, learners="z")
        assert_write_waits_until(group, freeze_holder(group, name))


def test_a_commit_does_not_wait_for_a_heartbeat_after_the_lease(make_group):
    """The end of the lease is a deadline of the leader."""
    group = leased(make_group, config=Config(read_lease=0.001))
    freeze_holder(group, "c")
    group.propose("a", b"x")
    group.settle()
    group.advance_time(0.002)

    assert group.applied["a"] == [b"x"]


def test_a_commit_waits_for_a_removed_lease_holder(make_group):
    """The leader sends it nothing more, so it does not learn of its removal."""
    group = leased(make_group, learners="z")
    end = freeze_holder(group, "z")
    group.step("a", MembersProposed(1, Members(voters="abc")))

    assert_write_waits_until(group, end)


def test_another_server_id_cannot_acknowledge_for_a_lease_holder(make_group):
    """The replaced machine may still run."""
    group = leased(make_group)
    end = freeze_holder(group, "c")
    group.add("c", Members(), server_id="empty")

    assert_write_waits_until(group, end)
    assert gets_lease(group, "c")


def test_responsive_lease_holders_delay_no_commit(make_group):
    """The leader never defers them, and notifies them of each commit at once."""
    group = leased(make_group, config=tuned(LEASES, thrifty_after=1))
    assert all(gets_lease(group, name) for name in "abc")
    group.advance_time(0.1)

    for count in range(1, 5):
        group.propose("a", b"x")
        group.settle()
        assert all(len(group.applied[it]) == count and holds_lease(group, it) for it in "abc")


# Rule 3.


def test_a_follower_that_lacks_a_commit_gets_no_lease(make_group):
    """It has applied all that it knows of, so it would read at once."""
    group = leased(make_group)
    group.propose("a", b"x")
    group.settle(without("c"))
    reads_at_once(group, "c")
    group.settle(lambda _s, _to, message: isinstance(message, ReadIndex | ReadIndexReply))

    assert not reads_at_once(group, "c")


def test_a_lease_holder_with_a_slow_disk_delays_commits_once(make_group):
    """It has all committed entries, but only because the commits wait for it."""
    group = leased(make_group, config=evolve(LEASES, disk_grace=60.0))
    assert gets_lease(group, "c")
    group.slow_disks.add("c")
    group.propose("a", b"x")
    for _ in range(13):
        gets_lease(group, "c")
        group.advance_time(LENGTH / 10)

    assert group.applied["a"] == [b"x"]


# Rule 4.


def test_a_lease_read_waits_for_acknowledged_entries(make_group):
    """The leader has answered the writer, and the holder does not know of the commit yet."""
    group = leased(make_group)
    assert gets_lease(group, "c")
    group.propose("a", b"x")
    while not group.applied["a"]:
        assert group.deliver()

    assert not holds_lease(group, "c")
    assert not reads_at_once(group, "c")


def test_a_lease_read_waits_for_the_state_machine(make_group):
    """The lease replaces only the messages."""
    for name in "ac":
        group = leased(make_group)
        assert gets_lease(group, name)
        group.stuck_machines.add(name)
        group.propose("a", b"x")
        group.settle()

        assert not holds_lease(group, name)
        assert not reads_at_once(group, name)


def test_a_lease_read_waits_until_a_snapshot_is_restored(make_group):
    """It acknowledges the snapshot without waiting for the state machine."""
    group = leased(make_group)
    assert gets_lease(group, "c")
    group.propose("a", b"x")
    mark = group.nodes["a"].mark_at(group.nodes["a"].statistics().last_index)
    group.nodes["c"].step([SnapshotArrived("a", mark.term, 1, mark)], now=group.now)

    assert not holds_lease(group, "c")


def test_a_grant_from_before_a_restart_gives_no_lease(make_group):
    """The restarted server cannot know when that lease began."""
    group = leased(make_group)
    reads_at_once(group, "c")
    group.deliver()
    ((_, _, grant),) = group.in_flight
    restart(group, "c")
    group.advance_time(0.1)
    reads_at_once(group, "c")
    group.step("c", Received("a", grant, group.nodes["a"].identity))

    assert grant.lease
    assert not holds_lease(group, "c")


# Rule 5.


def test_leases_begin_when_all_members_have_asked_for_them(make_group):
    """A silent member may run 0.4, which reports no length. The shortest length counts."""
    group = make_group("abc", LEASES)
    del group.nodes["c"]
    group.elect("a")
    group.advance_time(1)
    assert lease_duration_at(group, "a") == 0

    group.config = Config()
    group.add("c", Members(voters="abc"))
    group.advance_time(1)
    assert lease_duration_at(group, "a") == 0

    group.nodes["c"]._state.config = Config(read_lease=1)
    group.advance_time(1)
    assert [lease_duration_at(group, name) for name in "abc"] == [1, 1, 1]


def test_an_uncommitted_lease_duration_is_not_granted(make_group):
    """The next leader may lack it, and would not wait."""
    group = leased(make_group)
    restart(group, "c", read_lease=None)
    group.advance_time(1)
    restart(group, "c")
    group.slow_disks |= {"b", "c"}
    group.advance_time(0.2)

    assert lease_duration_at(group, "a") == LENGTH
    assert not gets_lease(group, "a")


def test_the_lease_duration_is_fixed_until_all_leases_expire(make_group):
    """The next leader would use the new length, even if it was not committed."""
    for name in "az":
        group = leased(make_group, learners="z")
        assert gets_lease(group, name)
        restart(group, "b", read_lease=None)
        group.advance_time(0.2, without("z"))
        end = group.nodes.pop(name).leased_index()[1]
        group.nodes.pop("a", None)
        group.advance_time(1.5)

        assert_write_waits_until(group, end)


def test_constant_reads_do_not_keep_leases_from_being_switched_off(make_group):
    """One server's setting is enough."""
    group = leased(make_group)
    restart(group, "c", read_lease=0)
    for _ in range(30):
        holders = [name for name in "ab" if gets_lease(group, name)]
        group.advance_time(LENGTH / 10)

    assert (holders, lease_duration_at(group, "b")) == ([], 0)


def test_a_membership_change_keeps_the_lease_duration(make_group):
    """The operator's configuration has none."""
    group = leased(make_group)
    group.step("a", MembersProposed(1, Members(voters="ab")))

    assert lease_duration_at(group, "a") == LENGTH
