"""Tests of how updates change the member list."""

from __future__ import annotations

import pytest
from attrs import evolve

from rumor._config import Config, Tuning
from rumor._core.broadcasts import Priority
from rumor._core.effects import (
    Failed,
    Joined,
    Left,
    Reaped,
    Recovered,
    Send,
    SendReply,
    Suspected,
    Updated,
)
from rumor._core.events import MetaChanged, Received, RequestReceived
from rumor._core.messages import (
    Alive,
    Dead,
    Gossip,
    Health,
    Leave,
    Peer,
    Ping,
    Push,
    Suspect,
    Update,
    UserEvent,
)
from rumor.wire._fields import NATURAL_MAX
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, notifications, only

A, S, D, L = Health.ALIVE, Health.SUSPECT, Health.DEAD, Health.LEFT

QUIET = Config(
    probe_interval=1e6,
    probe_timeout=1.0,
    reconnect_interval=1e6,
    tuning=Tuning(exchange_interval=1e6),
)
"""Settings without timers, so that a test sees only updates."""

FAILS = None
"""In place of an update: `x` fails, and its time to refute passes."""


@pytest.mark.parametrize(
    ("first", "then", "health", "walk"),
    [
        ([], [alive("x")], A, [Joined]),
        ([alive("x")], [alive("x")], A, []),
        ([alive("x")], [alive("x", 1)], A, []),
        ([alive("x")], [alive("x", 1, b"m")], A, [Updated]),
        ([alive("x", 1)], [alive("x", 0, b"m")], A, []),
        ([alive("x")], [Suspect("x", 0, "y")], S, [Suspected]),
        ([alive("x"), Suspect("x", 0, "y")], [alive("x", 1)], A, [Recovered]),
        ([alive("x"), Suspect("x", 0, "y")], [alive("x", 1, b"m")], A, [Recovered, Updated]),
        ([alive("x"), Suspect("x", 0, "y")], [Suspect("x", 1, "y")], S, []),
        ([alive("x"), Suspect("x", 0, "y")], [Dead("x", 0, "y")], S, []),
        ([alive("x")], [Dead("x", 0, "y")], S, [Suspected]),
        ([alive("x")], [Leave("x", 0)], L, [Left]),
        ([alive("x"), FAILS], [Leave("x", 0)], L, [Left]),
        ([alive("x"), Leave("x", 0)], [Dead("x", 0, "y")], L, []),
        ([alive("x"), Leave("x", 0)], [alive("x", 0)], L, []),
        ([alive("x"), Leave("x", 0)], [alive("x", 1)], A, [Joined]),
        ([alive("x"), FAILS], [alive("x", 1)], A, [Joined]),
        ([alive("x"), FAILS], [Suspect("x", 1, "y")], S, [Joined, Suspected]),
        ([alive("x"), FAILS], [Dead("x", 1, "y")], D, []),
        ([alive("x"), Leave("x", 0)], [Dead("x", 1, "y")], S, [Joined, Suspected]),
        ([], [alive("x", 1), alive("x", 2, b"m")], A, [Joined, Updated]),
    ],
)
def test_each_state_change_causes_one_matching_notification(
    first: list[Update | None], then: list[Update], health: Health, walk: list[type]
) -> None:
    """The notifications form a valid sequence of transitions that ends in the current state."""
    bench = Bench(config=QUIET)
    for update in first:
        if update is FAILS:
            bench.fail("x")
        else:
            bench.receive_gossip(update)
    effects = bench.receive_gossip(*then)

    assert [type(n) for n in notifications(effects)] == walk
    assert bench.peer("x").health is health


@pytest.mark.parametrize("update", [Suspect("x", 3, "y"), Dead("x", 3, "y"), Leave("x", 3)])
def test_accusations_and_leaves_of_unknown_members_are_ignored(update: Update) -> None:
    """Without an address there is nothing to remember, and nothing to pass on."""
    bench = Bench("a", config=QUIET)
    bench.run(100)
    effects = bench.receive_gossip(update)

    assert effects == []
    assert "x" not in bench.swim.members


@pytest.mark.parametrize("accuser", ["x", "me"])
def test_a_self_accusation_is_ignored(accuser: str) -> None:
    """A suspicion that names its target as accuser changes nothing; one of ours counts."""
    bench = Bench("x", config=QUIET)
    bench.receive_gossip(Suspect("x", 0, accuser))

    assert bench.peer("x").health is (A if accuser == "x" else S)


