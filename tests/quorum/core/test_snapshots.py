"""Compaction and InstallSnapshot (§7)."""

from __future__ import annotations

import random

import pytest

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Apply, Persist, Report, Restore, Role, SendSnapshot, Snapshot, Trim
from quorum._core.events import (
    Compacted,
    EntriesApplied,
    MembersProposed,
    NotCompacted,
    Persisted,
    Proposed,
    Recovered,
    SnapshotArrived,
    SnapshotRequested,
    SnapshotSent,
)
from quorum._core.messages import Entries, Kind, Members, SnapshotMark
from quorum._core.raft import Raft

SMALL = Config(tail_entries=2, tuning=Tuning(snapshot_entries=10))
ABC = Members(voters=("a", "b", "c"))


def fill(group, leader, count):
    for k in range(count):
        group.propose(leader, b"%d" % k)
        group.settle()


def test_compaction_keeps_a_tail_of_the_log(make_group):
    """The snapshot is ordered after the entries that it covers, and then the log shrinks."""
    group = make_group(config=SMALL)
    group.elect("a")

    fill(group, "a", 25)

    statistics = group.nodes["a"].statistics()
    assert statistics.snapshot_index > 10
    assert statistics.first_index == statistics.snapshot_index - 1
    assert 2 <= len(group.effects("a", Snapshot)) == len(group.effects("a", Trim))


def test_large_entries_are_compacted_by_their_bytes(make_group):
    """Few but large entries fill memory too."""
    group = make_group(config=Config(snapshot_bytes=1000, tail_entries=0))
    group.elect("a")

    group.propose("a", b"x" * 1500)
    group.settle()

    assert group.nodes["a"].statistics().snapshot_index > 0


def test_empty_entries_count_towards_the_snapshot_threshold(make_group):
    """The log is bounded even if no driver asks for a snapshot."""
    group = make_group(config=Config(snapshot_bytes=1000))
    group.elect("a")

    for _ in range(20):
        group.propose("a", b"")
        group.settle()

    assert group.nodes["a"].statistics().snapshot_index > 0


def test_a_tail_of_large_entries_is_short(make_group):
    """Ten thousand of them, as many as are kept of small ones, would fill any memory."""
    group = make_group(config=Config(snapshot_bytes=1000))
    group.elect("a")

    for _ in range(20):
        group.propose("a", b"x" * 400)
        group.settle()

    statistics = group.nodes["a"].statistics()
    assert 0 < statistics.snapshot_index + 1 - statistics.first_index <= 2


def test_a_follower_that_is_too_far_behind_gets_a_snapshot_and_then_entries(make_group):
    """The entries that it lacks are gone; it goes on after the snapshot."""
    group = make_group(config=SMALL)
    group.elect("a")
    group.settle()
    for k in range(30):
        group.propose("a", b"%d" % k)
        group.settle(lambda sender, to, _: "c" not in (sender, to))
    group.advance_time(0.2)
    assert sorted({order.to for _, order in group.snapshots}) == ["c"]

    group.send_snapshots()
    group.settle()
    group.advance_time(0.2)

    ours, theirs = group.nodes["a"].statistics(), group.nodes["c"].statistics()
    assert (ours.commit, ours.last_index) == (theirs.commit, theirs.last_index)
    assert len(group.effects("c", Restore)) == 1


def test_servers_stagger_their_snapshots(make_group):
    """A snapshot of a large state is work, so in each interval every server has its own index."""
    group = make_group(
        config=Config(tail_entries=0, tuning=Tuning(snapshot_entries=30, thrifty_after=1000))
    )
    group.elect("a")

    fill(group, "a", 100)

    marks = {
        name: [snapshot.mark.index for snapshot in group.effects(name, Snapshot)] for name in "abc"
    }
    assert {"a": [30, 60, 90], "b": [10, 40, 70, 100], "c": [20, 50, 80]} == marks


def test_a_snapshot_can_be_requested(make_group):
    """This works even if the state has a snapshot, which may be damaged.

    Only one runs at a time.
    """
    group = make_group(("a",), config=Config())
    group.elect("a")
    group.step("a", SnapshotRequested())
    first = group.effects("a", Snapshot)
    assert [group.nodes["a"].statistics().applied] == [order.mark.index for order in first]

    group.step("a", SnapshotRequested())
    assert 2 * first == group.effects("a", Snapshot)
    fill(group, "a", 10)
    assert 2 * first == group.effects("a", Snapshot)


