"""Tests of sessions: each command is applied once, also after repeats, cuts and restores."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorum import ConfigError
from quorum._machine.session_requests import (
    MAGIC,
    close_request,
    command_request,
    open_request,
    parse,
)
from quorum._machine.sessions import ALREADY_ACKNOWLEDGED, EXPIRED, Sessions
from quorum._machine.state_machine import snapshot_bytes
from quorum.core import Entry, Kind
from quorum.lowlevel import CommandMachine, Entries, Failed, WithoutResult
from tests.quorum.machine.test_session_requests import keep_alive_request
from tests.simulation.raft.world import run

SECOND = 1_000


class Diary(CommandMachine):
    """Remembers every command with its index; refuses those that begin with `no`."""

    def __init__(self) -> None:
        self.lines: list[tuple[int, str]] = []
        self.runs: list[int] = []
        """Lengths of the runs that it was given; not part of the state."""

    def apply(self, entries: Entries) -> Any:
        self.runs.append(len(entries))
        assert len(entries) == len(entries.stamps) == len(entries.kinds) == len(entries.payloads)
        return super().apply(entries)

    def command(self, entry: Entry) -> tuple[int, str]:
        if entry.payload.startswith(b"no"):
            raise ValueError(entry.payload.decode())
        self.lines.append((entry.index, entry.payload.decode()))
        return len(self.lines), entry.payload.decode()

    def snapshot(self) -> bytes:
        return json.dumps(self.lines).encode()

    def restore(self, snapshot: bytes) -> None:
        self.lines = [(index, line) for index, line in json.loads(snapshot)]


class Answers(CommandMachine):
    """Answers each command with the value that the test has prepared."""

    def __init__(self, **values: Any) -> None:
        self.values = values

    def command(self, entry: Entry) -> Any:
        return self.values[entry.payload.decode()]

    def snapshot(self) -> bytes:
        return b""

    def restore(self, snapshot: bytes) -> None:
        pass


class Feed:
    """A log under construction, fed to one machine as it grows."""

    def __init__(self, machine: Sessions) -> None:
        self.machine = machine
        self.next = 1
        self.now = 0

    def __call__(self, *payloads: bytes, after: int = 0) -> Any:
        """Advance the clock and apply these commands as one run; return the result or results."""
        self.now += after
        results = list(self.machine.apply(entries_of(self.next, payloads, self.now)))
        self.next += len(payloads)
        return results[0] if len(payloads) == 1 else results


def entries_of(first: int, payloads: Iterable[bytes], stamps: int | list[int]) -> Entries:
    """A run of commands."""
    payloads = tuple(payloads)
    count = len(payloads)
    times = (stamps,) * count if isinstance(stamps, int) else tuple(stamps)
    return Entries(first, (1,) * count, times, bytes((Kind.COMMAND,)) * count, payloads)


def lines(sessions: Sessions) -> list[str]:
    """Return the commands that the wrapped machine received."""
    assert isinstance(sessions.machine, Diary)
    return [line for _, line in sessions.machine.lines]


@pytest.fixture
def sessions() -> Sessions:
    """A diary with room for three sessions."""
    return Sessions(Diary(), sessions_max=3, window_max=4, ttl_ms=10 * SECOND)


@pytest.fixture
def feed(sessions) -> Feed:
    """The log of that diary."""
    return Feed(sessions)


def test_a_session_has_the_id_of_its_request(feed):
    """Its TTL is what was asked for, up to the machine's; the window is the machine's."""
    assert [(70, 10 * SECOND, 4), (8, 5, 4), (9, 10 * SECOND, 4)] == feed(
        open_request(70), open_request(8, 5), open_request(9, 99 * SECOND)
    )


def test_the_sessions_in_a_log_of_0_5_keep_their_commands(feed, sessions):
    """They had the index of their first entry as their ID."""
    feed(b"plain", open_request(0), command_request(2, 1, 1, b"a"))
    assert ["plain", "a"] == lines(sessions)


def test_a_duplicate_gets_the_cached_result_and_changes_nothing(feed, sessions):
    """Duplicates in the same or a later run get the cached result, even if it is a failure."""
    feed(open_request(1))
    once, refused = command_request(1, 1, 1, b"a"), command_request(1, 2, 1, b"no")
    assert [(1, "a")] * 2 == feed(once, once)
    assert (1, "a") == feed(once)
    assert [Failed("ValueError: no")] * 3 == feed(refused, refused, refused)
    assert ["a"] == lines(sessions)


def test_a_duplicate_gets_its_result_from_a_snapshot(feed, sessions):
    """A server that has started from a snapshot knows the command, and does not apply it again."""
    once = command_request(1, 1, 1, b"a")
    feed(open_request(1), once)
    sessions.restore(snapshot_bytes(sessions))

    assert (1, "a") == feed(once)
    assert ["a"] == lines(sessions)


def test_sequence_numbers_may_come_in_any_order(feed, sessions):
    """Commands that are in progress together overtake each other."""
    feed(open_request(1))
    third, first = command_request(1, 3, 1, b"c"), command_request(1, 1, 1, b"a")
    assert [(1, "c"), (2, "a"), (1, "c")] == feed(third, first, third)
    assert ["c", "a"] == lines(sessions)


def test_an_acknowledged_result_is_forgotten_and_its_command_never_applied_again(feed, sessions):
    """`below` comes with any request, and never goes back."""
    feed(open_request(1), command_request(1, 1, 1, b"a"))
    before = len(snapshot_bytes(sessions))
    feed(keep_alive_request(1, 3))
    assert len(snapshot_bytes(sessions)) < before
    for late in (command_request(1, 1, 1, b"a"), command_request(1, 2, 2, b"b")):
        assert ALREADY_ACKNOWLEDGED == feed(late)
    assert (2, "c") == feed(command_request(1, 3, 3, b"c"))
    assert (2, "c") == feed(command_request(1, 3, 1, b"c"))
    assert ["a", "c"] == lines(sessions)


def test_sequence_numbers_beyond_the_window_are_refused(feed, sessions):
    """This bounds the cache per client; acknowledgements move the window."""
    feed(open_request(1))
    assert (1, "d") == feed(command_request(1, 4, 1, b"d"))
    refused = feed(command_request(1, 5, 1, b"e"))
    assert isinstance(refused, Failed)
    assert "command 5 is outside the window of 4 from 1: wait" in refused.reason
    assert (2, "e") == feed(command_request(1, 5, 2, b"e"))
    assert ["d", "e"] == lines(sessions)


def test_a_session_expires_by_log_timestamps_after_its_ttl(feed, sessions):
    """The session expires only after its TTL, and its later commands are refused."""
    feed(open_request(1), command_request(1, 1, 1, b"a"))
    assert (1, "a") == feed(command_request(1, 1, 1, b"a"), after=10 * SECOND)
    feed(b"another's", after=10 * SECOND)
    assert 1 == len(sessions)
    feed(b"another's", after=1)
    assert 0 == len(sessions)
    assert [EXPIRED] * 2 == feed(command_request(1, 1, 1, b"a"), command_request(1, 2, 1, b"b"))
    assert ["a", "another's", "another's"] == lines(sessions)


def test_any_request_keeps_a_session_alive(feed, sessions):
    """Keepalives, new commands, duplicates and refused commands all count."""
    feed(open_request(1))
    for word in (
        keep_alive_request(1, 1),
        command_request(1, 1, 1, b"a"),
        command_request(1, 1, 1, b"a"),
        command_request(1, 9, 1, b"far"),
    ):
        feed(word, after=10 * SECOND)
    assert 1 == len(sessions)
    assert EXPIRED == feed(keep_alive_request(1, 1), after=10 * SECOND + 1)


def test_each_session_expires_by_its_own_ttl(feed, sessions):
    """A session with a shorter TTL expires first, even if it was active more recently."""
    feed(open_request(1))
    feed(open_request(2, 2 * SECOND), after=1 * SECOND)
    feed(b"x", after=2 * SECOND + 1)
    assert [None, EXPIRED] == feed(keep_alive_request(1, 1), keep_alive_request(2, 1))


def test_exceeding_the_session_limit_evicts_a_session(feed, sessions):
    """The least recently active session is evicted, not the oldest."""
    feed(open_request(1), open_request(2), open_request(3), keep_alive_request(1, 1))
    assert (5, 10 * SECOND, 4) == feed(open_request(5))
    assert [EXPIRED, None, None, None] == feed(
        *(keep_alive_request(key, 1) for key in (2, 1, 3, 5))
    )


def test_a_closed_session_is_gone(feed, sessions):
    """Closing twice is no error; what comes late is refused."""
    feed(open_request(1), command_request(1, 1, 1, b"a"))
    assert [None, None, EXPIRED] == feed(
        close_request(1), close_request(1), command_request(1, 1, 1, b"a")
    )
    assert 0 == len(sessions)
    assert ["a"] == lines(sessions)


def test_opening_and_closing_sessions_leaks_no_memory(feed, sessions):
    """The deadlines of closed sessions are forgotten before they are due."""
    for _ in range(50):
        key, _, _ = feed(open_request(feed.next))
        feed(close_request(key))
    assert len(sessions._deadlines) <= 7


def test_a_session_id_is_never_reused(feed, sessions):
    """A request for a session that never was is refused, even if its number is a command's."""
    feed(open_request(1), b"plain", close_request(1))
    for key in (1, 2, 3, 99):
        assert EXPIRED == feed(command_request(key, 1, 1, b"a"))
    assert ["plain"] == lines(sessions)


