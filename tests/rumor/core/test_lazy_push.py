"""Tests of lazy push, by which members request the events that gossip missed."""

from __future__ import annotations

from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.effects import Deliver, Effect, Send, SendReply, SendRequest
from rumor._core.events import BroadcastRequested, ReplyReceived, RequestFailed, RequestReceived
from rumor._core.messages import Ack, Gossip, IHave, Ping, Push, Query, UserEvent
from rumor._core.state import MEMBERS_MIN
from rumor._core.suspicion import transmit_limit
from tests.rumor.core.bench import SOMEWHERE, Bench, address_of, gossip_in, only

QUIET = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6))
EVENT = UserEvent(7, "z", 0, 1, "deploy", b"v2")
QUERY = Query(8, "z", 0, 2, "load?", b"", address_of("z"), 9_000, acks=False, relays=0)


def ihave_of(what: UserEvent | Query) -> IHave:
    """Make the `IHave` for an event or a query."""
    return IHave(*what.key)


def with_ihave(effects: list[Effect]) -> list[Send]:
    """Return the datagrams that carry an `IHave`."""
    return [
        send for send in only(Send, effects) if ihave_of(EVENT) in [w for _, w in gossip_in([send])]
    ]


def test_an_event_is_announced_by_ihave_after_its_last_retransmit() -> None:
    """It is announced as often as it was sent, and only afterwards."""
    bench = Bench("a", "b", "c", config=QUIET)
    limit = transmit_limit(QUIET.tuning.transmit_multiplier, MEMBERS_MIN)
    effects = [*bench.receive_gossip(EVENT), *bench.run(60.0, dead=())]
    telling = [send for send in only(Send, effects) if EVENT in [w for _, w in gossip_in([send])]]
    mentions = with_ihave(effects)

    assert len(telling) == len(mentions) == limit
    assert effects.index(telling[-1]) < effects.index(mentions[0])
    assert all(isinstance(send.message, Ping | Ack) for send in mentions)
    reminders = bench.swim._state.ihaves
    assert (len(reminders), reminders.finished_keys) == (0, [])


def test_missed_events_are_requested_one_call_at_a_time() -> None:
    """One request covers all missed events; after a failure the next `IHave` retries."""
    bench = Bench("a", config=QUIET)
    words = ihave_of(EVENT), ihave_of(QUERY)
    ping = Ping(1, "a", "me")
    (first,) = only(SendRequest, bench.receive_gossip(*words, message=ping))
    meanwhile = only(SendRequest, bench.receive_gossip(*words, message=ping))
    bench.step(RequestFailed(first.ticket))
    (again,) = only(SendRequest, bench.receive_gossip(*words, message=Ack(1, "a", SOMEWHERE)))

    assert first.request == again.request == Push((), missing=(EVENT.key, QUERY.key))
    assert first.to == address_of("a")
    assert meanwhile == []


def test_known_events_are_not_requested() -> None:
    """Announcements on messages without a named sender are ignored too."""
    bench = Bench("a", config=QUIET)
    unknown = bench.receive_gossip(ihave_of(EVENT), message=Gossip())
    bench.receive_gossip(EVENT)
    known = bench.receive_gossip(ihave_of(EVENT), message=Ping(1, "a", "me"))

    assert only(SendRequest, [*unknown, *known]) == []


def test_a_pull_reply_delivers_events_but_no_queries() -> None:
    """A query may have ended."""
    bench, other = Bench("a", config=QUIET), Bench("b", config=QUIET, seed=2)
    other.receive_gossip(EVENT, QUERY)
    words = ihave_of(EVENT), ihave_of(QUERY)
    (ask,) = only(SendRequest, bench.receive_gossip(*words, message=Ping(1, "a", "me")))
    (answer,) = only(SendReply, other.step(RequestReceived(1, ask.request)))
    effects = bench.step(ReplyReceived(ask.ticket, answer.reply))

    assert isinstance(answer.reply, Push)
    assert answer.reply.events == (EVENT,)
    assert [effect.event for effect in only(Deliver, effects)] == [EVENT]


def test_a_query_is_not_announced() -> None:
    bench = Bench("a", "b", "c", config=QUIET)
    items = [item for _, item in gossip_in([*bench.receive_gossip(QUERY), *bench.run(60, dead=())])]

    assert QUERY in items
    assert ihave_of(QUERY) not in items


def test_forgotten_events_are_not_announced() -> None:
    """A forgotten event could not be delivered on request."""
    bench = Bench("a", "b", config=evolve(QUIET, events_max=2))
    bench.receive_gossip(EVENT)
    while EVENT.key not in bench.swim._state.ihaves:
        bench.run(bench.now + 0.1, dead=())
    bench.step(BroadcastRequested(1, "x", b""))
    bench.run(bench.now + 9, dead=())
    bench.step(BroadcastRequested(2, "x", b""))

    assert EVENT.key not in bench.swim._state.ihaves
