"""Measures how fast a user event spreads on a network that loses datagrams.

The reference is the model in Serf's documentation: an epidemic in rounds of 0.2 s with a fanout of
three. It ignores transmit limits and push-pull. We measure the seconds until 99.99 % of the members
have delivered the event.
"""

from __future__ import annotations

from itertools import product
from math import ceil, exp, log
from random import Random

from tests.simulation.gossip.report import quantile
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result, run_cells
from tests.simulation.gossip.world import World

SIZES = (100, 1_000, 10_000)
LOSSES = (0.0, 0.1, 0.5)
PART = 0.9999
EVENTS = 5
WITHIN = 60.0

FANOUT, ROUND = 3, 0.2
"""The LAN settings of Serf's model."""


def events(
    *, nodes: int | None = None, seeds: int = 2, first: int = 0, mapper: Mapper = map
) -> Result:
    """Let members send events, at three sizes or one; ten thousand members take some 6 GB."""
    result = Result(
        "events",
        f"{EVENTS} events a run, {seeds} seeds; in brackets Serf's model of itself",
    )
    cells = product(SIZES if nodes is None else (nodes,), LOSSES)
    for (size, loss), found in run_cells(measure, cells, range(first, first + seeds), mapper):
        notification = [event for run in found for event in run]
        halves, times = ([event[part] for event in notification] for part in (0, 1))
        bound = serf_model(size, loss, PART)
        result.rows.append(
            {
                "members": size,
                "loss": f"{loss:.0%}",
                "events": len(notification),
                "to 50 %, p50 s": quantile(halves, 0.5),
                "(Serf)": serf_model(size, loss, 0.5),
                "to 99.99 %, p50 s": quantile(times, 0.5),
                "(Serf) ": bound,
                "max s": max(times),
            }
        )
        name = f"99.99 % of {size} at {loss:.0%} loss, median s"
        result.gates.append(Gate(name, quantile(times, 0.5), 0.0, bound))
    return result


def measure(run: tuple[int, float, int]) -> list[tuple[float, float]]:
    """For each event, return the seconds until half and until nearly all members have it."""
    size, loss, seed = run
    random = Random(f"{seed} {size} {loss}")
    world = World(random)
    names = [f"m{number:05d}" for number in range(size)]
    world.start_settled(names)
    world.run(2)
    world.network.loss = loss
    for number in range(EVENTS):
        world.say(random.choice(names), "event", b"%d" % number)
        world.run(0.5)
    enough = ceil(PART * size)
    heard = world.deliveries.times
    world.run_until(
        lambda: all(len(heard_by) >= enough for heard_by in heard.values()), within=WITHIN
    )
    return [
        (
            times[ceil(size / 2) - 1] - times[0],
            times[enough - 1] - times[0] if len(times) >= enough else WITHIN,
        )
        for times in heard.values()
    ]


def serf_model(members: int, loss: float, part: float) -> float:
    """The seconds after which that part of the members is infected, in whole rounds."""
    rate = 0.5 * FANOUT * (1 - loss)
    rounds = log((members + 1) * part / (1 - part)) / rate
    assert 1 / (1 + (members + 1) * exp(-rate * ceil(rounds))) >= part
    return ROUND * ceil(rounds)
