"""Tests of one name at two addresses."""

from __future__ import annotations

from rumor._config import Config, Tuning
from rumor._core.effects import (
    Conflicted,
    Joined,
    Updated,
)
from rumor._core.events import AddressChanged
from rumor._core.members import update_of
from rumor._core.messages import (
    Alive,
    Health,
)
from tests.rumor.core.bench import Bench, address_of, gossip_in, notifications

A, S, D, L = Health.ALIVE, Health.SUSPECT, Health.DEAD, Health.LEFT

QUIET = Config(
    probe_interval=1e6,
    probe_timeout=1.0,
    reconnect_interval=1e6,
    tuning=Tuning(exchange_interval=1e6),
)
"""Settings without timers, so that a test sees only updates."""


def test_a_name_used_twice_is_reported_and_the_first_owner_stays() -> None:
    """There is one notification per period, whatever incarnation the rival claims."""
    bench = Bench("x", config=QUIET)
    rival = ("10.9.9.9", 1)
    effects = [
        effect
        for now in (0, 1, 29, 31)
        for effect in bench.receive_gossip(Alive("x", rival, 9, b""), now=now)
    ]

    assert notifications(effects) == [Conflicted(bench.peer("x"), rival)] * 2
    assert address_of("x") == bench.peer("x").address


def test_a_conflict_over_our_own_name_is_reported_but_not_refuted() -> None:
    """Neither our record nor our incarnation changes."""
    bench = Bench("a", config=QUIET)
    rival = ("10.9.9.9", 1)
    before = bench.peer("me")
    effects = bench.receive_gossip(Alive("me", rival, 9, b""))

    assert notifications(effects) == [Conflicted(before, rival)]
    assert bench.peer("me") == before


def test_an_address_change_is_not_a_name_conflict() -> None:
    """The others follow it at once, but not an older update, and not another process."""
    mover, bench = Bench("me", name="x", seed=8, config=QUIET), Bench(config=QUIET)
    before, new = update_of(mover.peer("x")), ("10.9.9.9", 1)
    bench.receive_gossip(before)
    assert notifications(mover.step(AddressChanged(new))) == [Updated(mover.peer("x"))]

    assert notifications(bench.receive_gossip(update_of(mover.peer("x")))) == [
        Updated(mover.peer("x"))
    ]
    bench.receive_gossip(before, Alive("x", ("10.8.8.8", 1), 9, b"", run_id=99))
    assert new == bench.peer("x").address


def test_a_name_may_move_once_its_owner_is_dead() -> None:
    """The new owner joins, and nothing more is said about the old address."""
    bench = Bench("x", "a", config=QUIET)
    moved = Alive("x", ("10.9.9.9", 1), 1, b"")
    bench.fail("x")
    effects = bench.receive_gossip(moved)

    assert [type(n) for n in notifications(effects)] == [Joined]
    assert [u for _, u in gossip_in(effects) if u.name == "x"] == [moved] * len(
        [u for _, u in gossip_in(effects) if u.name == "x"]
    )
    assert bench.peer("x").address == ("10.9.9.9", 1)
