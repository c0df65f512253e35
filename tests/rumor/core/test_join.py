"""Joining through seeds, and finding members again that were lost."""

from __future__ import annotations

import pytest
from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.effects import Completed, Effect, ResolveSeeds, Send, SendReply, SendRequest
from rumor._core.events import (
    JoinRequested,
    Received,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
)
from rumor._core.join import PARALLEL_DIALS
from rumor._core.messages import (
    Address,
    Compare,
    Join,
    Leave,
    Peer,
    Ping,
    Push,
    Refusal,
    Refused,
    Same,
)
from tests.rumor.core.bench import Bench, address_of, only

QUIET = Config(
    probe_interval=1e6,
    probe_timeout=1.0,
    reconnect_interval=1e6,
    tuning=Tuning(exchange_interval=1e6),
)
"""Timers of a join only."""

PODS: list[Address] = [(f"10.1.0.{number}", 7946) for number in range(1, 41)]


def record(name: str) -> Peer:
    """Return the record of a member."""
    return Peer(name, address_of(name))


def addresses(effects: list[Effect]) -> list[Address]:
    """Return the addresses to which requests are sent."""
    return [request.to for request in only(SendRequest, effects)]


def test_a_new_member_asks_all_seeds_for_the_whole_list() -> None:
    """Its own address is left out, and equal addresses are contacted once."""
    bench = Bench(config=QUIET)
    requests = only(SendRequest, bench.join(address_of("a"), [address_of("b"), address_of("me")]))

    assert [address_of("a"), address_of("b")] == [request.to for request in requests]
    for request in requests:
        assert None is request.recipient
        assert Join("me", 0, Push((record("me"),), None, counts=())) == request.request


def test_a_join_is_completed_when_all_seeds_have_answered_or_failed() -> None:
    """The result is the number of seeds that answered."""
    bench = Bench(config=QUIET)
    a, b, c = only(SendRequest, bench.join(*map(address_of, "abc"), tag=8))
    first = bench.step(ReplyReceived(a.ticket, Push((record("a"),))), RequestFailed(b.ticket))
    second = bench.step(ReplyReceived(c.ticket, Push((record("c"),))))

    assert [] == only(Completed, first)
    assert [Completed(8, 2)] == only(Completed, second)


def test_an_unresponsive_seed_delays_a_join_only_briefly() -> None:
    """One answer is enough; the silent one may still answer later."""
    bench = Bench(config=QUIET)
    a, b = only(SendRequest, bench.join(address_of("a"), address_of("silent"), tag=8))
    bench.step(ReplyReceived(a.ticket, Push((record("a"),))))
    completed = only(Completed, bench.run(QUIET.probe_timeout, dead=()))
    bench.step(ReplyReceived(b.ticket, Push((record("late"),))))

    assert [Completed(8, 1)] == completed
    assert "late" in bench.swim.members
    assert {} == bench.swim._state.pending_joins


def test_a_name_that_is_not_resolved_delays_no_other_seed() -> None:
    """The lookup of the second seed has not ended when the first one answers."""
    bench = Bench(config=QUIET)
    bench.step(JoinRequested(8, (0, 1)))
    (request,) = only(SendRequest, bench.resolve(address_of("a"), seed=0, tag=8))
    bench.step(ReplyReceived(request.ticket, Push((record("a"),))))

    assert [Completed(8, 1)] == only(Completed, bench.run(QUIET.probe_timeout, dead=()))
    assert [] == only(Completed, bench.resolve(seed=1, tag=8))


def test_the_next_address_of_a_seed_is_tried_when_one_fails() -> None:
    """Once an address answers, the remaining ones are not tried."""
    bench = Bench(config=QUIET)
    requests = only(SendRequest, bench.join(PODS, tag=8))
    tried = {request.to for request in requests}
    while len(tried) < 20:
        effects = bench.step(RequestFailed(requests.pop(0).ticket))
        requests += only(SendRequest, effects)
        tried.update(addresses(effects))
    effects = bench.step(ReplyReceived(requests.pop().ticket, Push((record("a"),))))

    assert [Completed(8, 1)] == only(Completed, effects)
    assert [] == addresses(bench.step(*(RequestFailed(request.ticket) for request in requests)))


def test_silent_addresses_of_a_seed_do_not_block_the_others() -> None:
    """Some are tried at once, and some more after each probe timeout."""
    bench = Bench(config=QUIET)
    counts = [len(addresses(bench.join(PODS)))]
    counts += [len(addresses(bench.run(float(second)))) for second in range(1, 6)]

    assert [PARALLEL_DIALS] * 5 + [0] == counts