@pytest.mark.parametrize(
    "config",
    [
        Config(tail_entries=0, tuning=Tuning(snapshot_entries=5)),
        Config(snapshot_bytes=5, tail_entries=0, tuning=Tuning(snapshot_entries=10_000)),
    ],
)
def test_a_snapshot_that_was_not_saved_is_taken_again(config):
    """The log stays as it is until then, and nothing is ordered while nothing is new."""
    recovered = Recovered(1, "a", SnapshotMark(members=Members(voters=("a",))))
    server = Raft("a", recovered, config, now=0.0, random=random.Random(1))
    applied, orders = 0, []

    def go(*events):
        nonlocal applied
        for effect in server.step(events, now=server.deadline):
            if isinstance(effect, Persist):
                go(Persisted(effect.ticket))
            elif isinstance(effect, Apply):
                applied = effect.entries.last
                go(EntriesApplied(applied))
            elif isinstance(effect, Snapshot):
                orders.append(effect.mark)

    go()
    for k in range(10):
        go(Proposed(k, (b"x",)))
    (mark,) = orders
    go(NotCompacted(mark))
    assert [mark] == orders

    go(Proposed(99, (b"x",)))
    assert [mark.index, applied] == [mark.index for mark in orders]
    go(Compacted(orders[-1]))
    assert orders[-1] == server._state.log.mark


def test_a_snapshot_that_was_lost_is_sent_again(make_group):
    """The driver says that it failed; the next heartbeat tries again."""
    group = make_group(config=SMALL)
    group.elect("a")
    for k in range(30):
        group.propose("a", b"%d" % k)
        group.settle(lambda sender, to, _: "c" not in (sender, to))
    group.advance_time(0.2)
    (_, order) = group.snapshots.pop()
    group.snapshots.clear()

    group.step("a", SnapshotSent("c", order.mark, ok=False))
    group.advance_time(0.2)

    assert [order.to for _, order in group.snapshots] == ["c"]


def test_no_snapshot_is_sent_to_a_follower_that_is_silent(make_group):
    """Heartbeats ask whether it is back; then it gets one."""
    group = make_group(config=SMALL)
    group.elect("a")
    group.settle()

    def without_c(sender, to, _):
        return "c" not in (sender, to)

    for k in range(30):
        group.propose("a", b"%d" % k)
        group.settle(without_c)
    group.advance_time(0.2)
    (_, order) = group.snapshots.pop()
    group.advance_time(1.0, without_c)
    group.step("a", SnapshotSent("c", order.mark, ok=False))
    group.advance_time(1.0, without_c)
    assert [] == group.snapshots

    group.advance_time(0.2)
    assert ["c"] == [order.to for _, order in group.snapshots]


def test_a_snapshot_replaces_a_log_that_diverged(run):
    """Conflicting entries are discarded at once, including their configurations."""
    odd = Entries(2, (1,), (0,), bytes((Kind.MEMBERS,)), (Members(voters=("x",)).to_bytes(),))
    recovered = Recovered(1, None, SnapshotMark(members=ABC), run(1, 1, b"x"))
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))
    server._state.log.append(odd)
    mark = SnapshotMark(9, 3, 5, ABC, 0)

    effects = server.step([SnapshotArrived("b", 4, 1, mark)], now=0.1)

    (write,) = [e for e in effects if isinstance(e, Persist)]
    assert (4, mark, None) == (write.term, write.reset, write.entries)
    assert Restore(mark) in effects
    statistics = server.statistics()
    assert (
        statistics.commit,
        statistics.last_index,
        statistics.last_term,
        statistics.term,
    ) == (9, 9, 3, 4)
    assert statistics.members == ABC


def test_a_conflicting_snapshot_discards_even_a_longer_log(run):
    """What follows an entry that was never committed was never committed either."""
    recovered = Recovered(1, None, SnapshotMark(members=ABC), run(1, 1, *[b"x"] * 12))
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))
    mark = SnapshotMark(9, 3, 5, ABC, 0)

    server.step([SnapshotArrived("b", 4, 1, mark)], now=0.1)

    statistics = server.statistics()
    assert (9, 9, 3) == (statistics.commit, statistics.last_index, statistics.last_term)


