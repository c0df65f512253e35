"""Leaving."""

from __future__ import annotations

from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.coordinates import ORIGIN
from rumor._core.effects import Completed, Effect, Joined, Left, Send, SendRequest
from rumor._core.events import ForceLeaveRequested, LeaveRequested, MetaChanged
from rumor._core.members import update_of
from rumor._core.messages import Ack, Dead, Gossip, Health, Leave, Ping, Suspect
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, notifications, only

CONFIG = Config(reconnect_interval=5.0, tuning=Tuning(exchange_interval=5.0))


def leave_pings(effects: list[Effect]) -> list[Send]:
    """Keep the pings that carry our leave message."""
    return [s for s in only(Send, effects) if isinstance(s.message, Ping)]


def test_a_single_member_leaves_at_once() -> None:
    """There is no other member to notify."""
    bench = Bench(config=CONFIG)

    assert only(Completed, bench.step(LeaveRequested(1))) == [Completed(1, 0)]
    assert bench.peer("me").health is Health.LEFT


def test_a_leave_completes_after_enough_acks() -> None:
    """Three pings carry the leave message, and three acks complete it."""
    bench = Bench(*"abcdef", config=CONFIG)
    effects = bench.step(LeaveRequested(1))
    sends = leave_pings(effects)
    settled: list[Completed] = []
    for send in sends:
        assert (send.to, Leave("me", 0, address_of("me"))) in gossip_in(effects)
        assert settled == []
        assert isinstance(send.message, Ping)
        settled = only(
            Completed, bench.receive_gossip(message=Ack(send.message.sequence, send.message.target))
        )

    assert len(sends) == 3
    assert settled == [Completed(1, 3)]
    assert [type(n) for n in notifications(effects)] == [Left]


def test_a_leave_is_always_passed_on_to_the_successor() -> None:
    """Random receivers alone leave out a member now and then, which learns of it seconds later."""
    for seed in range(1, 21):
        bench = Bench(*"abcdefghijklnopqrstuvwxyz", config=CONFIG, seed=seed)
        leave = Leave("n", 0, address_of("n"))

        assert (address_of("o"), leave) in gossip_in(bench.receive_gossip(leave))


def test_lost_leave_messages_are_repeated_until_the_timeout() -> None:
    """They go to unconfirmed members every half second, for five seconds at most."""
    bench = Bench(*"abcdef", config=CONFIG)
    sends = leave_pings([*bench.step(LeaveRequested(1)), *bench.run(4.99)])
    settled = only(Completed, bench.run(5.01))

    assert len(sends) == 30
    assert settled == [Completed(1, 0)]


def test_two_members_need_one_confirmation() -> None:
    """A leave needs no more acks than there are other members."""
    bench = Bench("a", config=CONFIG)
    (send,) = leave_pings(bench.step(LeaveRequested(1)))
    assert isinstance(send.message, Ping)

    assert only(Completed, bench.receive_gossip(message=Ack(send.message.sequence, "b"))) == []
    assert only(Completed, bench.receive_gossip(message=Ack(send.message.sequence, "a"))) == [
        Completed(1, 1)
    ]


def test_every_call_to_leave_completes() -> None:
    """A second call comes while the first waits, and a third one afterwards."""
    bench = Bench("a", config=CONFIG)
    (send,) = leave_pings(bench.step(LeaveRequested(1)))
    assert isinstance(send.message, Ping)
    bench.step(LeaveRequested(2))
    both = only(Completed, bench.receive_gossip(message=Ack(send.message.sequence, "a")))

    assert both == [Completed(1, 1), Completed(2, 1)]
    assert only(Completed, bench.step(LeaveRequested(3))) == [Completed(3, 1)]


def test_a_member_that_has_left_stays_left() -> None:
    """No old Alive, accusation or command undoes the leave."""
    bench = Bench("a", config=CONFIG)
    bench.receive_gossip(Suspect("me", 0, "a"))
    bench.step(LeaveRequested(1))
    bench.receive_gossip(alive("me", 0), alive("me", 1), Suspect("me", 1, "a"), Dead("me", 1, "a"))
    bench.step(MetaChanged(b"new"))
    settled = only(Completed, bench.join(address_of("b"), tag=2))

    me = bench.peer("me")
    assert (me.health, me.incarnation, me.meta) == (Health.LEFT, 1, b"")
    assert settled == [Completed(2, 0)]