def test_commands_without_an_envelope_pass_through(feed, sessions):
    """They are applied unchanged at their indexes, without deduplication."""
    assert [(1, "a"), (2, "a"), (3, "")] == feed(b"a", b"a", b"")
    assert [(1, "a"), (2, "a"), (3, "")] == sessions.machine.lines


def test_the_wrapped_machine_gets_batches_with_their_log_indexes(feed, sessions):
    """Only an entry that is not for the machine splits a batch."""
    feed(open_request(1))
    new = [command_request(1, number, 1, b"%d" % number) for number in (1, 2, 3)]
    feed(new[0], b"plain", new[1], new[0], keep_alive_request(1, 1), new[2], b"last")
    assert [3, 2] == sessions.machine.runs
    assert [2, 3, 4, 7, 8] == [index for index, _ in sessions.machine.lines]


def test_a_result_that_cannot_be_cached_is_replaced():
    """The caller must not retry, and a duplicate gets the same placeholder."""
    machine = Answers(odd={1, 2}, big=b"x" * 2000, plain=[(), {"k": None}])
    feed = Feed(Sessions(machine, result_bytes_max=1024))
    feed(open_request(1))
    for number, (name, reason) in enumerate(
        [("odd", "a set is not a plain value"), ("big", "it takes more than 1024 bytes")], 1
    ):
        request = command_request(1, number, 1, name.encode())
        first, second = feed(request), feed(request)
        assert isinstance(first, WithoutResult)
        assert f"the result cannot be kept for a repetition: {reason}" == first.reason
        assert first == second
    assert {1, 2} == feed(b"odd")
    request = command_request(1, 3, 1, b"plain")
    assert [[(), {"k": None}]] * 2 == feed(request, request)


