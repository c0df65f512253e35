"""Starved members and lossy links: false deaths, and how fast a true one is found.

The grid that kinship 0.4.0 publishes for itself: 120 s, one crash at 60 s; a starved member reads
each datagram 0.5 to 2.5 s late. Its figures are from 200 seeds a cell, with Lifeguard on.
"""

from __future__ import annotations

from itertools import product
from random import Random
from statistics import mean
from typing import TypeAlias

from rumor._core.effects import Failed, Notification, Suspected
from tests.simulation.gossip.host import Host
from tests.simulation.gossip.report import quantile
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result, run_cells
from tests.simulation.gossip.world import World

SIZES = (50, 200)
STARVED = (0, 1, 5, 20)
LOSSES = (0.0, 0.01, 0.05)
LATENESS = (0.5, 2.5)
CRASH, END = 60.0, 120.0

PUBLISHED: dict[tuple[int, int, float], tuple[float, float | None]] = {
    (50, 0, 0.0): (0.0, 8.4),
    (50, 1, 0.01): (0.01, 8.57),
    (50, 5, 0.05): (0.18, None),
    (200, 0, 0.0): (0.0, 10.9),
    (200, 20, 0.05): (0.02, 11.3),
}
"""kinship: false deaths in a run, and the median of detection in seconds, if it is published."""

Found: TypeAlias = tuple[int, int, list[float]]
"""The result of a run: running members that were reported as failed, false suspicions, and each
member's detection time for the crash in seconds."""


def grid(
    *, nodes: int | None = None, seeds: int = 20, first: int = 0, mapper: Mapper = map
) -> Result:
    """Run all cells, or those of one size."""
    sizes = SIZES if nodes is None else (nodes,)
    result = Result(
        "grid", f"{seeds} seeds a cell; in brackets what kinship 0.4.0 publishes for itself"
    )
    at_ease = 0
    cells = product(sizes, STARVED, LOSSES)
    for cell, found in run_cells(measure, cells, range(first, first + seeds), mapper):
        _add_row(result, cell, found)
        at_ease += 0 if cell[1] else sum(deaths for deaths, _, _ in found)
    result.gates.append(Gate("false deaths with nobody starved", float(at_ease), 0.0, 0.0))
    return result


def _add_row(result: Result, cell: tuple[int, int, float], found: list[Found]) -> None:
    """Add the results of a cell, with bounds if published figures exist."""
    size, starved, loss = cell
    detected = [seconds for _, _, times in found for seconds in times]
    deaths, p50 = mean(dead for dead, _, _ in found), quantile(detected, 0.5)
    bounds = PUBLISHED.get(cell, (None, None))
    result.rows.append(
        {
            "members": size,
            "starved": starved,
            "loss": f"{loss:.0%}",
            "false deaths/run": deaths,
            "(k.)": "" if bounds[0] is None else bounds[0],
            "runs with one": sum(dead > 0 for dead, _, _ in found),
            "suspicions/run": mean(suspected for _, suspected, _ in found),
            "detection p50 s": p50,
            "(k.) ": "" if bounds[1] is None else bounds[1],
            "p99 s": quantile(detected, 0.99),
        }
    )
    where = f"{size} members, {starved} starved, {loss:.0%} loss"
    names = "false deaths in a run", "detection, p50 s"
    for name, value, bound in zip(names, (deaths, p50), bounds, strict=True):
        if bound is not None:
            result.gates.append(Gate(f"{where}: {name}", value, 0.0, bound))


def measure(run: tuple[int, int, float, int]) -> Found:
    """Run one seed of a cell."""
    size, starved, loss, seed = run
    random = Random(f"{seed} {size} {starved} {loss}")
    names = [f"m{number:04d}" for number in range(size)]
    *slow, victim = random.sample(names, starved + 1)
    detected: list[float] = []
    dead: dict[str, None] = {}
    suspected: dict[tuple[str, int], None] = {}

    def listen(now: float, _host: Host, notification: Notification) -> None:
        name = notification.member.name
        if isinstance(notification, Suspected):
            if name != victim:
                suspected[name, notification.member.incarnation] = None
        elif isinstance(notification, Failed):
            if name == victim and not world.hosts[victim].up:
                detected.append(now - crashed)
            else:
                dead[name] = None

    world = World(random, listen=listen)
    world.start_settled(names)
    world.network.loss = loss
    for name in slow:
        world.hosts[name].lateness = LATENESS
    world.run(CRASH)
    crashed = world.now
    world.vanish(victim)
    world.run(END - CRASH)
    return len(dead), len(suspected), detected
