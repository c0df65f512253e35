"""One run: a first start, two steps and perhaps a restored copy, each followed by the checks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

import trio

import quorum
from tests.simulation.api.checks import require
from tests.simulation.api.run import Report, play
from tests.simulation.platform.application import make_release
from tests.simulation.platform.copies import COPIES
from tests.simulation.platform.deployment import Deployment, Platform
from tests.simulation.platform.network import Network
from tests.simulation.platform.steps import STARTS, STEPS, Step
from tests.simulation.settings import draw_autopilot


def run(seed: int, *steps: Step) -> Report:
    """Play these steps, or those that the seed draws. Any exception counts as a violation."""
    random, report = Random(seed), Report(seed, "")
    with TemporaryDirectory() as directory, _reproducible(Random(seed)):
        return play(partial(_play, Path(directory), random, report, steps), report, random)


@contextmanager
def _reproducible(source: Random) -> Iterator[None]:
    """Draw the system's random numbers from a seed, and write files at once and without a sync."""
    seed = Random.seed
    journal = partial(quorum.lowlevel.JournalStorage, in_thread=False, fill_bytes=4096)
    stand_ins = {
        "random.Random.seed": lambda self, a=None: seed(self, source.random() if a is None else a),
        "random._urandom": source.randbytes,
        "os.urandom": source.randbytes,
        "os.fsync": lambda _descriptor: None,
        "quorum.lowlevel.JournalStorage": partial(journal, sync=False),
    }
    with ExitStack() as stack:
        for name, stand_in in stand_ins.items():
            stack.enter_context(patch(name, stand_in))
        yield


def _draw_steps(seed: int, random: Random) -> Sequence[Step]:
    steps = [random.choice(STARTS), STEPS[seed % len(STEPS)], random.choice(STEPS)]
    if seed % 3 == 2:
        steps.append(COPIES[seed // 3 % len(COPIES)])
    return steps


async def _play(directory: Path, random: Random, report: Report, steps: Sequence[Step]) -> None:
    faults: list[str] = []
    releases = [
        make_release(faults.append),
        make_release(faults.append, adds=True),
        make_release(faults.append, adds=True, port=8080),
    ]
    steps = steps or _draw_steps(report.seed, random)
    network = Network(random)
    with network.installed():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run)
            platform = Platform(random, network, nursery, directory, report.counts, *releases)
            autopilot = draw_autopilot(Random(f"autopilot {report.seed}"), seconds_max=15.0)
            cluster = Deployment("shop", platform, autopilot)
            for step in steps:
                report.procedure = f"{report.procedure} {step.__name__}".strip()
                platform.note(f"step: {step.__name__}")
                await step(cluster)
                await cluster.check()
                if step in STARTS:
                    await cluster.start_callers()
                await cluster.check_agents()
                require(not faults, "The leader's work ends with its term", "; ".join(faults))
            nursery.cancel_scope.cancel()