@pytest.mark.parametrize("reason", ["\u20ac" * 2000, "\udc80", ValueError("no")])
def test_a_cached_failure_stays_a_failure_whatever_its_reason(reason):
    """A failure that cannot be cached unchanged must not look like a success."""
    feed = Feed(Sessions(Answers(no=Failed(reason)), result_bytes_max=1024))
    request = command_request(1, 1, 1, b"no")
    _, first, second = feed(open_request(1), request, request)
    assert isinstance(first, Failed)
    assert first == second


def test_a_cached_result_is_isolated_from_later_mutation():
    """A state machine may keep modifying the list that it returned."""
    values: list[int] = [1]
    feed = Feed(Sessions(Answers(values=values)))
    request = command_request(1, 1, 1, b"values")
    feed(open_request(1), request)
    values.append(2)
    assert [1] == feed(request)


@pytest.mark.parametrize(
    "envelope",
    [
        MAGIC,
        MAGIC + b"nonsense",
        open_request(1) + b"x",
        struct.pack("<4sBQQQ", MAGIC, 3, 1, 0, 0) + b"a",
        struct.pack("<4sBQQQ", MAGIC, 3, 1, 1, 2) + b"a",
        struct.pack("<4sBQQQ", MAGIC, 9, 1, 1, 1) + b"a",
    ],
)
def test_a_malformed_envelope_is_refused_and_does_nothing(feed, sessions, envelope):
    """It is an answer, not an exception, and it is not handed on as a command."""
    feed(open_request(1))
    before = snapshot_bytes(sessions)
    answer = feed(envelope)
    assert isinstance(answer, Failed)
    assert "this envelope is invalid" in answer.reason
    assert before == snapshot_bytes(sessions)


