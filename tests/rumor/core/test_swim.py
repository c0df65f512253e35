"""Tests of the `Swim` state machine as a whole."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from rumor._config import Config
from rumor._core.effects import Effect, SendRequest
from rumor._core.events import (
    BroadcastRequested,
    Event,
    JoinRequested,
    LeaveRequested,
    MetaChanged,
    QueryAnswered,
    QueryCancelled,
    QueryRequested,
    Received,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
)
from rumor._core.messages import (
    META_BYTES_MAX,
    Ack,
    Alive,
    Compare,
    Dead,
    Digest,
    Gossip,
    Health,
    Leave,
    Nack,
    Peer,
    Ping,
    PingRequest,
    Push,
    Query,
    QueryAck,
    QueryAnswer,
    QueryRelay,
    Same,
    StreamAck,
    Suspect,
    UserEvent,
    Version,
)
from rumor._core.swim import Statistics, Swim
from rumor.wire._codec import encode
from rumor.wire._fields import NATURAL_MAX
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in


def test_a_new_member_knows_itself() -> None:
    """It is alive, and has a deadline within the first second."""
    bench = Bench()

    assert dict(bench.swim.members) == {"me": Peer("me", address_of("me"))}
    assert 0 <= bench.swim.deadline < 1


def test_the_member_list_cannot_be_written_from_outside() -> None:
    """It is a view."""
    members = Bench().swim.members

    with pytest.raises(TypeError):
        members["x"] = Peer("x", address_of("x"))  # type: ignore[index]


@pytest.mark.parametrize(
    "me",
    [
        Peer("", ("10.0.0.1", 1)),
        Peer("x", ("queue-x", 1)),
        Peer("x", ("FD00::1", 1)),
        Peer("x", ("10.0.0.1", 0)),
        Peer("x" * 129, ("10.0.0.1", 1)),
        Peer("x", ("10.0.0.1", 1), meta=b"m" * (META_BYTES_MAX + 1)),
        Peer("x", ("10.0.0.1", 1), health=Health.DEAD),
    ],
)
def test_an_invalid_own_record_is_a_bug_of_the_caller(me: Peer) -> None:
    """The core refuses it; the driver checks before."""
    with pytest.raises(ValueError, match=r"bytes|alive|would refuse the address"):
        Swim(me, Config(), now=0.0, random=Random(1), encode=encode)


def test_statistics_count_members_by_health() -> None:
    """They also count the work that was done."""
    bench = Bench(*"abcd", config=Config(suspicion_multiplier=0.001))
    bench.fail("b")
    bench.receive_gossip(Suspect("a", 0, "z"), Leave("c", 0))

    assert bench.swim.statistics() == Statistics(
        alive=2,
        suspect=1,
        dead=1,
        left=1,
        health_score=0,
        events_waiting=0,
        backlog=3,
        probes=0,
        probes_failed=0,
        probes_by_stream=0,
        unreachable=0,
        refutations=0,
        exchanges=0,
        refused=0,
    )


def test_time_does_not_run_backwards() -> None:
    """A clock that is set back is refused, and moves no deadline."""
    bench = Bench("a")
    bench.step(now=100.0)
    deadline = bench.swim.deadline
    with pytest.raises(ValueError, match="monotonic"):
        bench.step(now=50.0)

    assert bench.swim.deadline == deadline > 100


def test_a_step_ends_with_the_next_deadline_in_the_future() -> None:
    """However late a step comes, it does not make the driver spin."""
    bench = Bench(*"abc")
    for now in (1e3, 1e4, 1e6, 1e9):
        bench.step(now=now)
        assert now < bench.swim.deadline < inf


names = st.sampled_from(["me", "a", "b", "c", "d"])
numbers = st.integers(0, 4)
incarnations = numbers | st.just(NATURAL_MAX)
addresses = names.map(address_of)
healths = st.sampled_from(Health)
updates = st.one_of(
    st.builds(Alive, names, addresses, incarnations, st.sampled_from([b"", b"m"])),
    st.builds(Suspect, names, incarnations, names),
    st.builds(Dead, names, incarnations, names),
    st.builds(Leave, names, incarnations),
)
peers = st.builds(Peer, names, addresses, incarnations, healths, st.just(b""), names)
pushes = st.builds(
    Push,
    st.lists(peers, max_size=3).map(tuple),
    st.none() | st.lists(names, max_size=3).map(tuple),
)
versions = st.lists(st.builds(Version, names, numbers, healths, numbers), max_size=3).map(tuple)
answers = st.builds(QueryAck, numbers, names) | st.builds(
    QueryAnswer, numbers, names, st.just(b"answer")
)
messages = st.one_of(
    st.just(Gossip()),
    st.builds(Ping, numbers, names, names, st.sampled_from([None, b"f" * 16])),
    st.builds(PingRequest, numbers, names, names, addresses),
    st.builds(Ack, numbers, names),
    st.builds(Nack, numbers, names),
    answers,
    st.builds(QueryRelay, names, answers),
)
queries = st.builds(
    Query,
    *(numbers, names, numbers, numbers, st.just("q"), st.just(b""), addresses, numbers),
    st.booleans(),
    numbers,
    st.lists(names, max_size=2).map(tuple),
    st.just(()) | st.just((("role", "db"),)),
)
words = (
    updates
    | queries
    | st.builds(UserEvent, numbers, names, numbers, numbers, st.just("e"), st.just(b""))
)
events: st.SearchStrategy[Event] = st.one_of(
    st.builds(Received, addresses, messages, st.lists(words, max_size=3).map(tuple)),
    st.builds(QueryRequested, tag=numbers, name=st.just("q"), acks=st.booleans(), relays=numbers),
    st.builds(QueryAnswered, queries, st.just(b"answer")),
    st.builds(QueryCancelled, numbers),
    st.builds(BroadcastRequested, numbers, st.just("e"), st.just(b"")),
    st.builds(RequestReceived, numbers, st.one_of(st.builds(Compare, st.just(b"f" * 16)), pushes)),
    st.builds(
        ReplyReceived,
        numbers,
        st.one_of(
            st.just(Same()), st.builds(Digest, versions), pushes, st.builds(StreamAck, names)
        ),
    ),
    st.builds(RequestFailed, numbers),
    st.builds(JoinRequested, numbers, st.lists(addresses, max_size=2).map(tuple)),
    st.builds(MetaChanged, st.binary(max_size=3)),
)
histories = st.lists(st.tuples(st.floats(0, 3), st.lists(events, max_size=3)), max_size=25)


def with_open_tickets(batch: list[Event], tickets: list[int]) -> list[Event]:
    """Let each end of a request use up one of the open tickets; leave it out if there is none."""
    valid: list[Event] = []
    for event in batch:
        if not isinstance(event, ReplyReceived | RequestFailed):
            valid.append(event)
        elif tickets:
            valid.append(evolve(event, ticket=tickets.pop(event.ticket % len(tickets))))
    return valid


def play(history: list[tuple[float, list[Event]]], *, leaves: bool) -> list[list[Effect]]:
    """Give a history to a new member."""
    now = 0.0
    swim = Swim(Peer("me", address_of("me")), Config(), now=now, random=Random(7), encode=encode)
    effects = []
    incarnation = 0
    tickets: list[int] = []
    leave_message: list[Event] = [LeaveRequested(1)] if leaves else []
    for wait, batch in [*history, (0.1, leave_message), *history]:
        now += wait
        effects.append(swim.step(with_open_tickets(batch, tickets), now=now))
        tickets += [effect.ticket for effect in effects[-1] if isinstance(effect, SendRequest)]
        gossip_in(effects[-1])  # the others can read all of it
        me = swim.members["me"]
        assert me.health is Health.ALIVE or (leaves and me.health is Health.LEFT)
        assert me.incarnation >= incarnation
        assert swim.deadline > now
        incarnation = me.incarnation
    return effects


@given(histories, st.booleans())
def test_any_input_is_handled_deterministically(
    history: list[tuple[float, list[Event]]], leaves: bool
) -> None:
    """No input raises or changes our own record, and equal inputs give equal effects."""
    assert play(history, leaves=leaves) == play(history, leaves=leaves)


def test_our_own_alive_at_the_same_incarnation_is_ignored() -> None:
    """It is our own update, which gossip has brought back."""
    bench = Bench("a")
    bench.run(30, dead=())

    assert bench.receive_gossip(alive("me")) == []
