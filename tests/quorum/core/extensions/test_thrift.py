"""A busy leader sends rounds to a majority, and to the other followers in batches."""

from __future__ import annotations

import pytest
from attrs import evolve

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Answer, Send
from quorum._core.events import ReadRequested
from quorum._core.extensions.thrift import DEFERRAL_FACTOR_MAX
from tests.simulation.raft.world import run

CONFIG = Config(forward=True, tuning=Tuning(thrifty_after=3))


def write(group):
    """Commit a command at the leader, and return the followers that it was sent to."""
    group.propose("a", b"x")
    receivers = {to for _, to, _ in group.in_flight}
    group.settle()
    return receivers


def busy(group):
    group.elect("a")
    for _ in range(5):
        write(group)
    return group


@pytest.mark.parametrize("names", ["ab", "abc", "abcd", "abcde"])
def test_a_busy_leader_commits_with_a_bare_majority(make_group, names):
    """The other followers have applied everything after `commit_delay`."""
    group = busy(make_group(names, CONFIG))

    assert len(write(group)) == len(names) // 2
    assert len(group.applied["a"]) == 6
    group.advance_time(CONFIG.commit_delay)
    assert all(len(group.applied[name]) == 6 for name in names)


def test_an_idle_leader_stops_deferring_followers(make_group):
    """A leader that has time sends to all followers at once."""
    group = busy(make_group("abc", CONFIG))
    group.advance_time(3 * CONFIG.commit_delay)

    assert write(group) == {"b", "c"}


def test_deferral_of_followers_resumes_after_one_slow_round(make_group):
    """Only that round goes to all followers."""
    group = busy(make_group("abc", CONFIG))
    for _ in range(10):
        write(group)
    group.advance_time(1.5 * CONFIG.commit_delay)
    write(group)

    assert len(write(group)) == 1


def test_no_follower_is_deferred_without_a_commit_delay(make_group):
    """`commit_delay=0` disables thrifty rounds."""
    assert write(busy(make_group("abc", evolve(CONFIG, commit_delay=0.0)))) == {"b", "c"}


def test_a_read_survives_the_failure_of_the_chosen_follower(make_group):
    """The deferred follower confirms it after `commit_delay`, before the next heartbeat."""
    group = make_group("abc", evolve(CONFIG, heartbeat=0.25))
    group.elect("a")
    group.advance_time(group.nodes["a"].deadline - group.now + 0.01)
    for tag in range(100, 106):
        group.settle()
        group.step("a", ReadRequested(tag))
    ((_, chosen, _),) = group.in_flight
    del group.nodes[chosen]

    group.advance_time(CONFIG.commit_delay)

    assert group.effects("a", Answer)[-1].tag == 105


def test_a_follower_with_a_stalled_disk_is_not_chosen_again(make_group):
    """It still answers heartbeats, but its log is behind."""
    group = busy(make_group("abc", CONFIG))
    group.now += CONFIG.commit_delay / 2
    group.slow_disks = write(group)
    for _ in range(2 * DEFERRAL_FACTOR_MAX):  # further rounds do not postpone the choice for ever
        write(group)
        group.advance_time(CONFIG.commit_delay * 0.6)

    assert write(group) == {"b", "c"} - group.slow_disks
    assert len(group.applied["a"]) == 7 + 2 * DEFERRAL_FACTOR_MAX


@pytest.mark.parametrize("reads", [True, False])
def test_a_follower_with_callers_is_not_deferred(make_group, reads):
    """Its callers wait for the entries and for their commit."""
    group = busy(make_group("abc", CONFIG))
    (deferred,) = {"b", "c"} - write(group)

    if reads:
        group.step(deferred, ReadRequested(100))
    else:
        group.propose(deferred, b"y")
    group.settle()

    assert len(group.applied[deferred]) == 7 - reads
    assert all(deferred in write(group) for _ in range(10))


def test_a_command_at_a_follower_needs_no_message_to_the_other_one(make_group):
    """Only the follower whose caller waits is told of the commit at once."""
    group = make_group("abc", CONFIG)
    group.elect("a")
    for _ in range(6):
        start = len(group.log)
        group.propose("c", b"x")
        group.settle()

    sent = [effect.to for _, effect in group.log[start:] if isinstance(effect, Send)]
    assert sorted(sent) == ["a", "a", "c", "c", "c"]
    assert len(group.applied["c"]) == 6
    group.advance_time(CONFIG.commit_delay)
    assert len(group.applied["b"]) == 6


def test_a_slow_follower_with_callers_does_not_delay_commits(make_group):
    """The leader serves that follower in addition to the one that it needs."""
    group = make_group("abc", CONFIG)
    group.elect("a")
    group.slow_disks.add("c")
    for count in range(1, 10):
        group.step("c", ReadRequested(100 + count))
        group.settle()
        write(group)

        assert len(group.applied["a"]) == count


@pytest.mark.long
def test_a_follower_that_is_catching_up_is_not_deferred():
    """With this seed's window of one entry, three followers received one entry per heartbeat."""
    assert run(3100266).violations == []


def test_a_deferred_follower_needs_no_snapshot(make_group):
    """Compaction keeps the entries that the leader has held back, even beyond the usual tail."""
    group = busy(make_group("abc", tuned(CONFIG, snapshot_entries=10, tail_entries=2)))
    for _ in range(20):
        write(group)
    group.advance_time(CONFIG.commit_delay)

    assert group.snapshots == []
    assert all(len(group.applied[name]) == 25 for name in "abc")


def read_constantly(group, *, rounds_per_delay=20):
    """Read for twice the longest deferral; return the followers that received a message."""
    start = len(group.log)
    for _ in range(2 * DEFERRAL_FACTOR_MAX * rounds_per_delay):
        group.tag += 1
        group.step("a", ReadRequested(group.tag))
        group.advance_time(CONFIG.commit_delay / rounds_per_delay)
        group.settle()
    return {effect.to for _, effect in group.log[start:] if isinstance(effect, Send)} - {"a"}


def busy_with_reads(make_group):
    """Return a group whose next heartbeat is far away."""
    group = make_group("abc", evolve(CONFIG, heartbeat=0.25))
    group.elect("a")
    group.advance_time(group.nodes["a"].deadline - group.now + 0.01)
    read_constantly(group)
    return group


def test_constant_reads_send_nothing_to_deferred_followers(make_group):
    """The deferred follower misses nothing."""
    assert len(read_constantly(busy_with_reads(make_group))) == 1


def test_constant_reads_do_not_hide_a_slow_follower(make_group):
    """The leader asks all followers, and chooses again."""
    assert read_constantly(busy_with_reads(make_group), rounds_per_delay=2) == {"b", "c"}


def test_constant_reads_do_not_hold_back_a_write(make_group):
    """The deferred follower applies it without waiting for a heartbeat."""
    group = busy_with_reads(make_group)
    write(group)
    read_constantly(group)

    assert all(group.applied[name] == [b"x"] for name in "abc")


def test_constant_reads_do_not_hide_a_failed_follower(make_group):
    """The leader chooses the other one without waiting for a heartbeat."""
    group = busy_with_reads(make_group)
    (chosen,) = read_constantly(group)
    del group.nodes[chosen]
    read_constantly(group)

    assert group.effects("a", Answer)[-1].tag == group.tag
