"""False positives with slow members: Lifeguard's Interval experiment (arXiv 1707.00788, §V).

C of 128 members are blocked for D seconds, run for I seconds, and so on for two minutes, all in
step; :mod:`tests.simulation.gossip.scenarios.blocking` says what a block is. No member fails; so
each report of the failure of a member that was never blocked is a false positive (FP), wherever it
is raised; raised at a member that was never blocked itself it counts as FP- as well.

Five arms: SWIM, each of Lifeguard's three parts alone, and all together. They follow the rules of
the paper's agents where ours do more: updates wait for the next round of gossip, there are no TCP
probes, members carry as much metadata, and exchanges are as rare. Each draw of C, D and I is run in
every arm with the same blocked members, so that arms are compared on equal terms.

What we add to the papers (:mod:`rumor._core.isolation`) is switched off. One difference remains:
a punctual probe of a dead member does not worsen local health (:mod:`rumor._core.awareness`).

The paper runs the whole grid of C x D x I ten times, 4,320 runs of each arm. Here a seed is a
balanced part of the grid, 18 cells by a fixed pattern (:func:`cells`): each C twice, with a short
and a long D; each D three times; each I twice or three times. So no cell is chosen by its outcome,
every seed estimates the same ratios, and 24 seeds are the whole grid.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from random import Random
from typing import Any

from attrs import astuple, evolve, frozen

from rumor._config import Config, Tuning
from rumor._core.effects import Failed, Notification
from rumor._core.messages import Name
from tests.simulation.gossip.host import Host
from tests.simulation.gossip.scenarios.blocking import Blocked
from tests.simulation.gossip.scenarios.papers import rules_of_the_papers
from tests.simulation.gossip.scenarios.result import Gate, Mapper, Result
from tests.simulation.gossip.world import World

LIFEGUARD = Config(
    suspicion_multiplier=5.0,
    reconnect_interval=30.0,
    tuning=Tuning(
        exchange_interval=30.0,
        suspicion_max_multiplier=6.0,
        suspicion_confirmations=3,
        stream_probe=False,
        gossip_at_once=False,
    ),
)
SWIM = evolve(
    LIFEGUARD,
    tuning=evolve(LIFEGUARD.tuning, awareness_max=0, suspicion_confirmations=0, buddy=False),
)
ARMS = {
    "SWIM": SWIM,
    "LHA-Probe": evolve(
        SWIM, tuning=evolve(SWIM.tuning, awareness_max=LIFEGUARD.tuning.awareness_max)
    ),
    "LHA-Suspicion": evolve(
        SWIM,
        tuning=evolve(
            SWIM.tuning, suspicion_confirmations=LIFEGUARD.tuning.suspicion_confirmations
        ),
    ),
    "Buddy": evolve(SWIM, tuning=evolve(SWIM.tuning, buddy=True)),
    "Lifeguard": LIFEGUARD,
}
META = bytes(200)
"""Metadata of about the size that the paper's agents have: role, versions, IDs."""

PUBLISHED = {
    "SWIM": (100.0, 100.0, 100.0),
    "LHA-Probe": (67.72, 32.88, 90.03),
    "LHA-Suspicion": (3.00, 6.71, 106.52),
    "Buddy": (94.08, 44.57, 99.01),
    "Lifeguard": (1.53, 1.89, 97.97),
}
"""Table IV: FP, FP- and bytes, in percent of SWIM."""

GATES = {
    "LHA-Probe": (50.0, 85.0),
    "LHA-Suspicion": (0.0, 6.0),
    "Buddy": (85.0, 105.0),
    "Lifeguard": (0.0, 3.0),
}
"""Bounds of FP in percent of SWIM."""

BLOCKED = (1, 4, 8, 12, 16, 20, 24, 28, 32)
DURATIONS = (0.128, 0.512, 2.048, 8.192, 16.384, 32.768)
INTERVALS = (0.001, 0.004, 0.016, 0.064, 0.256, 1.024, 4.096, 16.384)
LENGTH = 120.0
SETTLE = 5.0


@frozen
class Run:
    """One cell of the grid, with the members that a seed chooses, in one arm."""

    arm: str
    blocked: int
    duration: float
    interval: float
    seed: int
    nodes: int = 128


@frozen
class Tally:
    """Counts of one run, or of several."""

    fp: int = 0
    fp_healthy: int = 0
    bytes: int = 0
    datagrams: int = 0

    def __add__(self, other: Tally) -> Tally:
        """Count both."""
        return Tally(*map(sum, zip(astuple(self), astuple(other), strict=True)))