def test_a_snapshot_that_matches_the_log_keeps_it(run):
    """Entries after it are retained, nothing is restored."""
    recovered = Recovered(3, None, SnapshotMark(members=ABC), run(1, 3, b"1", b"2", b"3"))
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))

    effects = server.step([SnapshotArrived("b", 3, 1, SnapshotMark(2, 3, 0, ABC))], now=0.1)

    assert [e for e in effects if isinstance(e, Restore | Persist)] == []
    assert (server.statistics().commit, server.statistics().last_index) == (2, 3)


def test_a_stale_snapshot_or_leader_changes_nothing(run):
    """Neither the term nor the log nor the machine goes back."""
    mark = SnapshotMark(5, 3, 0, ABC)
    recovered = Recovered(4, None, mark, run(6, 3, b"x"), 3)
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))
    server.step([EntriesApplied(5)], now=0.0)

    effects = server.step(
        [
            SnapshotArrived("b", 3, 1, SnapshotMark(50, 3, 0, ABC)),
            SnapshotArrived("b", 4, 1, SnapshotMark(4, 2, 0, ABC)),
        ],
        now=0.1,
    )

    assert [e for e in effects if isinstance(e, Restore | Persist)] == []
    assert (
        server.statistics().term,
        server.statistics().commit,
        server.statistics().last_index,
    ) == (4, 5, 6)


def test_a_local_snapshot_is_dropped_if_a_newer_one_was_installed():
    """The local snapshot began before the installation, and finished after it."""
    mark = SnapshotMark(9, 2, 0, ABC)
    recovered = Recovered(2, None, mark, Entries(10), 2)
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))

    effects = server.step([Compacted(SnapshotMark(7, 2, 0, ABC))], now=0.1)

    assert [e for e in effects if isinstance(e, Trim)] == []


def test_a_restart_recovers_from_the_snapshot_and_the_log(run):
    """The machine is restored first; only then are later entries applied."""
    mark = SnapshotMark(5, 3, 0, Members(voters=("a",)))
    recovered = Recovered(4, "a", mark, run(6, 3, b"x"), 3)
    server = Raft("a", recovered, Config(), now=0.0, random=random.Random(1))

    effects = server.step([], now=0.0)

    assert Restore(mark) == effects[0]
    assert (server.statistics().commit, server.statistics().applied) == (5, 0)


def test_a_lone_server_recovers_its_committed_entries_after_a_restart(make_group, run):
    """Commit is not stored: it comes back with the first entry of the new term."""
    group = make_group("a")
    del group.nodes["a"]
    recovered = Recovered(2, "a", SnapshotMark(members=Members(voters=("a",))), run(1, 2, b"x"))
    group.add("a", Members(), recovered)

    group.advance_time(3.0)

    assert group.applied["a"] == [b"x"]
    assert Role.LEADER is group.nodes["a"].statistics().role


def test_a_snapshot_is_sent_to_a_newcomer_when_the_log_is_fully_compacted(make_group):
    """Nothing is left to send but the snapshot."""
    group = make_group(config=Config(tail_entries=0, tuning=Tuning(snapshot_entries=5)))
    group.elect("a")
    fill(group, "a", 12)
    group.add("d", Members())
    group.step("a", MembersProposed(99, Members(voters=tuple("abcd"))))
    group.settle()
    for _ in range(5):
        group.advance_time(0.2)
        group.send_snapshots()
        group.settle()

    assert group.nodes["a"].statistics().commit == group.nodes["d"].statistics().commit
    assert len(group.effects("a", SendSnapshot)) >= 1


def with_snapshot_in_flight(make_group, config=SMALL):
    """Return a group whose leader "a" has begun to send a snapshot to "c"."""
    group = make_group(config=config)
    group.elect("a")
    away = group.nodes.pop("c")
    fill(group, "a", 25)
    group.nodes["c"] = away
    group.advance_time(0.2)
    assert len(group.snapshots) == 1
    return group


def test_the_log_is_kept_for_a_follower_that_receives_a_snapshot(make_group):
    """One snapshot is enough under load. Afterwards the log shrinks again."""
    group = with_snapshot_in_flight(make_group)
    fill(group, "a", 50)
    group.send_snapshots()
    group.advance_time(0.2)
    assert group.nodes["c"].statistics().applied == group.nodes["a"].statistics().applied

    fill(group, "a", 10)
    statistics = group.nodes["a"].statistics()
    assert statistics.first_index == statistics.snapshot_index - 1