def test_a_machine_that_loses_a_result_is_detected(feed, sessions):
    """The server stops then, as it does without sessions."""
    sessions.machine.apply = lambda _entries: []
    feed(open_request(1))
    with pytest.raises(ValueError, match="0 results for 1 commands"):
        feed(command_request(1, 1, 1, b"a"))


@pytest.mark.parametrize(
    "limits", [{"sessions_max": 0}, {"window_max": 0}, {"ttl_ms": 0}, {"result_bytes_max": 1023}]
)
def test_invalid_limits_are_refused(limits):
    """The constructor's error names the limit."""
    with pytest.raises(ConfigError, match=next(iter(limits))):
        Sessions(Diary(), **limits)


def test_a_snapshot_under_other_limits_is_refused(feed, sessions):
    """Replicas with other limits would remember other things; nothing is changed."""
    feed(open_request(1), b"a")
    other = Sessions(Diary(), sessions_max=3, window_max=5, ttl_ms=10 * SECOND)
    with pytest.raises(ValueError, match="every replica needs the limits"):
        other.restore(snapshot_bytes(sessions))
    assert [] == lines(other)
    with pytest.raises(ValueError, match="of a machine without sessions"):
        other.restore(b"[]")


def test_a_snapshot_replaces_the_sessions_that_were_there(feed, sessions):
    """A server that was behind continues from the leader's table, not from a mixture."""
    feed(open_request(1), command_request(1, 1, 1, b"a"))
    snapshot = snapshot_bytes(sessions)
    feed(open_request(3), command_request(1, 2, 2, b"b"), after=3)
    sessions.restore(snapshot)
    assert snapshot == snapshot_bytes(sessions)
    assert ["a"] == lines(sessions)
    feed(b"x", after=10 * SECOND)
    assert 0 == len(sessions)


def test_an_earlier_timestamp_does_not_rewind_the_session_clock(sessions):
    """Leaders never write one; a session would live longer on replicas with a snapshot."""
    sessions.apply(entries_of(1, [open_request(1), b"x"], [5 * SECOND, 3 * SECOND]))
    twin = Sessions(Diary(), sessions_max=3, window_max=4, ttl_ms=10 * SECOND)
    twin.restore(snapshot_bytes(sessions))
    assert snapshot_bytes(sessions) == snapshot_bytes(twin)


def test_a_snapshot_that_the_machine_refuses_changes_nothing(feed, sessions):
    """The table is taken over together with the machine's part, or not at all."""
    feed(open_request(1), b"a")
    snapshot = snapshot_bytes(sessions)
    fresh = Sessions(Diary(), sessions_max=3, window_max=4, ttl_ms=10 * SECOND)
    with pytest.raises(json.JSONDecodeError):
        fresh.restore(snapshot[:-1])
    assert 0 == len(fresh)


# A naive model: one entry at a time, everything kept, nothing clever.

LIMITS = {"sessions_max": 3, "window_max": 3, "ttl_ms": 100}


class Model:
    """A model of each entry's result, and of the applied commands."""

    def __init__(self) -> None:
        self.alive: dict[int, dict[str, Any]] = {}
        self.applied: list[str] = []

    def apply(self, index: int, stamp: int, payload: bytes) -> Any:
        """The result of one entry."""
        for key, row in list(self.alive.items()):
            if stamp > row["heard"] + row["ttl"]:
                del self.alive[key]
        if not payload.startswith(MAGIC):
            return self.happen(payload)
        kind, key, sequence, below = parse(payload)
        if kind.name == "OPEN":
            if len(self.alive) == LIMITS["sessions_max"]:
                del self.alive[min(self.alive, key=lambda key: self.alive[key]["turn"])]
            ttl = struct.unpack("<Q", payload[-8:])[0]
            ttl = ttl if 0 < ttl < LIMITS["ttl_ms"] else LIMITS["ttl_ms"]
            row = {"heard": stamp, "turn": index, "ttl": ttl, "below": 1, "results": {}}
            self.alive[index] = row
            return index, ttl, LIMITS["window_max"]
        if kind.name == "CLOSE":
            self.alive.pop(key, None)
            return None
        if key not in self.alive:
            return EXPIRED
        row = self.alive[key]
        row.update(heard=stamp, turn=index, below=max(below, row["below"]))
        if kind.name == "KEEP_ALIVE":
            return None
        if sequence < row["below"]:
            return ALREADY_ACKNOWLEDGED
        if sequence not in row["results"]:
            if sequence >= row["below"] + LIMITS["window_max"]:
                return None  # a refusal, in words that are the machine's business
            row["results"][sequence] = self.happen(payload[29:])
        return row["results"][sequence]

    def happen(self, payload: bytes) -> Any:
        """Apply a command."""
        if payload.startswith(b"no"):
            return Failed(f"ValueError: {payload.decode()}")
        self.applied.append(payload.decode())
        return len(self.applied), payload.decode()


