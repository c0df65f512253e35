"""Queries: asked once, answered by those they are meant for, collected until time is up."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from rumor._config import DATAGRAM_BYTES_MIN, ENVELOPE_BYTES_MAX, Config, Tuning
from rumor._core.effects import (
    CollectAnswer,
    Completed,
    Deliver,
    Reject,
    Send,
    SendReply,
    SendRequest,
)
from rumor._core.events import (
    BroadcastRequested,
    LeaveRequested,
    QueryAnswered,
    QueryCancelled,
    QueryRequested,
    Received,
    ReplyReceived,
    RequestReceived,
)
from rumor._core.messages import (
    ANSWER_BYTES_MAX,
    NAME_BYTES_MAX,
    QUERY_BYTES_MAX,
    Gossip,
    Peer,
    Query,
    QueryAck,
    QueryAnswer,
    QueryRelay,
    Suspect,
)
from rumor._core.queries import query_time
from rumor._core.state import COUNTER_JUMP_MAX
from rumor._core.swim import Swim
from rumor._errors import ProtocolError
from rumor.wire._codec import encode
from rumor.wire._fields import NATURAL_MAX, check_query
from rumor.wire._sealing import OVERHEAD_BYTES
from tests.rumor.core.bench import Bench, address_of, gossip_in, only

QUIET = Config(
    reconnect_interval=1e6,
    probe_interval=1e6,
    probe_timeout=1e5,
    tuning=Tuning(exchange_interval=1e6),
)
ASK = QueryRequested(tag=3, name="load")


def foreign(**changes: Any) -> Query:
    """Return a query from another member."""
    query = Query(1, "z", 0, 1, "load", b"?", address_of("z"), 3000, acks=False, relays=0)
    return evolve(query, **changes)


def sent(effects: list[Any], kind: type[Any]) -> list[Send]:
    """Keep the datagrams that carry such a message."""
    return [send for send in only(Send, effects) if isinstance(send.message, kind)]


def sequence_of(effects: list[Any]) -> int:
    """Find the number of the query that was asked."""
    (query,) = {word for _, word in gossip_in(effects) if isinstance(word, Query)}
    return query.sequence


def test_a_query_is_sent_at_once_and_delivered_locally() -> None:
    """Queries share the events' Lamport clock: after an event at 7 the query has 8."""
    bench = Bench("a", "b", config=QUIET)
    bench.receive_gossip(foreign(clock=7))
    effects = bench.step(ASK)

    (delivered,) = [effect.event for effect in only(Deliver, effects)]
    assert isinstance(delivered, Query)
    assert (delivered.clock, delivered.origin, delivered.name) == (8, "me", "load")
    assert {to for to, word in gossip_in(effects) if word == delivered} == {
        address_of("a"),
        address_of("b"),
    }


@pytest.mark.parametrize(
    ("members", "seconds"), [(5, 3.2), (10, 6.4), (50, 6.4), (100, 9.6), (1_000, 12.8)]
)
def test_the_default_query_timeout_matches_serf(members: int, seconds: float) -> None:
    """The time is 16 gossip intervals times ceil(log10(n + 1)), as in Serf."""
    assert query_time(0.2, members) == pytest.approx(seconds)


def test_one_answer_per_member_is_collected_until_the_timeout() -> None:
    """Duplicate, unsolicited and late answers are ignored."""
    bench = Bench("a", "b", config=QUIET)
    number = sequence_of(bench.step(ASK, now=1.0))
    effects = bench.receive_gossip(message=QueryAnswer(number, "a", b"1"))
    effects += bench.receive_gossip(message=QueryAnswer(number, "a", b"2"))
    effects += bench.receive_gossip(message=QueryAnswer(number + 1, "b", b"3"))
    effects += bench.receive_gossip(message=QueryAck(number, "b"))
    effects += bench.run(1.0 + 3.2 + 0.01)
    late = bench.receive_gossip(message=QueryAnswer(number, "b", b"4"))

    assert only(CollectAnswer, effects) == [
        CollectAnswer(3, "a", b"1"),
        CollectAnswer(3, "b", None),
    ]
    assert only(Completed, effects) == [Completed(3, 1)]
    assert only(CollectAnswer, late) == []


def test_a_query_that_is_ended_early_completes_at_once() -> None:
    """No state of the query is kept."""
    bench = Bench("a", config=QUIET)
    number = sequence_of(bench.step(ASK))
    bench.receive_gossip(message=QueryAnswer(number, "a", b"1"))

    assert only(Completed, bench.step(QueryCancelled(3))) == [Completed(3, 1)]
    assert only(Completed, bench.run(100)) == []


def test_a_query_is_delivered_once_passed_on_and_acknowledged_if_asked() -> None:
    """Duplicates are ignored. The acknowledgement goes to the address in the query."""
    bench = Bench("a", "b", config=QUIET)
    effects = [*bench.receive_gossip(foreign(acks=True)), *bench.receive_gossip(foreign(acks=True))]

    assert only(Deliver, effects) == [Deliver(foreign(acks=True))]
    assert [(s.to, s.message) for s in sent(effects, QueryAck)] == [
        (address_of("z"), QueryAck(1, "me"))
    ]
    assert foreign(acks=True) in [word for _, word in gossip_in(effects)]