def test_the_log_that_is_kept_for_a_follower_has_a_limit(make_group):
    """Beyond it the leader warns, and names the setting."""
    group = with_snapshot_in_flight(make_group, tuned(SMALL, catch_up_bytes_max=1000))
    fill(group, "a", 50)

    statistics = group.nodes["a"].statistics()
    assert statistics.first_index == statistics.snapshot_index - 1
    assert "raise snapshot_bytes" in group.effects("a", Report)[-1].text


def test_a_follower_gets_one_snapshot_at_a_time(make_group):
    """This holds even if its leader is elected again meanwhile."""
    group = with_snapshot_in_flight(make_group)
    group.elect("b")
    group.elect("a")
    group.advance_time(1.0)

    assert len(group.effects("a", SendSnapshot)) == 1


def test_a_rejection_from_before_the_snapshot_does_not_cause_another(make_group):
    """Heartbeats and the snapshot use different connections, so they overtake each other."""
    group = with_snapshot_in_flight(make_group)
    group.now = group.nodes["a"].deadline
    group.step("a")
    group.deliver()
    group.send_snapshots()
    group.settle()

    assert len(group.effects("a", SendSnapshot)) == 1


def test_servers_take_snapshots_of_large_entries_at_different_times(make_group):
    """The limit in bytes would be reached at the same entry everywhere."""
    group = make_group(config=Config(snapshot_bytes=2000))
    group.elect("a")
    fill(group, "a", 40)

    assert len({group.effects(name, Snapshot)[0].mark.index for name in "abc"}) == 3


def test_a_follower_waits_for_no_snapshot_if_the_log_has_what_it_needs(make_group):
    """Its acknowledgements were late, so the leader began a transfer, which never ends here."""
    group = make_group(
        config=Config(tail_entries=5, tuning=Tuning(snapshot_entries=1000, thrifty_after=1000))
    )
    group.elect("a")
    group.settle()
    leader, late = group.nodes["a"]._state, []

    def delay_replies(sender, to, message):
        if sender == "c":
            late.append((sender, to, message))
        return sender != "c"

    for number in range(10):
        group.propose("a", b"%d" % number)
        group.settle(delay_replies)
    for number in range(2):
        group.propose("a", b"%d" % number)
        group.settle(lambda sender, to, _: "c" not in (sender, to))
    group.step("a", SnapshotRequested())
    leader.peers["c"].probe(0)
    group.advance_time(0.2, lambda sender, to, _: "c" not in (sender, to))
    assert [order.to for _, order in group.snapshots] == ["c"]

    group.in_flight += late
    group.settle()
    group.advance_time(0.2)

    assert group.applied["c"] == group.applied["a"]


def compact_without_cheap_entries(group):
    """Return the number of entries that `a` retains before a new snapshot."""
    index = group.nodes["a"].statistics().applied
    group.step("a", Compacted(group.nodes["a"].mark_at(index), tail_bytes=0))
    return index + 1 - group.nodes["a"].statistics().first_index


def test_expensive_entries_are_kept_for_a_follower_that_is_receiving_them(make_group):
    """A snapshot would interrupt its service."""
    group = make_group()
    group.elect("a")
    group.slow_disks.add("c")
    fill(group, "a", 5)

    assert 5 == compact_without_cheap_entries(group)


def test_expensive_entries_are_not_kept_for_a_silent_follower(make_group):
    """A busy leader has deferred that follower, but not because it is merely slow."""
    group = make_group(config=tuned(Config(), thrifty_after=1))
    group.elect("a")
    del group.nodes["c"]
    group.advance_time(1)
    fill(group, "a", 20)

    assert 0 == compact_without_cheap_entries(group)


def test_no_trim_can_overtake_the_write_that_installs_a_snapshot(make_group):
    """With a full disk it did, and the waiting writes then no longer fitted the log."""
    group = make_group()
    group.slow_disks.add("b")
    mark = SnapshotMark(50, 3, members=Members(voters=("a", "b", "c")))
    group.step("b", SnapshotArrived("a", 3, 1, mark))

    group.step("b", Compacted(mark, keep_tail=False))

    assert [] == group.effects("b", Trim)
