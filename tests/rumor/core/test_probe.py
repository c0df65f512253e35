"""The failure detector."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.coordinates import ORIGIN
from rumor._core.effects import Effect, Send, SendReply, SendRequest, Suspected
from rumor._core.events import Received, ReplyReceived, RequestFailed, RequestReceived
from rumor._core.messages import (
    Ack,
    Gossip,
    Leave,
    Nack,
    Name,
    Ping,
    PingRequest,
    Same,
    StreamAck,
    StreamPing,
    Suspect,
)
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, notifications, only

CONFIG = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6))
"""The LAN preset, probing every second with half a second for an answer; no exchanges."""


def pings(effects: list[Effect]) -> list[Ping]:
    """Keep the pings."""
    return [s.message for s in only(Send, effects) if isinstance(s.message, Ping)]


def requests(effects: list[Effect]) -> list[Send]:
    """Keep the requests for help."""
    return [s for s in only(Send, effects) if isinstance(s.message, PingRequest)]


def until_ping(bench: Bench) -> Ping:
    """Let time pass until the next ping, and return it."""
    while True:
        found = pings(bench.step(now=bench.swim.deadline))
        if found:
            return found[0]


def test_each_period_probes_one_member_in_turn() -> None:
    """In every round each of eight members is probed once; rounds are shuffled anew."""
    bench = Bench(*"abcdefgh", config=CONFIG)
    targets = [ping.target for ping in pings(bench.run(80.5, dead=()))]
    rounds = [tuple(targets[i : i + 8]) for i in range(0, 80, 8)]

    assert all(sorted(r) == list("abcdefgh") for r in rounds)
    assert len(set(rounds)) > 5


@pytest.mark.long
def test_a_new_member_gets_a_random_place_in_the_round() -> None:
    """Over many seeds it is probed early, late, and in between."""
    places = Counter[int]()
    for seed in range(200):
        bench = Bench(*"abcdefgh", config=CONFIG, seed=seed)
        bench.run(1.0, dead=())
        bench.receive_gossip(alive("x"))
        targets = [ping.target for ping in pings(bench.run(10.5, dead=()))]
        places[targets.index("x")] += 1

    assert max(places) <= 8
    assert min(places[i] for i in range(8)) > 5


def test_left_and_dead_members_are_not_probed() -> None:
    """They are passed over in the round."""
    bench = Bench("a", "b", config=CONFIG)
    bench.receive_gossip(Leave("b", 0))

    assert {ping.target for ping in pings(bench.run(20, dead=()))} == {"a"}


def test_a_timely_ack_changes_nothing() -> None:
    """There is no suspicion and no indirect probe, and local health stays at 0."""
    bench = Bench(*"abcd", config=CONFIG)
    effects = bench.run(60, dead=())

    assert (notifications(effects), requests(effects)) == ([], [])
    assert bench.swim.statistics().health_score == 0


def test_an_unresponsive_target_is_probed_indirectly_and_then_suspected() -> None:
    """After half a second k helpers are asked. At the end of the period it is suspected."""
    bench = Bench(*"abcdef", config=CONFIG)
    ping = until_ping(bench)
    start = bench.now
    asked = bench.run(start + 0.5)
    later = bench.run(start + 0.99)
    end = bench.run(start + 1.0)

    assert len({send.to for send in requests(asked)}) == 3
    expected = PingRequest(ping.sequence, "me", ping.target, address_of(ping.target))
    assert [send.message for send in requests(asked)] == [expected] * 3
    assert address_of(ping.target) not in {send.to for send in requests(asked)}
    assert notifications(asked + later) == []
    assert notifications(end) == [Suspected(bench.peer(ping.target), "me")]


def test_a_target_that_changes_address_during_a_probe_is_not_suspected() -> None:
    """Its former address is silent; the new one was not asked."""
    bench = Bench("a", config=CONFIG)
    until_ping(bench)
    moved = evolve(alive("a", 3), address=address_of("elsewhere"))
    bench.run(bench.now + 0.9)
    bench.receive_gossip(Leave("a", 0), moved)
    effects = bench.run(bench.now + 0.2)

    assert bench.peer("a").address == moved.address
    assert only(Suspected, effects) == []


def test_an_indirect_ack_prevents_suspicion() -> None:
    """The ack may come late and from any address, if sequence number and name match."""
    bench = Bench(*"abcdef", config=CONFIG)
    ping = until_ping(bench)
    start = bench.now
    bench.run(start + 0.99)
    bench.receive_gossip(message=Ack(ping.sequence, ping.target), source="helper")

    assert notifications(bench.run(start + 1.0)) == []


@pytest.mark.parametrize("ack", ["number", "name"])
def test_an_ack_counts_only_with_the_right_number_and_name(ack: str) -> None:
    """An ack for another ping, or from the address's new owner, does not count."""
    bench = Bench(*"abcdef", config=CONFIG)
    ping = until_ping(bench)
    wrong = Ack(ping.sequence + 1, ping.target) if ack == "number" else Ack(ping.sequence, "z")
    bench.receive_gossip(message=wrong)

    assert notifications(bench.run(bench.now + 1.0)) == [Suspected(bench.peer(ping.target), "me")]


