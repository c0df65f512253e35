"""Tests of the simulated WAN link: loss and latency."""

from __future__ import annotations

from random import Random

from catalog_agent.demo.relay import Link


def test_a_link_drops_the_configured_fraction_of_packets() -> None:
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
