"""The committed entries that wait for a slow state machine are limited in bytes."""

from __future__ import annotations

from random import Random

from quorum import Config
from quorum._config import tuned
from quorum._core.effects import Refusal, Refuse
from quorum._core.events import EntriesApplied, Persisted, Proposed, Received, Recovered
from quorum._core.messages import AppendEntries, Members, SnapshotMark
from quorum._core.raft import Raft
from tests.quorum.machine.test_sessions import entries_of


def core(*voters):
    """Return the core of the server `a`, whose state machine applies nothing by itself."""
    found = Recovered(mark=SnapshotMark(members=Members(voters, cluster_id="id")))
    return Raft("a", found, tuned(Config(), unapplied_bytes_max=2500), now=0.0, random=Random(1))


def step(raft, event, now=0.0):
    """Give a core an event, finish its writes, and return the effects."""
    effects, events = [], [event] if event else []
    while True:
        follow_up = raft.step(events, now=now)
        effects += follow_up
        if not (
            events := [
                Persisted(effect.ticket) for effect in follow_up if hasattr(effect, "ticket")
            ]
        ):
            return effects


def test_a_leader_refuses_commands_while_its_machine_is_far_behind():
    """It accepts them again when the machine has applied some."""
    raft = core("a")
    step(raft, None, 10.0)

    def is_refused():
        effects = step(raft, Proposed(1, (bytes(1000),)), 10.0)
        return Refusal.OVERLOADED in [effect.reason for effect in effects if type(effect) is Refuse]

    assert [False, False, False, True] == [is_refused() for _ in range(4)]
    step(raft, EntriesApplied(raft.statistics().commit - 2), 10.0)
    assert [False, True] == [is_refused() for _ in range(2)]


def test_a_follower_accepts_no_entries_while_its_apply_backlog_is_full():
    """Its log would otherwise grow as fast as the leader's."""
    raft = core("a", "b", "c")

    def send_next():
        index = raft.statistics().last_index + 1
        entries = entries_of(index, [bytes(1000)], 0)
        message = AppendEntries(
            term=1,
            previous_index=index - 1,
            previous_term=min(index - 1, 1),
            entries=entries,
            commit=index,
            round=0,
        )
        step(raft, Received("b", message, raft.identity))
        return raft.statistics().last_index

    assert [1, 2, 3, 3] == [send_next() for _ in range(4)]
    step(raft, EntriesApplied(1))
    assert [4, 4] == [send_next() for _ in range(2)]