def test_a_paused_process_handles_its_acks_before_it_accuses() -> None:
    """The step is five seconds late, but the ack in the same batch prevents a suspicion."""
    bench = Bench(*"abcdef", config=CONFIG)
    ping = until_ping(bench)
    ack = Received(address_of(ping.target), Ack(ping.sequence, ping.target))
    effects = bench.step(ack, now=bench.now + 5)

    assert notifications(effects) == []
    assert bench.swim.statistics().health_score == 0


def test_a_paused_process_waits_for_indirect_probes_before_suspecting() -> None:
    """Both deadlines passed in the pause; the helpers are asked, and get half a second."""
    bench = Bench(*"abcdef", config=CONFIG)
    until_ping(bench)
    late = bench.now + 5
    effects = bench.step(now=late)

    assert (len(requests(effects)), notifications(effects)) == (3, [])
    assert notifications(bench.run(late + 0.49)) == []
    assert [type(n) for n in notifications(bench.run(late + 0.51))] == [Suspected]


@pytest.mark.parametrize(("nacks", "score"), [(0, 4), (1, 3), (2, 2), (3, 1)])
def test_a_failed_probe_and_each_missing_nack_worsen_local_health(nacks: int, score: int) -> None:
    """A nack shows that our link works. Each silent helper counts once, if the target lives."""
    bench = Bench(*"abcdef", config=CONFIG)
    ping = until_ping(bench)
    start = bench.now
    asked = requests(bench.run(start + 0.5))
    helpers = [n for n in "abcdef" if address_of(n) in {send.to for send in asked}]
    for name in [*helpers[:nacks], *helpers[:nacks], ping.target, "stranger"]:
        bench.receive_gossip(message=Nack(ping.sequence, name), now=start + 0.9)
    bench.run(start + 1.0)
    assert bench.swim.statistics().health_score == 0  # all that are silent may be dead

    for name in [*helpers, *helpers]:
        bench.receive_gossip(message=Nack(ping.sequence, name))
    bench.receive_gossip(alive(ping.target, 1))
    assert bench.swim.statistics().health_score == score


def test_a_probe_that_ends_late_worsens_local_health_at_once() -> None:
    """A member that is slow cannot wait for proof: it would not read that in time either."""
    bench = Bench(*"abcdef", config=CONFIG)
    until_ping(bench)
    start = bench.now
    bench.run(start + 0.5)
    bench.step(now=start + 1.6)

    assert bench.swim.statistics().health_score == 4


def test_a_silent_helper_is_probed_next_and_not_asked_again() -> None:
    """It may have died together with the target."""
    bench = Bench(*"abcdefgh", config=CONFIG)
    until_ping(bench)
    start = bench.now
    silent = {send.recipient for send in requests(bench.run(start + 0.5))}

    assert until_ping(bench).target in silent
    helpers = {send.recipient for send in requests(bench.run(start + 1.6))}
    assert (3, set()) == (len(helpers), helpers & silent)


