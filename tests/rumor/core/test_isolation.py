"""A member that was isolated or suspended does not make others report false failures."""

from __future__ import annotations

import pytest

from rumor._config import Config, Tuning
from rumor._core.effects import Failed, Joined, Recovered, Send, SendReply, SendRequest, Suspected
from rumor._core.events import ReplyReceived, RequestReceived
from rumor._core.messages import Alive, Compare, Dead, Digest, Health, Push, Suspect
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, notifications, only

CONFIG = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6))
SHORTEST = 4.0
"""Seconds of the shortest suspicion among a few members."""


def isolated(*, seconds: float = 60.0) -> Bench:
    """Make a member that knew `a` and `b`, and has received nothing for this long."""
    bench = Bench("a", "b", config=CONFIG)
    bench.run(seconds)
    return bench


def test_a_death_that_others_report_is_a_suspicion_first() -> None:
    """The accused has the shortest suspicion time to refute."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    effects = bench.receive_gossip(Dead("x", 0, "a"))
    effects += bench.run(SHORTEST - 0.01, dead=())
    late = bench.run(SHORTEST + 0.01, dead=())

    assert [Suspected] == [type(n) for n in notifications(effects)]
    assert [Failed] == [type(n) for n in notifications(late)]


def test_a_death_that_others_report_ends_a_suspicion_that_has_lasted_long_enough() -> None:
    """All members thus learn of a crash as soon as one declares it."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    bench.receive_gossip(Suspect("x", 0, "a"))
    bench.run(SHORTEST + 1, dead=())

    assert [Failed] == [type(n) for n in notifications(bench.receive_gossip(Dead("x", 0, "a")))]


def test_an_isolated_member_still_reports_failures_to_its_own_user() -> None:
    """It cannot know whether the others have crashed or the network is cut."""
    bench = isolated()

    assert {Health.DEAD} == {bench.peer(name).health for name in "ab"}


def test_an_isolated_member_tells_its_accusations_to_the_accused_only() -> None:
    """No datagram accuses a member other than its reader."""
    bench = Bench("a", "b", config=CONFIG)
    accusations = [
        (to, update.name)
        for to, update in gossip_in(bench.run(60.0))
        if isinstance(update, Suspect | Dead)
    ]

    assert accusations
    assert all(to == address_of(name) for to, name in accusations)


def test_an_isolated_member_leaves_its_accusations_out_of_exchanges() -> None:
    """Its digest does not contain them, and a new member receives the accused as alive."""
    bench = isolated()
    (compared,) = only(SendReply, bench.step(RequestReceived(1, Compare(bytes(16)))))
    (given,) = only(SendReply, bench.step(RequestReceived(2, Push((), wanted=None))))
    assert isinstance(compared.reply, Digest)
    assert isinstance(given.reply, Push)

    assert ["me"] == [version.name for version in compared.reply.versions]
    assert dict.fromkeys(("me", "a", "b"), Health.ALIVE) == {
        peer.name: peer.health for peer in given.reply.peers
    }


def test_a_withheld_accusation_is_withdrawn_when_peers_report_alive() -> None:
    """All accused members are alive again at once, without refutations."""
    bench = isolated()
    (exchange,) = only(SendRequest, bench.join(address_of("b")))
    connected = Bench("a", "b", config=CONFIG, seed=2)
    others = tuple(peer for peer in connected.swim.members.values() if peer.name != "me")
    effects = bench.step(ReplyReceived(exchange.ticket, Push(others)))

    assert [Joined, Joined] == [type(n) for n in notifications(effects)]
    assert not [u for _, u in gossip_in(effects) if isinstance(u, Alive) and u.name != "me"]


def test_an_accusation_that_was_spread_is_not_withdrawn() -> None:
    """Only a larger incarnation refutes it (SWIM §4.2)."""
    bench = Bench("a", "b", config=CONFIG)
    bench.run(30.0, dead=("a",))
    bench.receive_gossip(alive("a", 0))

    assert Health.DEAD is bench.peer("a").health


def test_suspicion_timeouts_restart_after_an_isolation() -> None:
    """They could not refute while nothing arrived."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    bench.receive_gossip(*(Suspect("x", 0, name) for name in "abcd"))
    bench.run(SHORTEST - 0.1)
    effects = bench.receive_gossip(alive("new")) + bench.run(bench.now + SHORTEST - 0.1, dead=())

    assert not [n for n in only(Failed, effects) if n.member.name == "x"]
    assert [n for n in only(Failed, bench.run(bench.now + 0.2, dead=())) if n.member.name == "x"]


def test_a_suspended_machine_reports_no_failure_when_it_runs_again() -> None:
    """The time of a suspicion passed while the refutation could not be received."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    bench.receive_gossip(Suspect("x", 0, "a"))
    effects = bench.step(now=bench.now + 3600)

    assert [] == only(Failed, effects)
    assert [Recovered] == [type(n) for n in notifications(bench.receive_gossip(alive("x", 1)))]


def test_a_suspended_machine_does_not_accuse_the_target_of_its_last_probe() -> None:
    """The helpers' answers were lost with all that arrived meanwhile."""
    bench = Bench(*"abcdefgh", config=CONFIG)
    while not [s for s in only(Send, bench.step(now=bench.swim.deadline)) if s.gossip == ()]:
        pass
    bench.run(bench.now + 0.6)
    effects = bench.step(now=bench.now + 3600)

    assert [] == only(Suspected, effects)


def test_a_scaled_probe_interval_is_not_mistaken_for_isolation() -> None:
    """A member with poor local health hears less often, and still reports a failure in time."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    bench.receive_gossip(*(Suspect("me", incarnation, "a") for incarnation in range(3)))
    bench.receive_gossip(*(Suspect("x", 0, name) for name in "abcd"))
    bench.run(SHORTEST - 1)
    bench.receive_gossip()

    assert "x" in [n.member.name for n in only(Failed, bench.run(SHORTEST + 0.01))]


def test_a_member_that_pauses_again_and_again_still_reports_a_failure() -> None:
    """It never runs for a whole suspicion without a pause, so the times between them add up."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    effects = bench.receive_gossip(*(Suspect("x", 0, name) for name in "abcd"))
    for _ in range(6):
        effects += bench.run(bench.now + SHORTEST / 2, dead=("x",))
        effects += bench.step(now=bench.now + 3)

    assert ["x"] == [n.member.name for n in only(Failed, effects)]


@pytest.mark.parametrize("running", [0.1, 0.3, 0.7])
def test_a_member_that_pauses_during_each_probe_still_reports_a_failure(running: float) -> None:
    """It asks its helpers once more after a pause, and then suspects the target."""
    bench = Bench("x", config=CONFIG)
    effects = []
    for _ in range(100):
        effects += bench.run(bench.now + running) + bench.step(now=bench.now + 2.2)

    assert [Suspected, Failed] == [type(n) for n in notifications(effects)]


def test_a_second_suspension_does_not_count_against_the_suspect() -> None:
    """Only the time in which this member runs brings the timeout nearer."""
    bench = Bench(*"abcdefgh", "x", config=CONFIG)
    bench.receive_gossip(Suspect("x", 0, "a"))
    effects = bench.step(now=bench.now + 3600) + bench.step(now=bench.now + 3600)

    assert [] == only(Failed, effects)
