"""User events: delivered once and in order, also to members that join late, and never starved."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.anti_entropy import fingerprint
from rumor._core.effects import Completed, Deliver, Effect, EventsLost, Send, SendReply, SendRequest
from rumor._core.event_ledger import OUT_OF_ORDER_MAX
from rumor._core.events import BroadcastRequested, ReplyReceived, RequestReceived
from rumor._core.messages import (
    Alive,
    Compare,
    Dead,
    Digest,
    EventCount,
    Join,
    Leave,
    Push,
    Same,
    Suspect,
    Update,
    UserEvent,
)
from rumor._core.state import COUNTER_JUMP_MAX
from rumor._core.suspicion import transmit_limit
from rumor._core.user_events import GAP_PERIODS
from rumor.wire._codec import encode
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, only

QUIET = Config(
    reconnect_interval=1e6,
    probe_interval=1e6,
    probe_timeout=1e5,
    tuning=Tuning(exchange_interval=1e6),
)


def delivered(effects: Iterable[Effect]) -> list[UserEvent]:
    """Keep the events that the user gets."""
    events = [effect.event for effect in only(Deliver, effects)]
    return [event for event in events if isinstance(event, UserEvent)]


def foreign(clock: int = 1, sequence: int = 1, payload: bytes = b"x") -> UserEvent:
    """Return an event from another member."""
    return UserEvent(clock, "z", 0, sequence, "deploy", payload)


def test_a_user_event_is_sent_at_once_and_delivered_locally() -> None:
    """The clock advances by one, and a few members get the event immediately."""
    bench = Bench("a", "b", config=QUIET)
    bench.receive_gossip(foreign(clock=7))
    effects = bench.step(BroadcastRequested(3, "deploy", b"v2"))

    (event,) = delivered(effects)
    assert (event.clock, event.origin, event.name, event.payload) == (8, "me", "deploy", b"v2")
    assert Completed(3, 1) in effects
    assert {to for to, word in gossip_in(effects) if word == event} == {
        address_of("a"),
        address_of("b"),
    }


def test_an_event_is_delivered_once_and_passed_on() -> None:
    """Duplicates are ignored."""
    bench = Bench("a", "b", config=QUIET)
    effects = [
        *bench.receive_gossip(foreign()),
        *bench.receive_gossip(foreign()),
        *bench.receive_gossip(foreign()),
    ]

    assert delivered(effects) == [foreign()]
    assert foreign() in [word for _, word in gossip_in(effects)]


def test_two_equal_events_are_two_events() -> None:
    """They may come from us, from another member, or from a restarted member."""
    bench = Bench("a", config=QUIET)
    mine = [
        *delivered(bench.step(BroadcastRequested(1, "deploy", b""))),
        *delivered(bench.step(BroadcastRequested(2, "deploy", b""))),
    ]
    again = Bench("a", config=QUIET, seed=2)
    reborn = delivered(again.step(BroadcastRequested(1, "deploy", b"")))

    assert len({event.key for event in (*mine, *reborn)}) == 3
    assert delivered(bench.receive_gossip(foreign(sequence=1), foreign(sequence=2))) == [
        foreign(sequence=1),
        foreign(sequence=2),
    ]


def test_an_implausible_lamport_clock_jump_is_rejected() -> None:
    """It could exhaust the range of valid clock values."""
    bench = Bench("a", config=QUIET)

    assert delivered(bench.receive_gossip(foreign(clock=COUNTER_JUMP_MAX + 1))) == []
    assert bench.swim.statistics().refused == 1
    assert delivered(bench.step(BroadcastRequested(1, "x", b"")))[0].clock == 1


def test_broadcasts_are_rejected_until_the_queue_drains() -> None:
    """The request completes with 0, and nothing is sent."""
    bench = Bench("a", config=evolve(QUIET, events_max=8))
    orders = bench.step(*[BroadcastRequested(i, "x", b"") for i in range(6)])
    settled = [order.count for order in only(Completed, orders)]
    bench.run(bench.now + 10)

    assert settled == [1, 1, 1, 1, 0, 0]
    assert bench.swim.statistics().events_waiting == 0
    assert Completed(9, 1) in bench.step(BroadcastRequested(9, "x", b""))


def test_member_updates_do_not_starve_events() -> None:
    """Even with a full backlog of updates, an event is sent its full number of times.

    It is the first in one datagram of four, so that takes at most four datagrams for each.
    """
    bench = Bench("a", "b", "c", config=QUIET)
    bench.step(BroadcastRequested(1, "deploy", b"x" * 500))
    limit = transmit_limit(QUIET.tuning.transmit_multiplier, 4)
    datagrams = times_sent = 0
    number = 0
    while datagrams < 4 * limit + 12:
        number += 1
        updates = [alive(name, number, b"m" * 500) for name in "abc"]
        for send in only(Send, bench.receive_gossip(*updates)):
            datagrams += 1
            times_sent += any(b"deploy" in word for word in send.gossip)

    assert bench.swim.statistics().events_waiting == 0
    assert times_sent >= limit - 3  # three left with the first step


def test_events_do_not_starve_member_updates() -> None:
    """Even with a full backlog of events, three datagrams in four begin with updates."""
    bench = Bench("a", "b", config=evolve(QUIET, events_max=512))
    bench.run(30.0)
    flood = [foreign(sequence=i, payload=b"x" * 512) for i in range(200)]
    bench.receive_gossip(*flood)
    sends = only(Send, bench.receive_gossip(alive("a", 5, b"m" * 500)))

    update = encode(alive("a", 5, b"m" * 500))
    assert sends
    assert any(update in send.gossip for send in sends)


@pytest.mark.parametrize("word", [Leave("a", 0, address_of("a")), alive("a", 5), Dead("x", 1, "z")])
def test_leaves_refutations_and_deaths_are_not_starved_by_events(word: Update) -> None:
    """A backlog of events that is full all the time takes one datagram of four, no more.

    So an urgent update reaches its transmit limit within a bounded number of datagrams.
    """
    bench = Bench("a", "b", "c", "d", "x", config=QUIET)
    bench.fail("x")
    bench.receive_gossip(Suspect("a", 0, "b"))
    bench.run(bench.now + 30.0)
    limit = transmit_limit(QUIET.tuning.transmit_multiplier, 5 if isinstance(word, Alive) else 4)
    times_sent = datagrams = number = 0
    effects = bench.receive_gossip(word)
    while times_sent < limit - 3:  # as above
        for send in only(Send, effects):
            datagrams += 1
            times_sent += encode(word) in send.gossip
        flood = [foreign(sequence=number + i + 1, payload=b"x" * 512) for i in range(20)]
        number += 20
        effects = bench.receive_gossip(*flood)
        assert bench.swim.statistics().events_waiting >= 20
        assert datagrams <= 2 * limit + 6

    assert times_sent >= limit - 3


def test_an_exchange_gives_a_latecomer_all_events_in_their_order() -> None:
    """A new member gets them at once, and other members by comparing keys."""
    old, new = Bench("x", config=QUIET), Bench(config=QUIET, seed=2)
    old.receive_gossip(foreign(clock=2, sequence=2), foreign(clock=1, sequence=1))
    (join,) = only(SendRequest, new.join(address_of("x")))
    (answer,) = only(SendReply, old.step(RequestReceived(1, join.request)))

    assert delivered(new.step(ReplyReceived(join.ticket, answer.reply))) == [
        foreign(clock=1, sequence=1),
        foreign(clock=2, sequence=2),
    ]
    assert new.swim.user_events == old.swim.user_events


def test_events_that_one_side_has_missed_are_found_by_an_exchange() -> None:
    """Counts are compared in both directions, and afterwards nothing differs."""
    first, second = Bench("b", config=QUIET), Bench("b", config=QUIET, seed=2)
    first.receive_gossip(foreign(sequence=1), foreign(sequence=2))
    second.receive_gossip(foreign(sequence=2), foreign(sequence=3))
    (ask,) = only(SendRequest, first.join(address_of("q")))
    (answer,) = only(SendReply, second.step(RequestReceived(1, ask.request)))
    assert isinstance(answer.reply, Digest)
    (push,) = only(SendRequest, first.step(ReplyReceived(ask.ticket, answer.reply)))
    assert isinstance(push.request, Join)
    assert isinstance(push.request.request, Push)
    assert push.request.request.events == (foreign(sequence=1), foreign(sequence=2))
    assert push.request.request.counts == (EventCount("z", 0, 2, 1),)
    effects = second.step(RequestReceived(2, push.request))
    (reply,) = only(SendReply, effects)

    assert delivered(effects) == [foreign(sequence=1)]
    assert delivered(first.step(ReplyReceived(push.ticket, reply.reply))) == [foreign(sequence=3)]
    assert first.swim.user_events == second.swim.user_events
    counts = first.swim.event_counts
    summary = Compare(fingerprint(second.swim.members.values(), counts, second.swim.clock))
    assert only(SendReply, second.step(RequestReceived(3, summary))) == [SendReply(3, Same())]


def test_an_event_that_no_member_can_supply_is_reported_lost() -> None:
    """The member asks another one after a period, and gives the event up after some more."""
    bench = Bench("a", config=Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6)))
    bench.receive_gossip(foreign(sequence=1), foreign(sequence=3))
    early = bench.run(GAP_PERIODS, dead=())
    late = bench.run(GAP_PERIODS + 2, dead=())

    assert [Compare] == [type(request.request) for request in only(SendRequest, early)]
    assert ([], [EventsLost(1)]) == (only(EventsLost, early), only(EventsLost, late))
    assert [] == delivered(bench.receive_gossip(foreign(sequence=2)))


def test_reordered_events_are_not_reported_lost() -> None:
    """A gap is open all the time, but each one closes soon."""
    bench = Bench("a", config=Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6)))
    effects = bench.receive_gossip(foreign(sequence=2))
    for odd in range(1, 100, 2):
        effects += bench.run(bench.now + 0.4, dead=())
        effects += bench.receive_gossip(foreign(sequence=odd + 3), foreign(sequence=odd))

    assert ([], []) == (only(EventsLost, effects), only(SendRequest, effects))


def test_out_of_order_events_are_limited() -> None:
    """At the limit, the missing event is reported as lost before its timeout."""
    bench = Bench(config=QUIET)
    effects = bench.receive_gossip(
        *(foreign(sequence=2 + number) for number in range(OUT_OF_ORDER_MAX + 1))
    )

    assert [EventsLost(1)] == only(EventsLost, effects)
