"""One soak test run: executes the steps in order, with all checks after each step.

`steps` and `checks` operate on a `site`, which consists of three `machines` and their `load`.
`kinds` contains the code specific to a replicated class, SQLite or a registry.
"""

from __future__ import annotations

import shutil
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random

from attrs import frozen

from tests.soak.busy import busy_cores
from tests.soak.checks import CHECKS, all_replicas_agree
from tests.soak.kinds.registry import Registry
from tests.soak.kinds.replicated_class import ReplicatedClass
from tests.soak.kinds.sqlite import Sqlite
from tests.soak.site import Site
from tests.soak.steps import FIRST_STEPS, LATER_STEPS, STEPS
from tests.soak.waiting import TIMEOUT

KINDS = {"class": ReplicatedClass(), "sqlite": Sqlite(), "registry": Registry()}


def random_steps(seed: int, count: int) -> list[str]:
    """Return a first step and `count` later steps. None is repeated before all have been taken."""
    random = Random(seed)
    steps = [random.choice(list(FIRST_STEPS))]
    while len(steps) <= count:
        steps += random.sample(list(LATER_STEPS), len(LATER_STEPS))
    return steps[: count + 1]


@frozen
class SoakTest:
    """A plan. The seed decides the choices within the steps, but not the timing of processes."""

    kind: str
    steps: list[str]
    seed: int = 1
    busy: bool = False
    """Whether other processes keep every core busy."""

    def run(self, home: Path, timeout: float = TIMEOUT) -> None:
        """Run in a folder, and delete it unless there is a `Failure`, whose notes say more."""
        with (
            busy_cores() if self.busy else nullcontext(),
            closing(Site(KINDS[self.kind], home, timeout)) as site,
        ):
            for number, name in enumerate(self.steps, 1):
                try:
                    self._take_step(site, number, name)
                except Exception as error:
                    command = self._command(self.steps[:number])
                    error.add_note(f"That was in step {number}, {name}. To repeat it: {command}")
                    error.add_note(f"Logs and data are in {home}. Begin with operator.log.")
                    raise
        shutil.rmtree(home)

    def _command(self, steps: list[str]) -> str:
        command = f"python -m tests.soak {self.kind} --seed {self.seed} --steps {','.join(steps)}"
        return f"{command} --busy" if self.busy else command

    def _take_step(self, site: Site, number: int, name: str) -> None:
        step = STEPS[name]
        site.report(f"Step {number} of {len(self.steps)}, {name}: {step.__doc__}", indent=0)
        # A step keeps its choices when steps of other names are left out to shorten a failure.
        step(site, Random(f"{self.seed} {name} {self.steps[:number].count(name)}"))
        # The last check kills a server. At the end, no further step would notice a loss by that.
        is_last = number == len(self.steps)
        for check in (*CHECKS, all_replicas_agree) if is_last else CHECKS:
            site.report(f"Check: {check.__doc__}")
            check(site)