def cells(seed: int) -> list[tuple[int, float, float]]:
    """The part of the grid that a seed takes: C, D and I of 18 cells."""
    return [
        (blocked, duration, INTERVALS[(row + 4 * (column // 3) + seed) % len(INTERVALS)])
        for row, blocked in enumerate(BLOCKED)
        for column, duration in enumerate(DURATIONS)
        if (row + column - seed) % 3 == 0
    ]


def lifeguard(*, nodes: int = 128, seeds: int = 3, first: int = 0, mapper: Mapper = map) -> Result:
    """Run a balanced part of the grid for each seed, in all arms: 90 runs."""
    runs = [
        Run(arm, *cell, seed, nodes)
        for seed in range(first, first + seeds)
        for cell in cells(seed)
        for arm in ARMS
    ]
    tallies = {run: Tally(*found) for run, found in zip(runs, mapper(measure, runs), strict=True)}
    result = Result(
        "lifeguard",
        f"{nodes} members, {len(runs)} runs of {LENGTH:g} s; "
        "in brackets Table IV of arXiv 1707.00788, in percent of SWIM",
    )
    arms = {arm: total(tallies, arm=arm) for arm in ARMS}
    seconds = nodes * LENGTH * len(runs) / len(ARMS)
    for arm in ARMS:
        row = _row(arm, arms[arm], arms["SWIM"], seconds)
        row |= {f"C={count}": total(tallies, arm=arm, blocked=count).fp for count in BLOCKED}
        row |= {f"D={d:g}": total(tallies, arm=arm, duration=d).fp for d in DURATIONS}
        for seed in range(first, first + seeds):
            mine, swim = (total(tallies, arm=variant, seed=seed).fp for variant in (arm, "SWIM"))
            row[f"FP %, seed {seed}"] = percent(mine, swim)
        result.rows.append(row)
    result.gates = _gates(arms)
    return result


def total(tallies: Mapping[Run, Tally], **wanted: object) -> Tally:
    """Add up the runs that have these properties."""
    chosen = (
        tally
        for run, tally in tallies.items()
        if all(getattr(run, name) == value for name, value in wanted.items())
    )
    return sum(chosen, Tally())


def measure(run: Run) -> tuple[int, int, int, int]:
    """Run one cell in one arm, for a :class:`Tally`; all arms have the same members blocked."""
    random = Random(f"{run.seed} {run.blocked} {run.duration} {run.interval}")
    names = [f"m{number:03d}" for number in range(run.nodes)]
    slow = dict.fromkeys(random.sample(names, run.blocked))
    accused: Counter[bool] = Counter()

    def listen(_now: float, host: Host, notification: Notification) -> None:
        if isinstance(notification, Failed) and notification.member.name not in slow:
            accused[host.name in slow] += 1

    world = World(random, config=ARMS[run.arm], listen=listen)
    with rules_of_the_papers(world):
        before = _block_repeatedly(world, names, slow, run)
    return (
        accused.total(),
        accused[False],
        sum(host.bytes for host in world.up()) - before[0],
        world.counts["datagrams"] - before[1],
    )


def _block_repeatedly(
    world: World, names: list[Name], slow: Iterable[Name], run: Run
) -> tuple[int, int]:
    """Do what the experiment does; return the bytes and datagrams that were sent before it."""
    world.start_settled(names, meta=META)
    world.run(SETTLE)
    before = sum(host.bytes for host in world.up()), world.counts["datagrams"]
    blocked = [Blocked(world, name) for name in slow]
    end = world.now + LENGTH
    while world.now < end:
        for member in blocked:
            member.block()
        world.run(run.duration)
        for member in blocked:
            member.unblock()
        world.run(run.interval)
    return before


def _row(arm: str, tally: Tally, swim: Tally, seconds: float) -> dict[str, Any]:
    fp, fp_healthy, sent = PUBLISHED[arm]
    return {
        "arm": arm,
        "FP": tally.fp,
        "FP %": percent(tally.fp, swim.fp),
        "(paper)": fp,
        "FP-": tally.fp_healthy,
        "FP- %": percent(tally.fp_healthy, swim.fp_healthy),
        "(paper) ": fp_healthy,
        "datagrams/member/s": tally.datagrams / seconds,
        "bytes/member/s": tally.bytes / seconds,
        "bytes %": percent(tally.bytes, swim.bytes),
        "(paper)  ": sent,
    }


def _gates(arms: dict[str, Tally]) -> list[Gate]:
    swim = arms["SWIM"]
    gates = [
        Gate(f"{arm}: FP in percent of SWIM", percent(arms[arm].fp, swim.fp), low, high)
        for arm, (low, high) in GATES.items()
    ]
    share = percent(arms["Lifeguard"].bytes, swim.bytes)
    return [*gates, Gate("Lifeguard: bytes in percent of SWIM", share, 0.0, 105.0)]


def percent(part: float, whole: float) -> float:
    """Return a percentage; 0 if the whole is 0."""
    return 100.0 * part / whole if whole else 0.0
