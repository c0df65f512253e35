"""Three data centres, whose servers are one cluster with WAN settings, over links that are poor.

Each link between data centres takes 150 ms there and back, and loses one datagram in fifty. In
addition, one link may fail in one or both directions, while both ends still reach the third data
centre. No member may be reported as failed, because indirect probes still reach it.
"""

from __future__ import annotations

from random import Random

from rumor._config import Config
from rumor._core.effects import Failed, Notification, Suspected
from tests.simulation.gossip.host import Host
from tests.simulation.gossip.scenarios.result import Gate, Result
from tests.simulation.gossip.world import World

SITES = ("a", "b", "c")
LATENCY = 0.075
LOSS = 0.02
HOURS = 1.0
CUTS: dict[str, tuple[tuple[str, str], ...]] = {
    "slow": (),
    "one way, from a to b": (("a", "b"),),
    "none between a and b": (("a", "b"), ("b", "a")),
    "one way round": (("a", "b"), ("b", "c"), ("c", "a")),
}
"""Pairs of data centres (from, to) between which nothing passes."""


def wan(*, nodes: int = 9, seeds: int = 3, first: int = 0) -> Result:
    """Simulate some hours with each fault, and count the failure reports."""
    about = f"{nodes} servers in 3 data centres, {HOURS:g} h, {seeds} seeds, WAN settings"
    result = Result("wan", f"{about}, {2 * LATENCY:g} s and {LOSS:.0%} loss on all links")
    for fault, cuts in CUTS.items():
        runs = [measure(nodes, cuts, seed) for seed in range(first, first + seeds)]
        suspected, failed = (sum(counts) for counts in zip(*runs, strict=True))
        result.rows.append({"links": fault, "suspected": suspected, "called failed": failed})
        result.gates.append(Gate(f"{fault}: called failed", failed, 0, 0))
    return result


def measure(nodes: int, cuts: tuple[tuple[str, str], ...], seed: int) -> tuple[int, int]:
    """Count the suspicions and failures that any member reported."""
    told: list[Notification] = []

    def listen(_now: float, _host: Host, notification: Notification) -> None:
        told.append(notification)

    world = World(Random(seed), config=Config.wan(), listen=listen)
    names = [f"{SITES[number % len(SITES)]}{number}" for number in range(nodes)]
    world.start_settled(names)
    world.network.latency, world.network.loss = LATENCY, LOSS
    world.network.cuts = {(a, b) for a in names for b in names if (a[0], b[0]) in cuts}
    world.run(HOURS * 3600)
    counts = [sum(isinstance(event, kind) for event in told) for kind in (Suspected, Failed)]
    return counts[0], counts[1]