def test_bad_local_health_scales_probe_interval_and_timeout() -> None:
    """At score 3, a direct ping has four times as long, and so has the period."""
    bench = Bench(*"abcdef", config=CONFIG)
    for i in range(3):
        bench.receive_gossip(Suspect("me", i, "a"))
    until_ping(bench)
    start = bench.now

    assert requests(bench.run(start + 1.99)) == []
    assert len(requests(bench.run(start + 2.0))) == 3
    assert notifications(bench.run(start + 3.99)) == []
    assert [type(n) for n in notifications(bench.run(start + 4.001))] == [Suspected]


@pytest.mark.parametrize("buddy", [True, False])
def test_the_suspect_gets_the_suspicion_with_the_ping(buddy: bool) -> None:
    """If the buddy system is on, this holds even after the update has left the backlog."""
    bench = Bench("a", config=evolve(CONFIG, tuning=evolve(CONFIG.tuning, buddy=buddy)))
    bench.run(0.01)
    bench.receive_gossip(Suspect("a", 0, "y"))
    tells: list[bool] = []
    while len(tells) < 3:
        effects = bench.step(now=bench.swim.deadline)
        if pings(effects):
            tells.append((address_of("a"), Suspect("a", 0, "y")) in gossip_in(effects))
        for ping in pings(effects):
            bench.receive_gossip(message=Ack(ping.sequence, "a"))

    assert tells[1:] == [buddy, buddy]


def test_a_ping_is_answered_to_where_it_came_from() -> None:
    """Behind NAT that is another port than the advertised one."""
    bench = Bench("a", config=CONFIG)
    bench.run(0.0)
    source = ("192.0.2.1", 40_000)
    effects = bench.step(Received(source, Ping(8, "a", "me")))

    assert [(s.to, s.message) for s in only(Send, effects) if s.message != Gossip()] == [
        (source, Ack(8, "me", ORIGIN))
    ]


def test_a_ping_for_another_name_is_not_answered() -> None:
    """The address has changed hands; the former owner shall be found dead."""
    bench = Bench(config=CONFIG)

    assert bench.receive_gossip(message=Ping(7, "a", "former")) == []


def helper_with(request: PingRequest) -> tuple[Bench, Ping]:
    """Ask a member for help; return it and the ping that it made."""
    bench = Bench(config=evolve(CONFIG, probe_interval=1.0))
    (ping,) = pings(bench.receive_gossip(message=request, source="asker"))
    return bench, ping


def sent_to(name: Name, effects: list[Effect]) -> list[object]:
    """Keep the messages to one member."""
    return [s.message for s in only(Send, effects) if s.to == address_of(name)]


REQUEST = PingRequest(7, "asker", "x", address_of("x"))


def test_an_indirect_ack_is_relayed_with_the_original_sequence_number() -> None:
    """It pings a target that it need not know; no nack follows."""
    bench, ping = helper_with(REQUEST)
    effects = bench.receive_gossip(message=Ack(ping.sequence, "x"), now=0.1) + bench.run(2)

    assert (ping.source, ping.target) == ("me", "x")
    assert sent_to("asker", effects) == [Ack(7, "x", relayed=True)]


def test_a_helper_sends_its_nack_at_80_percent_and_the_ack_still_later() -> None:
    """The nack leaves after 0.4 s, in time for a requester that waits for 0.5 s."""
    bench, ping = helper_with(REQUEST)
    early = bench.run(0.39)
    nack = bench.run(0.41)
    ack = bench.receive_gossip(message=Ack(ping.sequence, "x"), now=0.6)

    assert [sent_to("asker", e) for e in (early, nack, ack)] == [
        [],
        [Nack(7, "me")],
        [Ack(7, "x", relayed=True)],
    ]


def test_an_indirect_ping_request_expires_after_a_period() -> None:
    """A very late ack goes nowhere, and nothing piles up."""
    bench, ping = helper_with(REQUEST)
    bench.run(1.0)

    assert sent_to("asker", bench.receive_gossip(message=Ack(ping.sequence, "x"))) == []
    assert bench.swim._state.relays == {}