def test_death_raises_the_incarnation_that_an_alive_must_beat() -> None:
    """After deaths at incarnations 1 and 5, an Alive at 2 is too old."""
    bench = Bench(config=QUIET)
    bench.receive_gossip(alive("x", 1))
    bench.fail("x")
    bench.receive_gossip(Dead("x", 5, "y"), alive("x", 2))

    assert (D, 5) == (bench.peer("x").health, bench.peer("x").incarnation)


def test_a_newer_suspicion_starts_afresh() -> None:
    """It has its own clock and confirmations, and an Alive of its number does not end it."""
    config = evolve(QUIET, probe_interval=1.0, probe_timeout=0.5)
    bench = Bench(*"abcdefgh", config=config)
    timeout_min = 4.0
    bench.receive_gossip(Suspect("x", 1, "a"))
    bench.receive_gossip(alive("x", 1), *(Suspect("x", 1, n) for n in "abcd"))
    effects = bench.receive_gossip(Suspect("x", 2, "a"), now=timeout_min - 0.1)
    effects += bench.receive_gossip(alive("x", 2), now=timeout_min + 0.1)

    assert notifications(effects) == []
    assert (S, 2) == (bench.peer("x").health, bench.peer("x").incarnation)


@pytest.mark.parametrize(("accusers", "dies"), [("a", 24.0), ("ab", 14.0), ("abcd", 4.0)])
def test_confirmations_shorten_the_suspicion_timeout(accusers: str, dies: float) -> None:
    """The timeout falls from six times the minimum to the minimum over three confirmations."""
    bench = Bench(*"abcdefgh", "x", config=evolve(QUIET, probe_interval=1.0, probe_timeout=0.5))
    effects = bench.receive_gossip(*(Suspect("x", 0, n) for n in accusers))
    before = [
        n for n in notifications(effects + bench.run(dies - 0.01, dead=())) if n.member.name == "x"
    ]
    after = [n for n in notifications(bench.run(dies + 0.01, dead=())) if n.member.name == "x"]

    assert [type(n) for n in before] == [Suspected]
    assert [type(n) for n in after] == [Failed]


def test_suspicion_times_count_live_members_only() -> None:
    """After nine hundred of a thousand died, a suspicion lasts as it does among a hundred."""
    names = [f"n{i:03}" for i in range(999)]
    bench = Bench(
        *names,
        config=evolve(
            QUIET,
            probe_interval=1.0,
            probe_timeout=0.5,
            tuning=evolve(QUIET.tuning, suspicion_confirmations=0),
        ),
    )
    bench.receive_gossip(*(Dead(name, 0, "y") for name in names[:900]))
    for second in range(1, 14):
        bench.run(second, dead=names[:900])
        bench.receive_gossip()  # this member is not isolated
    bench.receive_gossip(Suspect("n950", 0, "y"))

    assert bench.swim._state.suspicions["n950"].timeout_min == 8.0


def test_a_confirmation_is_passed_on_and_a_repetition_is_not() -> None:
    """Others can count the second accuser too; the same accuser again changes nothing."""
    bench = Bench(*"abcdefgh", "x", config=QUIET)
    bench.receive_gossip(Suspect("x", 0, "a"))
    second = gossip_in(bench.receive_gossip(Suspect("x", 0, "b")))
    bench.run(100)
    third = gossip_in(bench.receive_gossip(Suspect("x", 0, "b")))

    assert Suspect("x", 0, "b") in [update for _, update in second]
    assert third == []


def test_an_accusation_is_refuted_with_a_larger_incarnation() -> None:
    """It is passed on at once, and counts against our own health."""
    bench = Bench("a", "b", config=QUIET)
    effects = bench.receive_gossip(Suspect("me", 3, "a"))

    assert alive("me", 4) in [update for _, update in gossip_in(effects)]
    assert (1, 1) == (bench.swim.statistics().refutations, bench.swim.statistics().health_score)
    assert notifications(effects) == []


