"""quorum._core.extensions.clock: cluster time loses no idle period, and never runs ahead."""

from __future__ import annotations

from random import Random

import pytest

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Persist
from quorum._core.events import PeerStopped, Received, Recovered
from quorum._core.messages import AppendEntries, Entries, Members, SnapshotMark, TimeoutNow
from quorum._core.raft import Raft

MEMBERS = Members(voters="abc")


def last_stamp(group, name):
    """Return the time of the newest entry that a server wrote, in seconds."""
    return [e.entries.stamps[-1] for e in group.effects(name, Persist) if e.entries][-1] / 1000


def idle_group(make_group):
    group = make_group()
    group.elect("a")
    group.advance_time(30)
    return group


def test_idle_time_survives_a_transfer(make_group):
    """The target has the time from heartbeats."""
    group = idle_group(make_group)
    group.elect("b")

    assert 29.8 <= last_stamp(group, "b") <= group.now


def test_idle_time_survives_a_crash_of_the_leader(make_group):
    """The election costs only its own duration."""
    group = idle_group(make_group)
    del group.nodes["a"]
    group.advance_time(10)

    assert 29.8 <= last_stamp(group, group.leader()) <= 32


def test_a_candidate_that_has_restarted_takes_the_time_from_its_voters(make_group):
    """It has heard no heartbeat since."""
    group = idle_group(make_group)
    last = group.nodes["a"].statistics()
    stamp = round(last_stamp(group, "a") * 1000)
    mark = SnapshotMark(last.last_index, last.term, stamp, MEMBERS)
    recovered = Recovered(
        term=last.term, vote="a", mark=mark, entries=Entries(mark.index + 1), base_term=last.term
    )
    group.config = Config(campaign_at_start=True)
    group.add("a", MEMBERS, recovered)
    for name in "bc":
        group.step(name, PeerStopped("a"))
    group.advance_time(1.0)

    assert group.leader() == "a"
    assert 29.8 <= last_stamp(group, "a") <= 32


def test_an_idle_leader_logs_cluster_time_only_if_configured(make_group):
    """With the setting, a restart of all servers loses only part of an idle period."""
    silent, stamping = (
        idle_group(make_group),
        make_group(config=Config(tuning=Tuning(stamp_interval=5.0))),
    )
    stamping.elect("a")
    stamping.advance_time(30)

    assert last_stamp(silent, "b") < 2
    assert 14.5 <= last_stamp(stamping, "b")


@pytest.mark.long
def test_idle_timestamp_entries_back_off_until_the_next_command(make_group):
    """A restart loses at most 5 s and half of the time since a command, and at most ten minutes."""
    config = tuned(Config.wan(), stamp_interval=5.0)
    group = make_group(config=config)
    group.elect("a")
    for _ in range(2):
        group.propose("a", b"command")
        group.advance_time(1)
        began, first = last_stamp(group, "b"), group.nodes["b"].statistics().last_index
        for idle in range(3, 2002, 2):
            group.advance_time(2)
            assert idle - (last_stamp(group, "b") - began) <= min(5 + idle / 2, 602)
        assert group.nodes["b"].statistics().last_index - first <= 9


def test_the_time_of_a_leader_without_our_last_entry_is_not_used(make_group):
    """It could end a lease in that entry at once."""
    group = make_group()
    log = Entries(1, (1,), (5,), bytes(1), (b"lease",))
    recovered = Recovered(term=1, mark=SnapshotMark(members=MEMBERS), entries=log)
    group.nodes["a"] = Raft("a", recovered, group.config, now=0.0, random=Random(0))
    heartbeat = AppendEntries(2, 0, 0, 0, 1, Entries(1), time=300_000)
    group.step("a", Received("b", heartbeat), Received("b", TimeoutNow(2)))
    group.settle()

    assert group.leader() == "a"
    assert last_stamp(group, "a") == 0.005
