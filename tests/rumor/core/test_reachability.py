"""A member that is reachable only indirectly is reported once, instead of flapping."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from rumor._config import Config, Tuning
from rumor._core.effects import (
    Effect,
    Failed,
    Left,
    Notification,
    Reachable,
    Send,
    SendReply,
    SendRequest,
    Suspected,
    Unreachable,
)
from rumor._core.events import ReplyReceived, RequestReceived
from rumor._core.messages import (
    Ack,
    Alive,
    Leave,
    Ping,
    PingRequest,
    StreamAck,
    StreamPing,
)
from rumor._core.reachability import INDIRECT_MIN, RECENT_PROBES
from rumor._core.self_check import EVIDENCE_MIN
from rumor._core.state import Fault
from tests.rumor.core.bench import SOMEWHERE, Bench, address_of, notifications, only
from tests.simulation.gossip.host import Host
from tests.simulation.gossip.world import World

QUIET = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6))


def probe(bench: Bench, *, way: str) -> list[Effect]:
    """Run one protocol period in which the target answers by that way."""
    while True:
        orders = bench.step(now=max(bench.now, bench.swim.deadline))
        pings = [s.message for s in only(Send, orders) if isinstance(s.message, Ping)]
        if pings:
            break
    (ping,) = pings
    if way == "straight":
        return bench.receive_gossip(
            message=Ack(ping.sequence, ping.target, SOMEWHERE), source=ping.target
        )
    orders = bench.step(now=bench.now + bench.swim.statistics().health_score + 0.5)
    assert only(SendRequest, orders)
    if way == "relayed":
        assert [s for s in only(Send, orders) if isinstance(s.message, PingRequest)]
        return bench.receive_gossip(message=Ack(ping.sequence, ping.target, relayed=True))
    (exchange,) = only(SendRequest, orders)
    assert exchange.request == StreamPing(ping.target)
    return bench.step(ReplyReceived(exchange.ticket, StreamAck(ping.target)))


def two() -> Bench:
    """One member to probe, and a suspected one that cannot serve as a helper."""
    bench = Bench("a", "b", config=QUIET)
    bench.receive_gossip(Leave("b", 0))
    return bench


def three() -> Bench:
    """Two others."""
    return Bench("a", "b", config=QUIET)


def test_a_member_that_acks_only_over_tcp_is_reported_unreachable_once() -> None:
    """It is reported at the third probe in a row, and its recovery is reported once too."""
    bench = two()
    reported = [notifications(probe(bench, way="stream")) for _ in range(EVIDENCE_MIN + 3)]
    peer = bench.peer("a")
    me = bench.peer("me")  # it has no other member to tell whose datagrams are blocked

    assert {number: report for number, report in enumerate(reported, 1) if report} == {
        INDIRECT_MIN: [Unreachable(peer)],
        EVIDENCE_MIN: [Unreachable(me, Fault.DATAGRAMS.value)],
    }
    assert bench.swim.statistics().unreachable == 2
    assert notifications(probe(bench, way="straight")) == [Reachable(me), Reachable(peer)]
    assert notifications(probe(bench, way="straight")) == []
    assert bench.swim.statistics().unreachable == 0


def test_a_member_that_acks_only_indirectly_is_reported_unreachable() -> None:
    """Each of two members is reachable only through the other."""
    bench = three()
    reported = [
        n for _ in range(2 * INDIRECT_MIN) for n in notifications(probe(bench, way="relayed"))
    ]

    assert {type(n) for n in reported} == {Unreachable}
    assert {n.member.name for n in reported} == {"a", "b"}


def test_a_direct_ack_resets_the_indirect_ack_count() -> None:
    """A few lost datagrams do not mean that the link is cut."""
    bench = two()
    for way in ("stream", "stream", "straight") * 5:
        assert notifications(probe(bench, way=way)) == []


@pytest.mark.parametrize("end", [Failed, Left])
def test_a_member_that_is_dead_or_gone_is_not_unreachable_any_more(end: type[Notification]) -> None:
    """The count restarts when the member returns."""
    bench = two()
    for _ in range(INDIRECT_MIN):
        probe(bench, way="stream")
    bench.receive_gossip(message=Ack(0, "b"))  # datagrams of other members arrive
    effects = bench.fail("a") if end is Failed else bench.receive_gossip(Leave("a", 0))
    assert end in [type(n) for n in notifications(effects)]
    assert bench.swim.statistics().unreachable == 0
    bench.receive_gossip(Alive("a", address_of("a"), 1, b""))
    assert notifications(probe(bench, way="straight")) == []


def test_an_answer_of_another_member_is_ignored() -> None:
    """Acks for no probe of ours, and pings of others, do not count."""
    bench = two()
    for _ in range(2 * INDIRECT_MIN):
        bench.receive_gossip(message=Ack(999, "a"))
        bench.step(RequestReceived(1, StreamPing("me")))
    assert bench.swim.statistics().unreachable == 0
    assert only(SendReply, bench.step(RequestReceived(2, StreamPing("me"))))


@pytest.mark.long
def test_a_quarter_of_an_hour_without_one_link_is_reported_once_by_each_end() -> None:
    """A and C reach only B. No member flaps, and then the link heals."""
    reported: Counter[tuple[str, type[Notification], str]] = Counter()

    def listen(_now: float, host: Host, notification: Notification) -> None:
        reported[host.name, type(notification), notification.member.name] += 1

    world = World(Random(1), listen=listen)
    names = [f"m{i}" for i in range(5)]
    world.start_settled(names)
    world.run(30)
    reported.clear()
    world.network.cuts |= {("m0", "m2"), ("m2", "m0")}
    world.run(900)

    assert reported == {("m0", Unreachable, "m2"): 1, ("m2", Unreachable, "m0"): 1}
    world.network.heal()
    world.run(60)
    assert reported["m0", Reachable, "m2"] == reported["m2", Reachable, "m0"] == 1
    assert not any(kind in (Suspected, Failed) for _, kind, _ in reported)


def test_lost_probes_are_counted_until_they_are_old() -> None:
    """This holds even where direct answers come in between."""
    bench = two()
    for way in ("stream", "straight", "stream"):
        probe(bench, way=way)
    assert bench.swim.lost_probes() == {"a": (2, 3)}

    for _ in range(RECENT_PROBES):
        probe(bench, way="straight")
    assert bench.swim.lost_probes() == {}