@pytest.mark.parametrize("accuser", ["", "me", "stranger"])
@pytest.mark.parametrize("kind", [Suspect, Dead])
def test_refutation_does_not_depend_on_the_accuser(
    kind: type[Suspect | Dead], accuser: str
) -> None:
    """An accusation is refuted whether its accuser is missing, unknown or ourselves."""
    bench = Bench("a", config=QUIET)
    bench.receive_gossip(kind("me", 0, accuser))

    assert (A, 1) == (bench.peer("me").health, bench.peer("me").incarnation)


@pytest.mark.parametrize("kind", [Suspect, Dead])
def test_an_accusation_at_the_maximum_incarnation_is_refused(kind: type[Suspect | Dead]) -> None:
    """No larger incarnation would be left for the refutation."""
    bench = Bench("a", "b", config=QUIET)
    effects = bench.receive_gossip(kind("me", NATURAL_MAX, "b"), kind("a", NATURAL_MAX, "b"))

    assert notifications(effects) == []
    assert (bench.peer("me").incarnation, bench.peer("a").incarnation) == (0, 0)
    assert bench.swim.statistics().refused == 2


def test_a_stale_accusation_is_answered_without_a_new_incarnation() -> None:
    """At incarnation 5, a suspicion at 3 is answered by announcing 5 again."""
    bench = Bench("a", "b", config=QUIET)
    bench.receive_gossip(Suspect("me", 4, "a"))
    bench.run(100)
    effects = bench.receive_gossip(Suspect("me", 3, "b"), message=Ping(9, "b", "me"), source="b")

    assert (address_of("b"), alive("me", 5)) in gossip_in(effects)
    assert bench.swim.statistics().refutations == 1


def test_refuting_thrice_leaves_one_update_queued() -> None:
    """The backlog keeps the newest, under our name."""
    bench = Bench("a", config=QUIET)
    bench.run(100)
    for incarnation in (0, 1, 2):
        bench.receive_gossip(Suspect("me", incarnation, "a"))

    assert bench.swim.statistics().backlog == 1


def test_a_restarted_member_learns_the_incarnation_to_beat() -> None:
    """A member that died at 100 restarts at 1, learns of its death, and returns with 101."""
    bench = Bench("a", config=QUIET)
    bench.receive_gossip(alive("x", 100))
    bench.fail("x")
    effects = bench.receive_gossip(alive("x", 1))
    again = bench.receive_gossip(alive("x", 1))

    assert (address_of("x"), Dead("x", 100, "me")) in gossip_in(effects)
    assert again == []
    restarted = Bench("a", config=QUIET)
    restarted.receive_gossip(Dead("me", 100, "y"))
    assert restarted.peer("me").incarnation == 101


@pytest.mark.parametrize("newer", [alive("x", 1), Leave("x", 0, address_of("x"))])
def test_an_accuser_gets_the_update_that_it_missed(newer: Update) -> None:
    """An old accusation is answered with the refutation or leave, once in a period."""
    bench = Bench("y", config=QUIET)
    bench.receive_gossip(alive("x"), newer)
    bench.run(100)
    effects = bench.receive_gossip(Suspect("x", 0, "y"))
    again = bench.receive_gossip(Suspect("x", 0, "y"))

    assert [(address_of("y"), newer)] == gossip_in(effects)
    assert again == []


def test_an_earlier_process_at_our_address_is_overridden() -> None:
    """An Alive from before our restart has a larger incarnation, so we raise ours."""
    bench = Bench("a", config=QUIET, meta=b"new")
    bench.receive_gossip(alive("me", 7, b"old"))
    first = bench.peer("me")
    bench.receive_gossip(alive("me", 8, b"old"))

    assert (8, b"new") == (first.incarnation, first.meta)
    assert (9, b"new") == (bench.peer("me").incarnation, bench.peer("me").meta)


def test_new_metadata_is_a_new_incarnation() -> None:
    """It is reported here too, sent to others at once, and nothing happens if it is the same."""
    bench = Bench("a", config=QUIET)
    effects = bench.step(MetaChanged(b"new"))
    again = bench.step(MetaChanged(b"new"))

    assert alive("me", 1, b"new") in [update for _, update in gossip_in(effects)]
    assert [type(n) for n in notifications(effects)] == [Updated]
    assert again == []


def test_new_updates_are_sent_at_once() -> None:
    """A suspicion is sent to `gossip_nodes` members in the very step that learns of it."""
    bench = Bench(*"abcdefgh", config=QUIET)
    bench.run(100)
    effects = bench.receive_gossip(Suspect("h", 0, "a"))

    assert [update for _, update in gossip_in(effects)] == [Suspect("h", 0, "a")] * 3
    assert len({send.to for send in only(Send, effects)}) == 3