def test_a_newer_accusation_is_answered_with_a_newer_leave() -> None:
    """The member stays left, with a larger incarnation."""
    bench = Bench("a", config=CONFIG)
    bench.step(LeaveRequested(1))
    effects = bench.receive_gossip(Dead("me", 7, "a"))

    assert Leave("me", 8, address_of("me")) in [update for _, update in gossip_in(effects)]
    assert bench.swim.statistics().refutations == 0


def test_a_member_that_has_left_sends_no_probes_or_requests() -> None:
    """It only answers pings, with its leave message."""
    bench = Bench(*"abc", config=evolve(CONFIG, tuning=evolve(CONFIG.tuning, leave_timeout=1.0)))
    bench.step(LeaveRequested(1))
    bench.run(60)
    effects = bench.run(120)
    answer = bench.receive_gossip(message=Ping(8, "a", "me"), source="a")

    assert effects == []
    assert only(SendRequest, effects) == []
    assert [s.message for s in only(Send, answer) if s.message != Gossip()] == [
        Ack(8, "me", ORIGIN)
    ]
    assert (address_of("a"), Leave("me", 0, address_of("me"))) in gossip_in(answer)


def test_a_member_that_left_is_never_reported_as_failed() -> None:
    """No later update with its incarnation changes that."""
    bench = Bench("a", "x", config=CONFIG)
    effects = bench.receive_gossip(Leave("x", 0), Suspect("x", 0, "a"), Dead("x", 0, "a"))
    effects += bench.run(60, dead=("x",))

    assert [type(n) for n in notifications(effects)] == [Left]


def test_force_leave_of_a_dead_member_spreads_to_all() -> None:
    """The leave spreads as if the member had sent it; repeating it changes nothing."""
    bench = Bench("a", "x", config=CONFIG)
    bench.fail("x")
    effects = bench.step(ForceLeaveRequested(1, "x"))
    sent = bench.run(bench.now + 2, dead=("x",))

    assert (only(Completed, effects), bench.peer("x").health) == ([Completed(1, 1)], Health.LEFT)
    assert [type(n) for n in notifications(effects)] == [Left]
    assert (address_of("a"), Leave("x", 0, address_of("x"))) in gossip_in([*effects, *sent])
    assert bench.step(ForceLeaveRequested(2, "x")) == [Completed(2, 1)]


def test_force_leave_accepts_only_dead_members() -> None:
    """Alive, suspected and unknown members and oneself are refused, as is a left caller."""
    bench = Bench("a", "s", "x", config=CONFIG)
    bench.fail("x")
    bench.receive_gossip(Suspect("s", 0, "a"))

    for name in ("a", "s", "me", "nobody"):
        assert bench.step(ForceLeaveRequested(1, name)) == [Completed(1, 0)]
    bench.step(LeaveRequested(2))
    assert only(Completed, bench.step(ForceLeaveRequested(3, "x"))) == [Completed(3, 0)]
    assert bench.peer("x").health is Health.DEAD


def test_a_live_member_refutes_a_force_leave() -> None:
    """It refutes the leave with a larger incarnation."""
    bench = Bench("a", "x", config=CONFIG)
    bench.fail("x")
    bench.step(ForceLeaveRequested(1, "x"))
    bench.receive_gossip(alive("x", 1))

    assert bench.peer("x").health is Health.ALIVE


def test_a_restarted_member_refutes_the_leave_of_its_previous_process() -> None:
    """Its seed has restarted too, so nobody has told it to raise its incarnation."""
    member, seed = Bench("seed", seed=2), Bench(name="seed")
    seed.receive_gossip(update_of(member.peer("me")))
    for bench in (seed, member):
        bench.receive_gossip(Leave("me", 0, address_of("me")))
    assert seed.peer("me").health is Health.LEFT

    effects = seed.receive_gossip(update_of(member.peer("me")))
    assert [type(event) for event in notifications(effects)] == [Joined]
