"""Network coordinates: Serf's simulated nets, whose round trips are known, with Serf's bounds."""

from __future__ import annotations

from math import isfinite
from random import Random

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from rumor._config import Config, Tuning
from rumor._core.coordinates import (
    ERROR_MAX,
    ORIGIN,
    ROUND_TRIP_MAX,
    Vivaldi,
    distance,
    is_valid_coordinate,
    raw_distance,
)
from rumor._core.effects import Send
from rumor._core.messages import COORDINATE_DIMENSIONS, Ack, Coordinate, Ping, PingRequest
from tests.rumor.core.bench import Bench, address_of, only
from tests.simulation.gossip.scenarios.coordinates import DRIFT_MAX, NETS, drift, settle


@pytest.mark.long
@pytest.mark.parametrize("net", NETS)
def test_coordinates_converge_on_known_topologies(net: str) -> None:
    """After 1,000 measurements of each member, distances are near the truth.

    Serf's bounds, which the scenario asks of a median over many seeds, are allowed twice here.
    """
    count, truth, mean_max, worst_max = NETS[net]
    mean, worst = settle(count, truth, seed=0)

    assert mean <= 2 * mean_max
    assert worst <= 2 * worst_max


@pytest.mark.long
def test_gravity_keeps_coordinates_from_drifting() -> None:
    """Four members far off the origin are pulled back towards it as a whole, as Serf demands."""
    assert 0.7 < drift(seed=0) <= DRIFT_MAX


def test_distances_are_symmetric_and_add_both_heights() -> None:
    """A negative sum with the adjustments does not count."""
    first = evolve(ORIGIN, vector=(3.0, *[0.0] * 7), height=0.1)
    second = evolve(ORIGIN, vector=(0.0, 4.0, *[0.0] * 6), height=0.2, adjustment=0.5)

    assert raw_distance(first, second) == pytest.approx(5.3)
    assert distance(first, second) == distance(second, first) == pytest.approx(5.8)
    assert distance(first, evolve(second, adjustment=-9.0)) == pytest.approx(5.3)


def test_the_latency_filter_ignores_one_outlier() -> None:
    """The median of three measurements counts instead."""
    steady, shaken = Vivaldi(Random(1)), Vivaldi(Random(1))
    other = evolve(ORIGIN, vector=(0.05, *[0.0] * 7))
    for round_trip in (0.05, 0.05, 0.05):
        steady.observe("a", other, round_trip)
    for round_trip in (0.05, 0.05, 5.0):
        shaken.observe("a", other, round_trip)

    assert steady.point == shaken.point


numbers = st.floats(allow_nan=True, allow_infinity=True)
anything = st.builds(
    Coordinate,
    st.one_of(
        st.tuples(*[numbers] * COORDINATE_DIMENSIONS), st.lists(numbers, max_size=9).map(tuple)
    ),
    numbers,
    numbers,
    numbers,
)
huge = st.builds(
    Coordinate,
    st.tuples(*[st.floats(-1.7e308, 1.7e308)] * COORDINATE_DIMENSIONS),
    st.floats(0, ERROR_MAX),
    st.floats(-1.7e308, 1.7e308),
    st.floats(0, 1.7e308),
)


@pytest.mark.long
@given(st.lists(st.tuples(st.one_of(anything, huge), numbers | st.floats(0, ROUND_TRIP_MAX))))
def test_the_coordinate_stays_finite_for_any_input(
    measured: list[tuple[Coordinate, float]],
) -> None:
    """NaN, infinity, wrong dimensions and huge values are rejected."""
    node = Vivaldi(Random(1))
    for other, round_trip in measured:
        node.observe("a", other, round_trip)

        assert is_valid_coordinate(node.point)
        assert all(map(isfinite, node.point.vector))


@pytest.mark.parametrize("round_trip", [-0.1, 10.1, float("nan"), float("inf")])
def test_an_invalid_round_trip_is_ignored(round_trip: float) -> None:
    """Negative values, more than ten seconds and NaN are ignored."""
    node = Vivaldi(Random(1))

    assert node.observe("a", ORIGIN, round_trip) is False
    assert node.point == ORIGIN


# --- in the core ------------------------------------------------------------------------------

CONFIG = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=1e6, stream_probe=False))


def until_ping(bench: Bench) -> Ping:
    """Let time pass until the next ping, and return it."""
    while True:
        for send in only(Send, bench.step(now=bench.swim.deadline)):
            if isinstance(send.message, Ping):
                return send.message


def test_an_ack_measures_the_round_trip_to_its_sender() -> None:
    """Only direct acks count, with or without a coordinate; reaping forgets them."""
    bench = Bench("a", config=evolve(CONFIG, tombstone_time=5.0))
    bench.receive_gossip(message=Ack(until_ping(bench).sequence, "a", relayed=True))
    before = bench.swim.distance("a")
    bench.receive_gossip(message=Ack(until_ping(bench).sequence, "a"), now=bench.now + 0.030)

    assert before is None
    assert bench.swim.distance("a") == pytest.approx(0.030)
    assert bench.swim.distance("me") == 0.0
    bench.fail("a")
    bench.run(bench.now + 6)
    assert bench.swim.distance("a") is None


def test_an_extreme_coordinate_is_ignored() -> None:
    """It would move our coordinate beyond what an ack can encode."""
    bench = Bench("a", config=CONFIG)
    for huge in (3e38, 1e7):
        ping = until_ping(bench)
        bench.receive_gossip(message=Ack(ping.sequence, "a", evolve(ORIGIN, vector=(huge,) * 8)))

    assert bench.swim.coordinate == ORIGIN


def test_only_direct_acks_carry_our_coordinate() -> None:
    """A relayed ack took a longer way than the one from us to its sender."""
    bench = Bench("a", config=CONFIG)
    (ack,) = [
        s.message
        for s in only(Send, bench.receive_gossip(message=Ping(4, "a", "me")))
        if isinstance(s.message, Ack)
    ]
    request = PingRequest(7, "b", "a", address_of("a"))
    sends = only(Send, bench.receive_gossip(message=request, source="b"))
    (ping,) = [s.message for s in sends if isinstance(s.message, Ping)]
    relayed = only(Send, bench.receive_gossip(message=Ack(ping.sequence, "a", ORIGIN)))

    assert ack.coordinate == ORIGIN
    assert Ack(7, "a", relayed=True) in [s.message for s in relayed]


def test_one_ack_in_four_carries_a_coordinate() -> None:
    """Coordinates change slowly, so not every ack needs one."""
    bench = Bench("a", config=CONFIG)
    pings = [bench.receive_gossip(message=Ping(number, "a", "me")) for number in range(1000, 1040)]
    acks = [send.message for effects in pings for send in only(Send, effects)]

    assert [ack.coordinate for ack in acks if isinstance(ack, Ack)] == [
        ORIGIN,
        None,
        None,
        None,
    ] * 10