def test_a_new_member_is_always_sent_to_the_successor() -> None:
    """The other receivers are random, and the successor gets it only once."""
    bench = Bench(*"abcdopqr", config=QUIET)
    bench.run(100)
    for number in range(20):
        update = alive(f"x{number}")
        readers = [send.to for send in only(Send, bench.receive_gossip(update)) if send.gossip]

        assert bench.peer("o").address in readers
        assert len(set(readers)) == len(readers) in (3, 4)


def test_each_update_is_sent_as_often_as_the_limit_says() -> None:
    """With ten members it is sent 4 * 2 times, and then the gossip timer stops."""
    bench = Bench(*"abcdefghij", config=QUIET)
    bench.run(100)
    effects = [*bench.receive_gossip(alive("x")), *bench.run(200)]

    assert len(gossip_in(effects)) == 8
    assert bench.swim.statistics().backlog == 0


def test_tombstones_are_reaped_in_time() -> None:
    """The failed and the departed are forgotten after the tombstone time, with a notification."""
    bench = Bench("x", "y", config=evolve(QUIET, tombstone_time=50.0))
    bench.fail("x")
    bench.receive_gossip(Leave("y", 0))
    start = bench.now
    before = notifications(bench.run(start + 49.9))
    after = notifications(bench.run(start + 50.1))

    assert before == []
    assert [type(n) for n in after] == [Reaped, Reaped]
    assert list(bench.swim.members) == ["me"]


def test_a_member_that_returns_is_not_reaped() -> None:
    """The tombstone's timer ends with the death."""
    bench = Bench("x", config=evolve(QUIET, tombstone_time=50.0))
    bench.fail("x")
    bench.receive_gossip(alive("x", 1), now=bench.now + 49.0)
    bench.run(bench.now + 11)

    assert bench.peer("x").health is A


def test_a_reaped_member_is_not_brought_back_by_old_tombstones() -> None:
    """Another member's tombstone does not add the reaped member again."""
    bench = Bench("a", config=QUIET)
    dead = Peer("x", address_of("x"), 3, D, accuser="y")
    effects = bench.step(RequestReceived(1, Push((dead, evolve(dead, health=L, accuser=None)))))

    assert notifications(effects) == []
    assert "x" not in bench.swim.members


def test_suspect_alive_suspect_in_one_instant_leaves_one_timer() -> None:
    """The first suspicion's timer is inert: the second runs its full time from its own start."""
    bench = Bench(*"abcdefgh", "x", config=QUIET)
    bench.receive_gossip(Suspect("x", 0, "a"), alive("x", 1), Suspect("x", 1, "a"))
    first = bench.swim._state.suspicions["x"]

    assert (1, {"a": None}) == (first.incarnation, first.accusers)
    assert len([key for key in bench.swim._state.schedule._due if key[1] == "x"]) == 1


def test_an_accuser_in_exchanges_counts_once() -> None:
    """Ten exchanges that carry one member's suspicion are one accusation."""
    bench = Bench(*"abcdefgh", "x", config=QUIET)
    record = Peer("x", address_of("x"), 0, S, accuser="a")
    for call in range(10):
        bench.step(RequestReceived(call, Push((record,))))

    assert list(bench.swim._state.suspicions["x"].accusers) == ["a"]


def test_a_death_reported_in_an_exchange_leaves_time_to_refute() -> None:
    """A death from the other side of a healed partition only causes a suspicion."""
    bench = Bench(*"abcdefgh", "x", config=QUIET)
    record = Peer("x", address_of("x"), 0, D, accuser="a")
    effects = bench.step(RequestReceived(1, Push((record,))))

    assert [type(n) for n in notifications(effects)] == [Suspected]


def test_a_death_reported_in_an_exchange_confirms_a_death() -> None:
    """A member that we already list as dead stays dead, so it does not flap."""
    bench = Bench("a", "x", config=QUIET)
    bench.fail("x")
    effects = bench.step(RequestReceived(1, Push((Peer("x", address_of("x"), 4, D, accuser="a"),))))

    assert notifications(effects) == []
    assert (D, 4) == (bench.peer("x").health, bench.peer("x").incarnation)