def test_seeds_that_resolve_to_the_member_itself_do_not_count() -> None:
    """Neither its own address counts, nor another one at which it reaches itself."""
    bench = Bench(config=QUIET)
    other = ("192.0.2.1", 7946)
    (request,) = only(SendRequest, bench.join(address_of("me"), other, tag=8))
    (answer,) = only(SendReply, bench.step(RequestReceived(1, request.request)))
    effects = bench.step(ReplyReceived(request.ticket, answer.reply))

    assert Refused(Refusal.SELF) == answer.reply
    assert [Completed(8, 0)] == only(Completed, effects)
    assert [other] == [sent.to for sent in only(SendRequest, bench.resolve(other))], "a balancer"


def test_a_join_without_seeds_is_completed_at_once() -> None:
    """There is nothing to wait for."""
    assert [Completed(8, 0)] == Bench(config=QUIET).join(tag=8)


def test_a_new_member_compares_its_list_with_its_next_ping() -> None:
    """A member that joined at the same time may be missing in the seed's list."""
    bench = Bench(config=Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6)))
    (join,) = only(SendRequest, bench.join(address_of("a")))
    bench.step(ReplyReceived(join.ticket, Push((record("a"),))))
    sent = [send.message for send in only(Send, bench.run(10.0, dead=()))]
    pings = [message for message in sent if isinstance(message, Ping)]

    assert [True, False, False] == [ping.fingerprint is not None for ping in pings[:3]]


def test_a_member_that_is_alone_resolves_its_seeds_in_each_period() -> None:
    """It thus finds them when their names have new addresses."""
    bench = Bench(config=Config(reconnect_interval=10.0, tuning=Tuning(exchange_interval=1e6)))
    (first,) = only(SendRequest, bench.join(address_of("seed")))
    bench.step(RequestFailed(first.ticket))

    for number in range(1, 6):
        assert [ResolveSeeds()] == only(ResolveSeeds, bench.run(float(number)))
        (request,) = only(SendRequest, bench.resolve(PODS[number]))
        assert PODS[number] == request.to
        bench.step(RequestFailed(request.ticket))


def test_a_member_that_is_alone_tries_failed_members_and_seeds_in_parallel() -> None:
    """Thirty silent addresses do not keep it from the seed."""
    names = [f"n{number}" for number in range(30)]
    bench = Bench(*names, config=Config(tuning=Tuning(exchange_interval=1e6, stream_probe=False)))
    tried = addresses(bench.run(400.0))
    effects = bench.run(bench.now + 1.0)

    assert PARALLEL_DIALS == len(tried)
    assert [ResolveSeeds()] == only(ResolveSeeds, effects)
    assert [address_of("seed")] == addresses(bench.resolve(address_of("seed")))


def test_a_seed_is_dialed_in_parallel_with_a_failed_member_at_its_address() -> None:
    """Whoever has that address now may refuse calls for that member."""
    bench = Bench("x", config=Config(tuning=Tuning(exchange_interval=1e6, stream_probe=False)))
    assert [address_of("x")] == addresses(bench.run(400.0))

    (request,) = only(SendRequest, bench.resolve(address_of("x")))
    assert request.recipient is None
    assert [] == addresses(bench.resolve(address_of("x")))


def test_failed_members_are_tried_again_whatever_the_size_of_the_cluster() -> None:
    """About one member tries each of them in an interval."""
    config = Config(reconnect_interval=10.0, tuning=Tuning(exchange_interval=1e6))
    tries = {}
    for others in (1, 20):
        names = [f"n{number}" for number in range(others)]
        bench = Bench("x", *names, config=config)
        bench.fail("x")
        tries[others] = 0
        start = bench.now
        for second in range(10, 2010, 10):
            for request in only(SendRequest, bench.run(start + second, dead=("x",))):
                assert (address_of("x"), "x") == (request.to, request.recipient)
                tries[others] += 1
                bench.step(RequestFailed(request.ticket))

    assert 199 <= tries[1]
    assert 3 <= tries[20] <= 25


def test_living_and_departed_members_are_not_contacted() -> None:
    """They are not contacted through seeds either."""
    bench = Bench(
        "a", "b", config=Config(reconnect_interval=1.0, tuning=Tuning(exchange_interval=1e6))
    )
    bench.receive_gossip(Leave("b", 0))

    assert [] == addresses(bench.run(100.0, dead=()))
    assert [] == addresses(bench.resolve(address_of("a")))


