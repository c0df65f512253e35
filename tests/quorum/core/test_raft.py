"""Tests of `Raft.step`: a batch of events in, a batch of effects out."""

from __future__ import annotations

import random
from math import inf

from quorum._config import Config, Tuning
from quorum._core.effects import Announce, Apply, Effect, Persist, Restore, Role, Send, Snapshot
from quorum._core.events import (
    EntriesApplied,
    Event,
    Persisted,
    Proposed,
    ReadRequested,
    Received,
    Recovered,
)
from quorum._core.messages import AppendEntries, AppendReply, Entries, Members, SnapshotMark
from quorum._core.raft import APPLY_AHEAD_MAX, Raft

ALONE = SnapshotMark(members=Members(voters=("a",)))


def alone(entries: Entries | None = None) -> Raft:
    """A cluster of one."""
    recovered = Recovered(entries.terms[-1] if entries else 0, None, ALONE, entries or Entries(1))
    return Raft("a", recovered, Config(), now=0.0, random=random.Random(1))


def lead(server: Raft) -> list[Effect]:
    """Let it elect itself, its disk and its machine answering at once."""
    history: list[Effect] = []
    events: list[Event] = []
    now = server.deadline
    for _ in range(9):
        effects = server.step(events, now=now)
        history += effects
        events = [Persisted(e.ticket) for e in effects if isinstance(e, Persist)]
        events += [EntriesApplied(e.entries.last) for e in effects if isinstance(e, Apply)]
    assert server.statistics().role is Role.LEADER
    return history


def test_events_are_handled_before_timers():
    """A paused server handles the leader's messages first, and does not campaign."""
    three = Recovered(mark=SnapshotMark(members=Members(voters=("a", "b", "c"))))
    server = Raft("a", three, Config(), now=0.0, random=random.Random(1))
    heartbeat = Received("b", AppendEntries(1, 0, 0, 0, 1, Entries(1)))

    effects = server.step([heartbeat], now=100.0)

    assert [] == [e for e in effects if isinstance(e, Send) and e.message.term > 1]
    assert "b" == server.statistics().leader


def test_timers_fire_at_the_deadline_and_not_before():
    """A driver needs no timer other than `Raft.deadline`."""
    server = alone()
    server.step([], now=0.0)

    assert [] == server.step([], now=server.deadline - 1e-6)
    assert [] != server.step([], now=server.deadline)


def test_a_step_batches_all_events_into_one_write():
    """Many proposals share one `Persist`, and so one write and one sync."""
    server = alone()
    lead(server)

    effects = server.step([Proposed(k, (b"x",)) for k in range(100)], now=9.0)

    (write,) = [e for e in effects if isinstance(e, Persist)]
    assert (2, 101) == (write.entries.first, write.entries.last)


def test_unapplied_entries_in_flight_are_limited(run):
    """The number of entries that wait to be applied stays within a limit."""
    server = alone(run(1, 0, *[b""] * (APPLY_AHEAD_MAX + 500)))
    (first,) = [e for e in lead_without_applying(server) if isinstance(e, Apply)]
    assert APPLY_AHEAD_MAX == len(first.entries)

    (second,) = [
        e
        for e in server.step([EntriesApplied(first.entries.last)], now=9.0)
        if isinstance(e, Apply)
    ]

    assert APPLY_AHEAD_MAX + 1 == second.entries.first
    assert APPLY_AHEAD_MAX + 501 == second.entries.last


def lead_without_applying(server: Raft) -> list[Effect]:
    """Do the same as `lead`, but with a slow state machine."""
    history: list[Effect] = []
    events: list[Event] = []
    for _ in range(5):
        effects = server.step(events, now=9.0)
        history += effects
        events = [Persisted(e.ticket) for e in effects if isinstance(e, Persist)]
    return history


def test_role_changes_are_announced_once():
    """Each change of role is announced when it happens, with its reason."""
    server = alone()

    announced = [e for e in lead(server) if isinstance(e, Announce)]

    assert [Role.CANDIDATE, Role.LEADER] == [e.role for e in announced][-2:]
    assert len(announced) == len({(e.role, e.term, e.leader) for e in announced})
    assert "elected" == announced[-1].reason


def test_applying_and_snapshots_keep_their_order():
    """A snapshot at index n is ordered right after the entries up to n."""
    config = Config(tuning=Tuning(snapshot_entries=3))
    server = Raft("a", Recovered(mark=ALONE), config, now=0.0, random=random.Random(1))
    lead(server)
    effects = server.step([Proposed(1, (b"x",) * 4)], now=9.0)
    ticket = next(e.ticket for e in effects if isinstance(e, Persist))

    effects = server.step([Persisted(ticket)], now=9.0)

    kinds = [type(e) for e in effects if isinstance(e, Apply | Snapshot | Restore)]
    assert [Apply, Snapshot] == kinds
    assert 5 == next(e.mark.index for e in effects if isinstance(e, Snapshot))


def test_unknown_senders_change_nothing():
    """A reply from a server that is not a member is not counted."""
    server = alone()
    lead(server)
    before = server.statistics()

    server.step([Received("stranger", AppendReply(before.term, 99, before.last_index))], now=9.0)

    assert before == server.statistics()


def test_the_deadline_includes_pending_read_index_requests():
    """The ReadIndex request's timeout is part of the server's deadline."""
    three = Recovered(mark=SnapshotMark(members=Members(voters=("a", "b", "c"))))
    server = Raft("a", three, Config(), now=0.0, random=random.Random(1))
    server.step([Received("b", AppendEntries(1, 0, 0, 0, 1, Entries(1)))], now=0.0)

    server.step([ReadRequested(1)], now=0.1)

    assert server.deadline <= 0.1 + Config().election_timeout < inf


def test_cluster_time_continues_across_a_restart(run):
    """A new leader continues from the last timestamp in its log, at the rate of its own clock."""
    entries = Entries(1, (1,), (5_000,), bytes(1), (b"x",))
    server = alone(entries)
    lead(server)
    elected = 9.0
    server.step([], now=elected)

    first = server.step([Proposed(1, (b"y",))], now=elected)
    later = server.step([Proposed(2, (b"z",))], now=elected + 2.0)

    (first_stamp,) = next(e.entries.stamps for e in first if isinstance(e, Persist))
    (later_stamp,) = next(e.entries.stamps for e in later if isinstance(e, Persist))
    assert 5_000 <= first_stamp
    assert 2_000 == later_stamp - first_stamp
