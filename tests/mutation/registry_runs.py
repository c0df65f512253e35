"""The detector for registry rules, which simulates one or several data centres."""

from __future__ import annotations

import re

import pytest
from attrs import frozen

from tests.mutation.framework import Mutation, NamedTest, Verdict
from tests.simulation.registry import Report, agentless, kept_rows, run
from tests.simulation.registry.wan import federation
from tests.simulation.registry.wan.workload import WanWorkload

__all__ = ["AgentlessRuns", "KeptRowRuns", "RegistryRuns", "named"]

SECONDS = 60.0
SEEDS_MAX = 20
"""The limit on seeds per mutation. It is generous, because draws change with the simulator."""


def named(test: str) -> NamedTest:
    """Return a detector that runs a test of `tests/catalog`, for a mutation of `registry`."""
    return NamedTest(f"tests/catalog/{test}", table="tests.mutation.registry")


@frozen
class RegistryRuns:
    """Simulates seed after seed until one violates an invariant that depends on the rule."""

    promises: str
    """A regular expression for the names of those invariants."""
    datacenters: int = 1
    users: type[WanWorkload] = WanWorkload
    """The users of several data centres."""

    def detect(self, mutation: Mutation) -> Verdict:
        """See `Detector.detect`."""
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)
            for count in range(1, SEEDS_MAX + 1):
                violations = self.play(count - 1).violations
                if violations:
                    promise = violations[0].promise
                    caught = re.fullmatch(self.promises, promise) is not None
                    return Verdict(f"simulation: {promise}", caught, count)
        return Verdict(f"simulation: {self.promises}", caught=False, seeds=SEEDS_MAX)

    def play(self, seed: int) -> Report:
        """Run one seed."""
        if self.datacenters == 1:
            return run(seed, seconds=SECONDS)
        return federation.run(seed, datacenters=self.datacenters, seconds=SECONDS, users=self.users)


@frozen
class AgentlessRuns(RegistryRuns):
    """Simulates programs without an agent."""

    def play(self, seed: int) -> Report:
        """Run one seed."""
        return agentless.run(seed)


@frozen
class KeptRowRuns(RegistryRuns):
    """Simulates programs whose rows change during outages."""

    def play(self, seed: int) -> Report:
        """Run one seed."""
        return kept_rows.run(seed)
