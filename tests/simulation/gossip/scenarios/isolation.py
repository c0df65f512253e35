"""False failure reports after some members were isolated, or their machines suspended.

A member that receives nothing considers all others dead. When it returns, it must not persuade the
members that were connected all the time, and must not go on accusing. *False report*: a member
reports that another one has failed, although both have been connected for some time, or the
observer at least receives messages again.
"""

from __future__ import annotations

from itertools import product
from math import inf
from random import Random

from attrs import define, field, frozen

from rumor._core.effects import Failed, Joined, Notification, Recovered, Suspected
from rumor._core.messages import Name
from tests.simulation.gossip.host import Host, Mode
from tests.simulation.gossip.report import quantile
from tests.simulation.gossip.scenarios.partition import is_whole
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result, run_cells
from tests.simulation.gossip.world import World


@frozen
class Absence:
    """An isolation or suspension of some members."""

    members: int
    mode: Mode = Mode.RUNNING
    """The state of the absent processes. If they keep running, the network is cut."""
    apart: bool = False
    """True if they are also isolated from each other."""
    delay: float = 0.0
    """Seconds by which each one is absent later than the one before."""


KINDS = {
    "isolated": Absence(1),
    "isolated together": Absence(2),
    "isolated apart": Absence(2, apart=True, delay=7.0),
    "suspended": Absence(2, Mode.SUSPENDED, delay=7.0),
    "stopped": Absence(2, Mode.PAUSED, delay=7.0),
}

SECONDS = (5.0, 10.0, 15.0, 25.0, 30.0, 60.0, 120.0)
"""The possible durations of an absence; each seed draws one."""

META_BYTES = 150
"""Metadata of each member; a registry's agents have about as much."""

WITHIN = 120.0
"""Seconds after the last return in which all members must hold each other alive again."""

AFTER = 30.0
"""Seconds for which the members are watched after that."""

GRACE = 5.0
"""Seconds after its return in which a member may still be reported as failed: its suspicion may
have ended just before its refutation arrived."""


def isolation(
    *, nodes: int | None = None, seeds: int = 20, first: int = 0, mapper: Mapper = map
) -> Result:
    """Isolate or suspend members of small and large clusters, and let them return."""
    sizes = (5, 20) if nodes is None else (nodes,)
    result = Result("isolation", f"{seeds} seeds a cell, {SECONDS[0]:g} to {SECONDS[-1]:g} s long")
    total = 0
    cells = product(KINDS, sizes)
    for (kind, size), runs in run_cells(measure, cells, range(first, first + seeds), mapper):
        failed = [false for false, _, _ in runs]
        times = [seconds for _, _, seconds in runs]
        total += sum(failed)
        result.rows.append(
            {
                "absent": f"{KINDS[kind].members} {kind}",
                "of": size,
                "runs": len(runs),
                "with a false report": sum(map(bool, failed)),
                "false reports": sum(failed),
                "false suspicions/run": sum(suspected for _, suspected, _ in runs) / len(runs),
                "whole again after s, p50": quantile(times, 0.5),
                "max": max(times),
            }
        )
        if max(times) >= WITHIN:
            result.violations.append(f"{kind}, {size} members: not one cluster in time")
    result.gates = [Gate("false reports", float(total), 0.0, 0.0)]
    return result


def measure(run: tuple[str, int, int]) -> tuple[int, int, float]:
    """Count false reports and false suspicions; measure the seconds until the cluster is whole."""
    kind, size, seed = run
    absence, random = KINDS[kind], Random(f"{kind} {size} {seed}")
    names = [f"m{number}" for number in range(size)]
    absent = random.sample(names, absence.members)
    isolated = absent if absence.mode is Mode.RUNNING else []
    watch = Watch(dict.fromkeys(absent, inf), dict.fromkeys(isolated))
    world = World(random, listen=watch.listen)
    world.start_settled(names, meta=bytes(META_BYTES))
    for name in names:
        world.join(name, names[:2])
    world.run(10 + random.random())
    seconds = random.choice(SECONDS)
    for number, name in enumerate(absent):
        start = number * absence.delay
        world.after(start, _begin, world, name, absence, number)
        world.after(start + seconds, _end, world, name, watch)
    world.run(seconds + (absence.members - 1) * absence.delay + 0.001)
    took = world.run_until(lambda: is_whole(world), within=WITHIN)
    world.run(AFTER)
    return watch.false.count(Failed), watch.false.count(Suspected), min(took, WITHIN)


@define
class Watch:
    """Collects the false reports of one run."""

    returned: dict[Name, float]
    """When each absent member has returned."""
    deaf: dict[Name, None]
    """Members that were isolated and have not received a message since then."""
    false: list[type[Notification]] = field(factory=list)

    def listen(self, now: float, host: Host, notification: Notification) -> None:
        """Take a notification of one member."""
        has_returned = now >= self.returned.get(host.name, -inf)
        if has_returned and isinstance(notification, Joined | Recovered):
            self.deaf.pop(host.name, None)
        is_back = now >= self.returned.get(notification.member.name, -inf) + GRACE
        if is_back and host.name not in self.deaf:
            self.false.append(type(notification))


def _begin(world: World, name: Name, absence: Absence, number: int) -> None:
    if absence.mode is Mode.RUNNING:
        world.network.sides[name] = 1 + number * absence.apart
    else:
        world.hold(name, absence.mode)


def _end(world: World, name: Name, watch: Watch) -> None:
    watch.returned[name] = world.now
    world.network.sides.pop(name, None)
    world.release(name)
