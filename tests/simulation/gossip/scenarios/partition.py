"""A cluster that was split in two for long becomes one again.

Longer than suspicion: each side has declared the other dead. Longer than the tombstone time: each
side has forgotten the other, and only the seeds are left to find it again.
"""

from __future__ import annotations

from itertools import product
from math import inf
from random import Random

from attrs import evolve

from rumor._config import Config
from rumor._core.messages import Health
from tests.simulation.gossip.report import quantile
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result, run_cells
from tests.simulation.gossip.world import World

SPLIT = 180.0
WITHIN = 120.0
TOMBSTONES = {"buried": 86_400.0, "forgotten": 60.0}


def partition(*, nodes: int = 50, seeds: int = 5, first: int = 0, mapper: Mapper = map) -> Result:
    """Split off two fifths of the members, wait, heal."""
    result = Result("partition", f"two sides for {SPLIT:g} s, {seeds} seeds, LAN settings, no loss")
    sizes = sorted({max(5, nodes // 4), nodes})
    costs: list[float] = []
    cells = product(TOMBSTONES, sizes)
    for (kind, size), runs in run_cells(measure, cells, range(first, first + seeds), mapper):
        times = [time for time, _ in runs]
        costs.append(max(cost for _, cost in runs))
        result.rows.append(
            {
                "the other side is": kind,
                "members": size,
                "healed after s, p50": quantile(times, 0.5),
                "max": max(times),
                "datagrams/member, beyond rest": costs[-1],
            }
        )
        if max(times) >= WITHIN:
            result.violations.append(f"{kind}, {size} members: not one cluster in time")
    slowest = max(float(row["max"]) for row in result.rows)
    result.gates = [
        Gate("seconds until one cluster", slowest, 0.0, 4 * Config.lan().reconnect_interval),
        Gate("datagrams for a heal, by each member and for each", max(costs) / max(sizes), 0.0, 10),
    ]
    return result


def measure(run: tuple[str, int, int]) -> tuple[float, float]:
    """The seconds from heal to one cluster, and the datagrams by each member that it took."""
    kind, size, seed = run
    world = World(Random(seed), config=evolve(Config.lan(), tombstone_time=TOMBSTONES[kind]))
    names = [f"m{number:04d}" for number in range(size)]
    world.start_settled(names)
    for name in names:
        world.join(name, names[:1] + names[-1:])
    world.run(5)
    world.network.sides = dict.fromkeys(names[: 2 * size // 5], 1)
    world.run(SPLIT)
    before = world.counts["datagrams"]
    world.network.heal()
    took = world.run_until(lambda: is_whole(world), within=WITHIN)
    took = WITHIN if took == inf else took
    world.run(20)  # let the remaining gossip finish
    rest = 2.0 * (took + 20)
    return took, (world.counts["datagrams"] - before) / size - rest


def is_whole(world: World) -> bool:
    """Return True if all running members list each other as alive."""
    up = world.up()
    for host in up:
        assert host.core is not None
        members = host.core.members
        for other in up:
            peer = members.get(other.name)
            if peer is None or peer.health is not Health.ALIVE:
                return False
    return True
