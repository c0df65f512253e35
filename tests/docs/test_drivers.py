"""The promises of docs/reference/drivers.md: the cores need no trio, and check their contract."""

from __future__ import annotations

import subprocess
import sys
from math import inf, nan
from pathlib import Path
from random import Random

import pytest

import quorum
import rumor
from quorum import core as raft
from quorum.pending import Pending
from rumor import core as gossip
from rumor import wire
from rumor._core.messages import Gossip, Same

ROOT = Path(__file__).resolve().parents[2]
HERE, THERE = ("10.0.0.1", 1), ("10.0.0.2", 1)


def new_raft():
    recovered = raft.Recovered(mark=raft.SnapshotMark(members=raft.Members(voters=("me",))))
    return raft.Raft("me", recovered, quorum.Config(), now=0.0, random=Random(1))


def new_swim():
    me = gossip.Peer("me", HERE)
    return gossip.Swim(me, rumor.Config(), now=0.0, random=Random(1), encode=wire.encode)


def commands(first, *terms):
    count = len(terms)
    return raft.Entries(first, terms, (0,) * count, bytes(count), (b"x",) * count)


def admitted():
    """Return a `Pending` with one command at index 5 in term 1, and the list for its outcome."""
    pending = Pending(quorum.Config(), lambda: 0.0)
    outcomes = []
    pending.propose(b"x").then(outcomes.append)
    (event,) = pending.gather()
    assert isinstance(event, raft.Proposed)
    pending.admit(event.tag, 5, 1)
    return pending, outcomes


@pytest.mark.long
@pytest.mark.parametrize("example", ["raft_cores", "gossip_cores"])
def test_the_examples_and_all_names_of_the_cores_work_without_trio(example):
    """Importing trio is made to fail."""
    program = f"""
import runpy, sys
sys.modules["trio"] = None
from quorum.codec import *
from quorum.core import *
from quorum.pending import *
from quorum.net.wire import *
from rumor.core import *
from rumor.wire import *
runpy.run_path("examples/{example}.py", run_name="__main__")
"""
    line = [sys.executable, "-c", program]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("core", [raft, gossip])
def test_each_event_and_effect_is_exported(core):
    """A driver needs no submodule, nor does a link that encodes Raft's messages itself."""
    for union in (core.Event, core.Effect, *([raft.Message] if core is raft else [])):
        for kind in union.__args__:
            assert kind.__name__ in core.__all__


@pytest.mark.parametrize("new", [new_raft, new_swim])
@pytest.mark.parametrize("now", [0.09, nan, inf])
def test_an_invalid_time_is_refused_and_changes_nothing(new, now):
    """A rounding error is accepted."""
    core, twin = new(), new()
    assert core.step([], now=0.1) == twin.step([], now=0.1)

    with pytest.raises(ValueError, match="monotonic clock"):
        core.step([], now=now)

    for later in (0.1 - 1e-9, 5.0):
        assert core.step([], now=later) == twin.step([], now=later)


FOREIGN = [
    (new_raft, "text"),
    (new_raft, gossip.RequestFailed(1)),
    (new_raft, raft.Answer(1, 1)),
    (new_raft, raft.Received("you", b"not decoded")),  # type: ignore[arg-type]
    (new_raft, raft.Proposed(1, ())),
    (new_raft, raft.Proposed(1, ("text",))),  # type: ignore[arg-type]
    (new_swim, "text"),
    (new_swim, raft.Persisted(1)),
    (new_swim, gossip.Received(THERE, b"not decoded")),  # type: ignore[arg-type]
    (new_swim, gossip.Received(THERE, Gossip(), (b"item",))),  # type: ignore[arg-type]
    (new_swim, gossip.RequestReceived(1, b"not decoded")),  # type: ignore[arg-type]
]


@pytest.mark.parametrize(("new", "event"), FOREIGN)
def test_a_foreign_object_is_refused(new, event):
    """The error says what to do with the core."""
    with pytest.raises(TypeError, match="discard this core"):
        new().step([event], now=0.0)