def test_a_query_is_not_gossiped_after_its_timeout() -> None:
    """A member that was paused still has the query in its backlog."""
    bench = Bench("a", "b", "c", config=QUIET)
    brief, lasting = foreign(milliseconds=3_000), foreign(clock=2, milliseconds=60_000)
    bench.receive_gossip(brief, lasting)
    bench.now += 4
    items = [item for _, item in gossip_in(bench.step())]

    assert lasting in items
    assert brief not in items


def test_an_answer_is_sent_directly_and_through_the_requested_relays() -> None:
    """The origin is never a relay, and an answer to our own query is not sent."""
    bench = Bench("a", "b", "c", "z", config=QUIET)
    query = foreign(relays=2)
    bench.receive_gossip(query)
    effects = bench.step(QueryAnswered(query, b"42"))

    answer = QueryAnswer(1, "me", b"42")
    assert [(s.to, s.message) for s in sent(effects, QueryAnswer)] == [(address_of("z"), answer)]
    relays = sent(effects, QueryRelay)
    assert [s.message for s in relays] == [QueryRelay("z", answer)] * 2
    assert len({s.to for s in relays} - {address_of("z")}) == 2

    (own,) = only(Deliver, bench.step(ASK))
    assert isinstance(own.event, Query)
    effects = bench.step(QueryAnswered(own.event, b"43"))
    assert only(CollectAnswer, effects) == [CollectAnswer(3, "me", b"43")]
    assert sent(effects, QueryAnswer) == []


def test_relays_serve_members_only() -> None:
    """An answer is relayed to a live member, accepted if it is for us, or else dropped."""
    bench = Bench("a", config=QUIET)
    number = sequence_of(bench.step(ASK))
    answer = QueryAnswer(number, "b", b"1")
    passed = sent(bench.receive_gossip(message=QueryRelay("a", answer)), QueryAnswer)

    assert [(s.to, s.message) for s in passed] == [(address_of("a"), answer)]
    assert sent(bench.receive_gossip(message=QueryRelay("stranger", answer)), QueryAnswer) == []
    assert only(CollectAnswer, bench.receive_gossip(message=QueryRelay("me", answer))) == [
        CollectAnswer(3, "b", b"1")
    ]


def tags_of(meta: bytes) -> Mapping[str, str]:
    """Read metadata of one tag."""
    return {"role": meta.decode()}


@pytest.mark.parametrize(
    ("names", "tags", "meant"),
    [
        ((), (), True),
        (("me", "a"), (), True),
        (("a",), (), False),
        ((), (("role", "db"),), True),
        ((), (("role", "web"),), False),
        ((), (("role", "db"), ("zone", "1")), False),
        (("a",), (("role", "db"),), False),
    ],
)
def test_filters_tell_whom_a_query_is_meant_for(
    names: tuple[str, ...], tags: tuple[tuple[str, str], ...], meant: bool
) -> None:
    """All filters must match; other members still forward the query."""
    me = Peer("me", address_of("me"), meta=b"db")
    swim = Swim(me, QUIET, now=0.0, random=Random(1), encode=encode, tags_of=tags_of)
    swim.step([Received(address_of("a"), Gossip(), ())], now=0.0)
    query = foreign(names=names, tags=tags, acks=True)
    effects = swim.step([Received(address_of("a"), Gossip(), (query,))], now=0.0)

    assert [effect.event for effect in only(Deliver, effects)] == [query] * meant
    assert len(sent(effects, QueryAck)) == meant
    assert swim.statistics().events_waiting == 1


def test_queries_are_rejected_under_overload() -> None:
    """With too many open queries, a full backlog, or after a leave, nothing is sent."""
    bench = Bench("a", config=evolve(QUIET, tuning=evolve(QUIET.tuning, queries_max=2)))
    for tag in (1, 2):
        assert only(Reject, bench.step(QueryRequested(tag=tag, name="q"))) == []
    assert only(Reject, bench.step(QueryRequested(tag=3, name="q"))) == [Reject(3)]
    bench.step(QueryCancelled(1))
    assert only(Reject, bench.step(QueryRequested(tag=4, name="q"))) == []

    crowded = Bench("a", config=evolve(QUIET, events_max=2))
    crowded.step(BroadcastRequested(1, "e", b""))
    assert only(Reject, crowded.step(ASK)) == [Reject(3)]

    bench.step(LeaveRequested(9), QueryCancelled(2))
    assert only(Reject, bench.step(ASK)) == [Reject(3)]


def test_a_member_that_has_left_answers_no_queries() -> None:
    """It passes the query on, and says nothing."""
    bench = Bench("a", config=QUIET)
    bench.step(LeaveRequested(1))
    effects = bench.receive_gossip(foreign(acks=True))

    assert only(Deliver, effects) == []
    assert sent(effects, QueryAck) == []


