"""Tests of the simulated WAN link: loss, latency and capacity."""

from __future__ import annotations

from math import inf
from random import Random

from catalog.interfaces.demo.link import Link, Transit


def test_a_link_loses_the_share_that_it_should() -> None:
    """A cut link loses all packets, and a perfect one none."""
    link = Link(loss=0.1, random=Random(7))

    assert 800 < sum(link.passes() for _ in range(1000)) < 980
    link.cut = True
    assert not any(link.passes() for _ in range(100))
    assert all(Link().passes() for _ in range(100))


def test_latency_is_the_delay_and_a_part_of_the_jitter() -> None:
    """The jitter is drawn for each packet."""
    link = Link(delay=0.04, jitter=0.01, random=Random(7))
    latencies = {link.latency() for _ in range(100)}

    assert len(latencies) == 100
    assert 0.04 <= min(latencies) < max(latencies) <= 0.05


def test_packets_are_ordered_by_arrival_time() -> None:
    """Packets with the same arrival time keep the order in which they were sent."""
    transit = Transit[str](room=10)
    for thing, arrival in (("late", 3.0), ("a", 1.0), ("b", 1.0), ("early", 0.5)):
        assert transit.put(thing, arrival=arrival)

    assert transit.deadline == 0.5
    assert transit.take(0.4) == []
    assert transit.take(1.0) == ["early", "a", "b"]
    assert transit.deadline == 3.0
    assert transit.take(9.0) == ["late"]
    assert transit.deadline == inf


def test_a_full_queue_drops_packets() -> None:
    """The queue is bounded, and says so."""
    transit = Transit[int](room=2)

    assert [True, True, False] == [transit.put(number, arrival=1.0) for number in range(3)]
    assert transit.take(1.0) == [0, 1]
    assert transit.put(3, arrival=2.0)