def test_seeds_are_limited() -> None:
    """The oldest are dropped."""
    bench = Bench(config=evolve(QUIET, tuning=evolve(QUIET.tuning, seeds_max=2)))
    bench.step(JoinRequested(1, (7, 8, 9)))

    assert [8, 9] == list(bench.swim._state.seeds)
    assert 1 == bench.swim.statistics().refused


def member(name: str, *others: str, seeds: tuple[int, ...]) -> Bench:
    """Return a member of a cluster without a name, which knows the others and has these seeds."""
    bench = Bench(*others, config=QUIET, name=name, has_cluster_name=False)
    bench.step(JoinRequested(1, seeds))
    bench.resolve(*map(address_of, others))
    return bench


def contact(first: Bench, second: Bench) -> object:
    """Let a member contact the other one at a seed's address, by itself; return the reply."""
    (request,) = only(SendRequest, first.resolve(address_of("somewhere")))
    (answer,) = only(SendReply, second.step(RequestReceived(1, request.request)))
    return answer.reply


def test_clusters_without_a_name_do_not_merge_when_an_address_is_used_again() -> None:
    """The address of a seed belongs to a member of another application now."""
    shop, mail = member("shop-1", "shop-2", seeds=(1,)), member("mail-1", "mail-2", seeds=(2,))

    assert Refused(Refusal.OTHER_CLUSTER) == contact(shop, mail)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (member("x", "a", seeds=(1, 2)), member("y", "b", seeds=(2, 3))),
        (member("x", seeds=(1,)), member("y", "b", seeds=(2,))),
        (member("x", "a", seeds=(1,)), member("y", seeds=(2,))),
        (member("x", "a", seeds=(1,)), member("y", "x", seeds=(2,))),
    ],
    ids=["a seed in common", "new sender", "new receiver", "known sender"],
)
def test_clusters_without_a_name_merge_if_they_belong_together(first: Bench, second: Bench) -> None:
    """A partition heals, and members that start at the same time meet."""
    assert Refused(Refusal.OTHER_CLUSTER) != contact(first, second)


def test_a_user_may_merge_clusters_without_a_name() -> None:
    """The user knows that they belong together."""
    first, second = member("x", "a", seeds=(1,)), member("y", "b", seeds=(2,))
    (request,) = only(SendRequest, first.join(address_of("other"), tag=5))
    (answer,) = only(SendReply, second.step(RequestReceived(1, request.request)))

    assert isinstance(request.request, Join)
    assert isinstance(request.request.request, Compare)
    assert not isinstance(answer.reply, Refused | Same)


def test_a_seed_that_starts_late_is_joined_although_both_sides_have_members() -> None:
    """The user's request to join it has not been fulfilled yet."""
    early = Bench("a", config=QUIET, name="x", has_cluster_name=False)
    early.join([])

    assert Refused(Refusal.OTHER_CLUSTER) != contact(early, member("y", "b", seeds=()))


def test_an_unrelated_reply_does_not_affect_a_pending_join() -> None:
    """A ping with another fingerprint starts an exchange; its reply is no answer of a seed."""
    bench = Bench(config=QUIET)
    ping = Ping(0, "a", "me", b"ffffffffffffffff")
    (exchange,) = only(SendRequest, bench.step(Received(address_of("a"), ping, ())))
    bench.join(address_of("b"), tag=0)

    assert [] == only(Completed, bench.step(ReplyReceived(exchange.ticket, Same())))


@pytest.mark.parametrize("seeds", [["b"], ["b", "silent"]])
def test_the_tag_of_a_completed_join_can_be_used_again(seeds: list[str]) -> None:
    """The earlier join's request to a silent seed ends during the later join."""
    bench = Bench(config=QUIET)
    a, silent = only(SendRequest, bench.join(address_of("a"), address_of("silent"), tag=8))
    bench.step(ReplyReceived(a.ticket, Push((record("a"),))))
    assert [Completed(8, 1)] == only(Completed, bench.run(QUIET.probe_timeout, dead=()))
    *others, last = only(SendRequest, bench.join(*map(address_of, seeds), tag=8))
    failures = [RequestFailed(request.ticket) for request in (silent, *others)]

    assert [] == only(Completed, bench.step(*failures))
    assert [Completed(8, 1)] == only(Completed, bench.step(ReplyReceived(last.ticket, Push(()))))