def test_a_death_of_ours_reported_in_an_exchange_is_refuted_in_the_answer() -> None:
    """The member that lists us as dead gets our new incarnation on the same stream."""
    bench = Bench("a", config=QUIET)
    record = Peer("me", address_of("me"), 6, D, accuser="a")
    (answer,) = only(SendReply, bench.step(RequestReceived(1, Push((record,)))))

    assert answer == SendReply(1, Push((Peer("me", address_of("me"), 7),)))


def test_members_are_limited() -> None:
    """Newcomers beyond the limit are refused and counted."""
    bench = Bench(config=evolve(QUIET, tuning=evolve(QUIET.tuning, members_max=3)))
    bench.receive_gossip(*map(alive, "abcd"))

    assert (["me", "a", "b"], 2) == (
        list(bench.swim.members),
        bench.swim.statistics().refused,
    )


def test_a_new_member_replaces_a_tombstone() -> None:
    """Under any churn the list stays bounded, and still accepts new members."""
    bench = Bench(
        "a", config=evolve(QUIET, tombstone_time=2e6, tuning=evolve(QUIET.tuning, members_max=4))
    )
    for number in range(200):
        bench.receive_gossip(alive(f"x{number}"))
        bench.receive_gossip(Leave(f"x{number}", 0))

    assert list(bench.swim.members) == ["me", "a", "x198", "x199"]
    assert bench.swim.statistics().refused == 0
    bench.run(3e6, dead=())  # no tombstone falls due twice
    assert list(bench.swim.members) == ["me", "a"]


def test_new_updates_are_repeated_soon() -> None:
    """They are sent again after a quarter of the interval, and then at the usual pace."""
    config = Config(probe_interval=100.0, tuning=Tuning(exchange_interval=1000.0))
    bench = Bench(*[f"n{k}" for k in range(20)], config=config)
    bench.run(10.0)
    bench.receive_gossip(alive("new"), now=10.0)

    def tellings(until: float) -> int:
        return sum(
            isinstance(update, Alive) and update.name == "new"
            for _, update in gossip_in(bench.run(until))
        )

    first, then = tellings(10.0 + config.gossip_interval / 4), tellings(10.0 + 2)
    assert config.tuning.gossip_nodes == first
    assert then > 0


@pytest.mark.parametrize(
    ("word", "rank"),
    [
        (alive("a", 1), Priority.REFUTATION),  # of an accusation that we have not received
        (alive("suspect", 1), Priority.REFUTATION),
        (alive("dead", 1, b"back"), Priority.REFUTATION),
        (Leave("a", 0), Priority.REFUTATION),
        (Dead("dead", 1, "b"), Priority.DEATH),
        (alive("new"), Priority.JOIN),
        (alive("a", 1, b"new"), Priority.JOIN),
        (Suspect("a", 0, "b"), Priority.SUSPICION),
        (Suspect("suspect", 0, "a"), Priority.SUSPICION),
    ],
)
def test_the_priority_of_an_update_depends_on_its_effect(word: Update, rank: Priority) -> None:
    """The same update may be more urgent at one member than at another."""
    bench = Bench("a", "b", "c", "suspect", "dead", config=QUIET)
    bench.fail("dead")
    bench.receive_gossip(Suspect("suspect", 0, "b"))
    backlog = bench.swim._state.backlog
    for name in ("me", "a", "b", "c", "suspect", "dead"):
        backlog.remove(name)
    bench.receive_gossip(word)

    assert [priority for priority in Priority if backlog.count(priority)] == [rank]


def test_a_refutation_behind_thousands_of_events_counts_in_time() -> None:
    """All queued events are handled before the timers, so its position does not matter."""
    bench = Bench("a", "b", "c", "d", config=QUIET)
    bench.receive_gossip(Suspect("a", 0, "b"))
    noise = [UserEvent(i, "z", 0, i, "noise", b"x" * 512) for i in range(1, 3_000)]
    datagrams = [Received(address_of("z"), Gossip(), (event,)) for event in noise]
    refutation = Received(address_of("a"), Gossip(), (alive("a", 1),))
    effects = bench.step(*datagrams, refutation, now=1e9)

    assert only(Failed, effects) == []
    assert only(Recovered, effects) != []
    assert bench.swim.statistics().events_waiting <= QUIET.events_max
