"""The time until all survivors know of a crash: of one member, and of nearly all at once.

Machines that vanish close no streams, so the survivors ask dead helpers and gossip with dead
members. In the worst case each one must probe all others itself, and no other member confirms its
suspicions.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from statistics import median

from rumor._config import Config
from rumor._core.effects import Failed, Notification
from rumor._core.messages import Name
from rumor._core.suspicion import suspicion_time
from tests.simulation.gossip.host import Host
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result, run_cells
from tests.simulation.gossip.world import World

CELLS = ((51, 50), (30, 3), (30, 1), (200, 20))
"""Members, and survivors."""

WITHIN = 2_000.0
BEHIND_MAX = 2.0
"""Seconds by which the last member may report a single crash later than half of them."""

THREE_OF_THIRTY = 66.0
"""Seconds that three survivors of 30 needed in a trial without Lifeguard's local health."""


def failures(
    *, nodes: int | None = None, seeds: int = 10, first: int = 0, mapper: Mapper = map
) -> Result:
    """Crash one member or most of them; `nodes` leaves out larger clusters."""
    result = Result("failures", f"{seeds} seeds a cell; LAN settings, no loss")
    cells = [cell for cell in CELLS if nodes is None or cell[0] <= nodes]
    crashes = dict(run_cells(measure_crash, cells, range(first, first + seeds), mapper))
    for (size, survivors), runs in run_cells(measure, cells, range(first, first + seeds), mapper):
        lasts = [last for _, last in runs]
        result.rows.append(
            {
                "members": size,
                "survivors": survivors,
                "half know all, p50 s": median(half for half, _ in runs),
                "all know all, p50 s": median(lasts),
                "max s": max(lasts),
                "if only processes die, p50 s": median(
                    last for _, last in crashes[size, survivors]
                ),
            }
        )
        name = f"{survivors} of {size}"
        result.gates.append(Gate(f"{name}: slowest run, s", max(lasts), 0.0, detection_max(size)))
        if (size, survivors) == (30, 3):
            result.gates.append(Gate(f"{name}: median, s", median(lasts), 0.0, THREE_OF_THIRTY))
        if survivors == size - 1:
            behind = max(last - half for half, last in runs)
            result.gates.append(Gate(f"{name}: last after half, s", behind, 0.0, BEHIND_MAX))
    return result


def detection_max(size: int) -> float:
    """Return the seconds of two rounds of probes and the longest suspicion (SWIM §4.3)."""
    config = Config.lan()
    shortest = suspicion_time(config.suspicion_multiplier, size, config.probe_interval)
    return 2 * size * config.probe_interval + shortest * config.tuning.suspicion_max_multiplier


def measure_crash(run: tuple[int, int, int]) -> tuple[float, float]:
    """Like `measure`, but only the processes die."""
    return measure(run, World.crash)


def measure(
    run: tuple[int, int, int], fail: Callable[[World, Name], None] = World.vanish
) -> tuple[float, float]:
    """Return the seconds until half of the survivors, and all, have reported every crash."""
    size, survivors, seed = run
    random = Random(f"{size} {survivors} {seed}")
    names = [f"m{number:03d}" for number in range(size)]
    crashed = random.sample(names, size - survivors)
    unknown = {name: set(crashed) for name in names if name not in crashed}
    finished: dict[Name, float] = {}

    def listen(now: float, host: Host, notification: Notification) -> None:
        if isinstance(notification, Failed):
            unknown[host.name].remove(notification.member.name)
            if not unknown[host.name]:
                finished[host.name] = now

    world = World(random, listen=listen)
    world.start_settled(names)
    world.run(5 + 10 * random.random())
    start = world.now
    for name in crashed:
        fail(world, name)
    world.run_until(lambda: len(finished) == survivors, within=WITHIN, look=1.0)
    times = sorted(finished.get(name, start + WITHIN) - start for name in unknown)
    return times[survivors // 2], times[-1]