def test_concurrent_indirect_pings_are_limited() -> None:
    """Requests beyond the limit are refused and counted."""
    bench = Bench(config=evolve(CONFIG, tuning=evolve(CONFIG.tuning, relays_max=2)))
    made = [pings(bench.receive_gossip(message=evolve(REQUEST, sequence=i))) for i in range(4)]

    assert [len(m) for m in made] == [1, 1, 0, 0]
    assert bench.swim.statistics().refused == 2


def test_a_target_that_left_during_its_probe_is_no_failure() -> None:
    """Its silence is not counted against us either."""
    bench = Bench(*"abcd", config=CONFIG)
    ping = until_ping(bench)
    bench.receive_gossip(Leave(ping.target, 0))
    bench.run(bench.now + 1.0)

    assert bench.swim.statistics().probes_failed == 0
    assert bench.swim.statistics().health_score == 0


# --- the probe over a stream ------------------------------------------------------------------


def until_stream_ping(bench: Bench) -> tuple[Ping, SendRequest]:
    """Let a ping stay unanswered; return it and what is asked over a stream."""
    ping = until_ping(bench)
    (exchange,) = only(SendRequest, bench.run(bench.now + 0.5))
    return ping, exchange


def test_an_unresponsive_target_gets_a_tcp_fallback_ping() -> None:
    """The stream ping uses its address and name, and starts with the indirect probes."""
    bench = Bench("a", config=CONFIG)
    _, exchange = until_stream_ping(bench)

    assert (exchange.to, exchange.request) == (address_of("a"), StreamPing("a"))


def test_a_tcp_ack_prevents_suspicion() -> None:
    """It is not suspected. The answer is counted, and local health is unchanged."""
    bench = Bench("a", config=CONFIG)
    _, exchange = until_stream_ping(bench)
    effects = bench.step(ReplyReceived(exchange.ticket, StreamAck("a")))
    effects += bench.run(bench.now + 0.6)

    assert only(Suspected, effects) == []
    statistics = bench.swim.statistics()
    assert (statistics.probes_by_stream, statistics.probes_failed) == (1, 0)
    assert statistics.health_score == 0


@pytest.mark.parametrize("answer", [StreamAck("b"), Same(), None, "late"])
def test_an_invalid_or_late_tcp_ack_is_ignored(answer: StreamAck | Same | str) -> None:
    """This covers another name, another reply, no reply and a late reply."""
    bench = Bench("a", config=CONFIG)
    ping, exchange = until_stream_ping(bench)
    if isinstance(answer, StreamAck | Same):
        effects = bench.step(ReplyReceived(exchange.ticket, answer))
    else:
        effects = bench.step(RequestFailed(exchange.ticket)) if answer is None else []
    effects += bench.run(bench.now + 0.6)
    if answer == "late":
        bench.step(ReplyReceived(exchange.ticket, StreamAck(ping.target)))

    assert [e.member.name for e in only(Suspected, effects)] == ["a"]
    assert bench.swim.statistics().probes_by_stream == 0


def test_a_stream_ping_is_answered_with_the_name() -> None:
    """The caller checks whether it reached the intended member."""
    bench = Bench("a", config=CONFIG)

    assert only(SendReply, bench.step(RequestReceived(7, StreamPing("somebody")))) == [
        SendReply(7, StreamAck("me"))
    ]


def test_the_tcp_fallback_ping_can_be_disabled() -> None:
    """The probe then works as in the paper."""
    bench = Bench("a", config=evolve(CONFIG, tuning=evolve(CONFIG.tuning, stream_probe=False)))
    until_ping(bench)

    assert only(SendRequest, bench.run(bench.now + 0.5)) == []


def test_a_new_process_is_not_accused_for_a_ping_to_its_predecessor() -> None:
    """The member has restarted at the same address while the probe was under way."""
    bench = Bench("a", config=CONFIG)
    until_ping(bench)
    start = bench.now
    bench.receive_gossip(evolve(alive("a", 1), run_id=7))

    assert [] == only(Suspected, bench.run(start + 1.1))