def test_answers_are_bounded() -> None:
    """Members beyond the limit are counted and not kept."""
    bench = Bench("a", config=evolve(QUIET, tuning=evolve(QUIET.tuning, answers_max=2)))
    number = sequence_of(bench.step(ASK))
    effects = [
        effect
        for name in ("b", "c", "d")
        for effect in bench.receive_gossip(message=QueryAnswer(number, name, b""))
    ]

    assert [effect.source for effect in only(CollectAnswer, effects)] == ["b", "c"]
    assert bench.swim.statistics().refused == 1


def test_old_queries_and_implausible_clock_jumps_are_ignored() -> None:
    """This covers queries that have left the history, and those from before our restart."""
    bench = Bench("a", config=evolve(QUIET, events_max=2))
    first = foreign(clock=1)
    for clock in (1, 2, 3):
        bench.receive_gossip(foreign(clock=clock))
    assert only(Deliver, bench.receive_gossip(first)) == []
    assert only(Deliver, bench.receive_gossip(foreign(clock=COUNTER_JUMP_MAX + 9))) == []

    me = Peer("me", address_of("me"))
    again = Swim(me, QUIET, now=0.0, random=Random(1), encode=encode, clock=3)
    for clock, deliveries in ((3, 0), (4, 1)):
        effects = again.step([Received(("1.1.1.1", 1), Gossip(), (foreign(clock=clock),))], now=0.0)
        assert len(only(Deliver, effects)) == deliveries


def test_the_first_query_of_a_new_member_is_delivered() -> None:
    """It uses the cluster's Lamport clock, so its query does not look too old."""
    old, new = Bench("b", config=evolve(QUIET, events_max=2)), Bench(config=QUIET, seed=2)
    for clock in range(1, 9):
        old.receive_gossip(foreign(clock=clock))
    (join,) = only(SendRequest, new.join(address_of("x")))
    (answer,) = only(SendReply, old.step(RequestReceived(1, join.request)))
    new.step(ReplyReceived(join.ticket, answer.reply))
    (query,) = {word for _, word in gossip_in(new.step(ASK)) if isinstance(word, Query)}

    assert only(Deliver, old.receive_gossip(query)) == [Deliver(query)]


def test_the_largest_query_and_answer_fit_into_the_smallest_datagram() -> None:
    """The test uses encryption, the longest names and a relayed answer."""
    name, address = "n" * NAME_BYTES_MAX, ("1111:" * 7 + "1111", 65_535)
    free_bytes = DATAGRAM_BYTES_MIN - ENVELOPE_BYTES_MAX - OVERHEAD_BYTES
    largest = Query(
        *(NATURAL_MAX, name, NATURAL_MAX, NATURAL_MAX, "q" * 64, b"p" * 512, address, NATURAL_MAX),
        acks=True,
        relays=8,
    )
    names = tuple(f"{i:03}" for i in range((QUERY_BYTES_MAX - largest.size) // 9))
    largest = evolve(largest, names=names)
    answer = QueryAnswer(NATURAL_MAX, name, b"a" * ANSWER_BYTES_MAX)

    check_query(largest)
    assert QUERY_BYTES_MAX - 9 < largest.size
    assert len(encode(largest)) + len(encode(Gossip())) <= free_bytes
    assert len(encode(QueryRelay(name, answer))) <= free_bytes
    with pytest.raises(ProtocolError, match="928 bytes"):
        check_query(evolve(largest, names=(*names, "abcdefgh")))


def test_an_answer_relayed_by_a_suspect_respects_the_datagram_size_limit() -> None:
    """The accusation goes into the next datagram that has room for it."""
    config = evolve(QUIET, datagram_bytes_max=DATAGRAM_BYTES_MIN)
    suspect, initiator = "s" * NAME_BYTES_MAX, "z" * NAME_BYTES_MAX
    bench = Bench(suspect, config=config)
    bench.receive_gossip(Suspect(suspect, 0, initiator))
    answer = QueryAnswered(foreign(origin=initiator, relays=1), b"a" * ANSWER_BYTES_MAX)
    (relay,) = sent(bench.step(answer), QueryRelay)

    size = len(encode(relay.message)) + sum(map(len, relay.gossip))
    assert size <= DATAGRAM_BYTES_MIN - ENVELOPE_BYTES_MAX


@given(
    st.lists(st.text(max_size=40), max_size=40),
    st.lists(st.tuples(st.text(max_size=40), st.text(max_size=40)), max_size=20),
    st.binary(max_size=512),
)
def test_the_size_of_a_query_bounds_its_bytes(
    names: list[str], tags: list[tuple[str, str]], payload: bytes
) -> None:
    """An encoded query exceeds its `size` by at most 96 bytes, whatever its filters."""
    address = ("1111:" * 7 + "1111", 65_535)
    query = Query(
        *(NATURAL_MAX, "z", NATURAL_MAX, NATURAL_MAX, "q", payload, address, NATURAL_MAX, True, 8),
        tuple(names),
        tuple(tags),
    )

    assert len(encode(query)) <= query.size + 96