@st.composite
def logs(draw: st.DrawFn) -> list[tuple[int, bytes]]:
    """Draw logs with few sessions and sequence numbers, so that they often collide."""
    stamp = 0
    log: list[tuple[int, bytes]] = []
    numbers = st.integers(1, 6)
    for _ in range(draw(st.integers(1, 40))):
        stamp += draw(st.sampled_from([0, 0, 1, 20, 99]))
        opened = [i for i, (_, data) in enumerate(log, 1) if data[:5] == MAGIC + b"\1"]
        key = draw(st.sampled_from([*opened, 1, 2]))
        low, high = sorted((draw(numbers), draw(numbers)))
        command = draw(st.sampled_from([b"a", b"b", b"no"]))
        log.append(
            (
                stamp,
                draw(
                    st.sampled_from(
                        [
                            open_request(len(log) + 1, draw(st.sampled_from([0, 30, 500]))),
                            command_request(key, high, low, command),
                            command_request(key, high, 1, command),
                            command_request(key, low, 1, command),
                            keep_alive_request(key, low),
                            close_request(key),
                            command,
                        ]
                    )
                ),
            )
        )
    return log


@pytest.mark.long
@given(logs(), st.integers(0, 2**32))
def test_replicas_agree_with_the_model_however_entries_are_batched(log, seed):
    """Results and snapshots are equal for any batch boundaries and any restores between them."""
    model, chance = Model(), Random(seed)
    expected = [model.apply(i, stamp, payload) for i, (stamp, payload) in enumerate(log, 1)]
    singly, cut = Sessions(Diary(), **LIMITS), Sessions(Diary(), **LIMITS)
    results: list[list[Any]] = [[], []]
    for index, (stamp, payload) in enumerate(log, 1):
        results[0] += singly.apply(entries_of(index, [payload], stamp))
    position = 0
    while position < len(log):
        part = log[position : position + chance.randint(1, 9)]
        stamps = [stamp for stamp, _ in part]
        results[1] += cut.apply(entries_of(position + 1, [data for _, data in part], stamps))
        position += len(part)
        if chance.random() < 0.3:
            snapshot, cut = snapshot_bytes(cut), Sessions(Diary(), **LIMITS)
            cut.restore(snapshot)
            assert snapshot == snapshot_bytes(cut)
    for result, wanted in zip(results[0], expected, strict=True):
        if not (isinstance(result, Failed) and "the window" in result.reason and wanted is None):
            assert wanted == result
    assert results[0] == results[1]
    assert model.applied == lines(singly) == lines(cut)
    assert snapshot_bytes(singly) == snapshot_bytes(cut)


@given(st.lists(st.binary(max_size=40).map(lambda rest: MAGIC + rest), min_size=1, max_size=8))
def test_no_session_envelope_makes_apply_raise(payloads):
    """Whatever follows the magic, there is an answer for each entry, and the state stays sound."""
    sessions = Sessions(Diary(), **LIMITS)
    assert len(payloads) == len(sessions.apply(entries_of(1, payloads, 5)))
    Sessions(Diary(), **LIMITS).restore(snapshot_bytes(sessions))


def draw_request(random: Random) -> bytes:
    """Any request, for sessions that may be there."""
    key, sequence = random.randint(1, 60), random.randint(1, 6)
    return random.choice(
        [
            open_request(key, random.choice([0, 500, 5000])),
            command_request(key, sequence, random.randint(1, sequence), b"a"),
            command_request(key, sequence, 1, b"b"),
            keep_alive_request(key, sequence),
            close_request(key),
            b"plain",
        ]
    )


@pytest.mark.long
def test_session_guarantees_hold_in_the_simulator(run_seed):
    """Through crashes, snapshots and elections all replicas give the same results."""
    for seed in range(run_seed, run_seed + 4):
        report = run(
            seed,
            steps=1000,
            machine=lambda: Sessions(Diary(), sessions_max=40, window_max=3, ttl_ms=30_000),
            command=draw_request,
        )
        assert not report.violations