@pytest.mark.parametrize("tickets", [[0], [99], [1, 1], [2, 1]])
def test_raft_refuses_a_ticket_that_is_unknown_repeated_or_out_of_order(tickets):
    """Two writes wait, and all tickets but the last are valid."""
    core = new_raft()
    for term in (1, 2):
        core.step([raft.Received("you", raft.AppendEntries(term, 0, 0, 0, 1, commands(1)))], now=0)
    core.step([raft.Persisted(ticket) for ticket in tickets[:-1]], now=0)

    with pytest.raises(ValueError, match="unknown, repeated or out of order"):
        core.step([raft.Persisted(tickets[-1])], now=0)


@pytest.mark.parametrize("event", [raft.EntriesApplied(1), raft.Compacted(raft.SnapshotMark(1, 1))])
def test_raft_refuses_progress_that_the_machine_cannot_have_made(event):
    """Otherwise a read could be answered too early, or the log be discarded."""
    with pytest.raises(ValueError, match="ahead of the entries"):
        new_raft().step([event], now=0.0)


@pytest.mark.parametrize(
    "end", [gossip.RequestFailed, lambda ticket: gossip.ReplyReceived(ticket, Same())]
)
def test_gossip_accepts_one_completion_per_request(end):
    """An unknown ticket is refused, and so is a second completion."""
    core = new_swim()
    join = [gossip.JoinRequested(1, (0,)), gossip.SeedResolved(1, 0, ((THERE, None),))]
    (ticket,) = [e.ticket for e in core.step(join, now=0.0) if isinstance(e, gossip.SendRequest)]
    core.step([end(ticket)], now=0.0)

    for other in (core, new_swim()):
        with pytest.raises(ValueError, match="unknown or has ended"):
            other.step([end(ticket)], now=0.0)


def test_the_pending_request_tracker_refuses_missing_results_and_gaps():
    """No caller gets the result of another entry."""
    pending, outcomes = admitted()

    with pytest.raises(ValueError, match="one for each entry"):
        pending.applied(commands(4, 1, 1), ["only one"])
    with pytest.raises(ValueError, match="in order"):
        pending.applied(commands(6, 1), ["too late"])
    assert outcomes == []


def test_a_command_that_was_replaced_fails_without_an_event_loop():
    """The entry at its index has another term."""
    pending, outcomes = admitted()

    pending.applied(commands(5, 2), ["of another command"])

    with pytest.raises(quorum.errors.Superseded):
        outcomes[0].unwrap()


MARK = raft.SnapshotMark(index=100, term=3, members=raft.Members(voters=("me", "you", "her")))
CONTRADICTIONS = {
    "a snapshot that was never installed": raft.Recovered(3, None, MARK, commands(1, 1, 1)),
    "a snapshot without its log": raft.Recovered(3, None, MARK),
    "a gap": raft.Recovered(3, None, MARK, commands(102, 3), 3),
    "a log of another term": raft.Recovered(3, None, MARK, commands(100, 2, 2), 2),
    "a wrong base term": raft.Recovered(3, None, MARK, commands(101), 0),
    "a tail without its base term": raft.Recovered(3, None, MARK, commands(100, 3)),
    "a forgotten term": raft.Recovered(mark=MARK, entries=commands(101)),
    "a log that was not truncated": raft.Recovered(5, None, MARK, commands(101, 5, 4)),
    "a missing column": raft.Recovered(3, None, MARK, raft.Entries(101, (3,))),
}


@pytest.mark.parametrize("mistake", CONTRADICTIONS)
def test_a_contradictory_start_state_is_refused(mistake):
    """Such a server could lose committed entries."""
    with pytest.raises(ValueError, match="contradicts itself"):
        raft.Raft("me", CONTRADICTIONS[mistake], quorum.Config(), now=0.0, random=Random(1))


def test_the_base_term_defaults_to_that_of_the_snapshot():
    """With 0, this server would vote for a candidate with any log."""
    recovered = raft.Recovered(3, None, MARK, commands(101))
    raft.Raft("me", recovered, quorum.Config(), now=0.0, random=Random(1))
    assert 3 == recovered.base_term
