"""Published records keep their invariants under faults, and the simulator notices broken rules."""

from __future__ import annotations

import pytest

from tests.mutation.records import MUTATIONS
from tests.simulation.gossip.record_chaos import run
from tests.simulation.gossip.scenarios import SCENARIOS


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_no_invariant_of_records_is_violated(seed: int) -> None:
    """Members publish during partitions, loss, restarts and suspensions, with drifting clocks."""
    report = run(seed, nodes=4, periods=60)
    assert [] == [str(finding) for finding in report.violations]
    assert report.happenings["records changed"] > 100


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds) -> None:
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        assert [] == [str(finding) for finding in run(seed, nodes=4, periods=60).violations]


@pytest.mark.long
@pytest.mark.parametrize("name", MUTATIONS)
def test_the_simulator_catches_the_mutation(name: str) -> None:
    """Each mutation violates an invariant that depends on the mutated rule."""
    assert [] == [verdict for verdict in MUTATIONS[name].verdicts() if not verdict.caught]


def test_changes_converge_and_idle_records_cost_nothing() -> None:
    """The measurement runs with few members."""
    result = SCENARIOS["records"](nodes=8)
    assert result.ok, result.as_text()
