"""quorum._core.extensions.validation: no message stops a server, now or after a restart."""

from __future__ import annotations

from random import Random

import pytest

from quorum import Config
from quorum._config import Tuning
from quorum._core import messages
from quorum._core.durability import HELD_MAX
from quorum._core.effects import Persist, Refusal, Report, Send
from quorum._core.events import MembersProposed, Proposed, Received, SnapshotArrived
from quorum._core.extensions.validation import TERM_STEP_MAX
from quorum._core.messages import (
    AppendEntries,
    Entries,
    Identity,
    Kind,
    Members,
    SnapshotMark,
    VoteReply,
)
from quorum.codec import pack
from quorum.errors import ProtocolError
from quorum.net import wire
from quorum.storage._replay import Replay
from tests.simulation.raft.world.bounds import check_collections

LARGEST = (1 << 64) - 1


@pytest.fixture
def group(make_group):
    """A group in which "a" leads, and one command is committed."""
    group = make_group()
    group.elect("a")
    group.propose("a", b"x")
    group.advance_time(0.2)
    return group


@pytest.mark.parametrize("term", [LARGEST, LARGEST - 5, messages.NUMBER_MAX, 3 * TERM_STEP_MAX])
def test_messages_with_huge_terms_do_not_use_up_the_terms(group, term):
    """At worst there is an election, after which all servers agree again."""
    for _ in range(3):
        group.step("a", Received("stranger", VoteReply(term, granted=False)))
    group.advance_time(10.0)
    group.propose(group.leader(), b"y")
    group.advance_time(1.0)

    assert all(applied == [b"x", b"y"] for applied in group.applied.values())
    assert group.nodes["a"].statistics().term < 4 * TERM_STEP_MAX


def test_committed_entries_are_verified(group, run):
    """A follower neither acknowledges nor extends a log that differs from its committed one."""
    known = group.nodes["b"].statistics()
    entries = run(known.commit, known.term, b"not x", b"y")
    message = AppendEntries(known.term, known.commit - 1, known.term, 0, 1, entries)

    (report,) = group.step("b", Received("a", message))
    assert isinstance(report, Report)
    assert "differs from entries that are committed" in report.text


def test_a_configuration_that_followers_would_reject_is_refused(group):
    """Server IDs make it larger than the request was."""
    members = Members(voters=["a", *map(str, range(2000))])

    (refusal,) = group.step("a", MembersProposed(99, members))
    assert refusal.reason is Refusal.TOO_LARGE


def test_empty_commands_are_limited_by_their_number(group, monkeypatch):
    """Otherwise one step could append more entries than one write can hold."""
    monkeypatch.setattr("quorum._core.state.UNCOMMITTED_ENTRIES_MAX", 10)

    effects = group.step("a", Proposed(98, (b"",) * 10), Proposed(99, (b"",)))
    assert effects[1].reason is Refusal.OVERLOADED


@pytest.mark.long
def test_non_members_and_a_stalled_disk_do_not_fill_the_memory(group):
    """Unknown names are not remembered, and replies that wait for the disk have a limit."""
    group.slow_disks.add("b")
    for number in range(HELD_MAX + 10):
        heartbeat = Received("a", AppendEntries(9, 0, 0, 0, number, Entries(1)))
        group.step("b", heartbeat, Received(f"n{number}", VoteReply(1, granted=False)))

    check_collections(group.nodes["b"]._state, 3)


def random_message(random, known):
    """Return a message whose numbers are close to the receiver's, or extreme."""

    def near(number):
        return random.choice((*[number] * 8, number + 1, max(0, number - 1), 0, 1, LARGEST))

    def flag():
        return random.random() < 0.5

    members = Members(*(random.sample("abcd", random.randint(0, 3)) for _ in range(3)))
    kind = random.choice(list(Kind))
    payload = {Kind.MEMBERS: members.to_bytes(), Kind.VERSION: b"1"}.get(kind, b"")
    term, index, last_term = near(known.term), near(known.last_index), near(known.last_term)
    entries = Entries(index + 1, (near(term),), (near(0),), bytes([kind]), (payload,))
    mark = SnapshotMark(near(index + 2), last_term, near(0), members, near(index))
    return random.choice(
        (
            AppendEntries(term, index, last_term, near(index), near(1), entries),
            AppendEntries(term, index, last_term, near(index), near(1), Entries(index + 1)),
            messages.AppendReply(term, random.randrange(30), index if flag() else None, near(1)),
            messages.RequestVote(term, index, last_term, flag(), flag()),
            VoteReply(term, flag(), flag(), flag()),
            messages.InstallSnapshot(term, near(1), mark),
            messages.TimeoutNow(term),
            messages.ReadIndex(term, near(1)),
            messages.ReadIndexReply(term, near(1), index),
            messages.Forward(term, random.getrandbits(64), (payload,), kind),
            messages.ForwardReply(term, near(1), index),
        )
    )


def attack(group, random):
    """Deliver a random message, if the wire format lets it pass."""
    name, sender = random.choice("abc"), random.choice("abcd")
    try:
        message = wire.decode(wire.encode(random_message(random, group.nodes[name].statistics())))
    except ProtocolError:
        return
    own = group.nodes[name].identity
    origins = (*[group.nodes.get(sender, group.nodes[name]).identity] * 4, own, Identity("x", "y"))
    group.step(name, Received(sender, message, random.choice(origins)))
    if isinstance(message, messages.InstallSnapshot):
        group.step(name, SnapshotArrived(sender, message.term, message.round, message.mark))


@pytest.mark.long
def test_no_message_makes_a_core_fail(make_group):
    """All that it sends afterwards can be encoded, and it can restart from all that it writes."""
    for seed in range(60):
        group, random = (
            make_group(config=Config(tail_entries=1, tuning=Tuning(snapshot_entries=4))),
            Random(seed),
        )
        for name in "abc" if seed % 2 else "":
            group.add(name, Members(voters="abc"), server_id=name)
        group.elect("a")
        for _ in range(60):
            attack(group, random)
            group.now += random.choice((0, 0, 0.05, 0.3))
            group.deliver()
        for name in "abc":
            disk = Replay()
            for send in group.effects(name, Send):
                wire.encode(send.message)
            for write in group.effects(name, Persist):
                pack(write.entries or Entries(1))
                disk.persist(write)
            group.add(name, Members(), disk.recovered())
            group.step(name)
