"""Programs without an agent keep their instances and locks while servers fail."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.simulation.registry import agentless

MUST_HAPPEN = (
    "changes by operators",
    "connections cut",
    "crashes",
    "folds",
    "isolations",
    "locks acquired",
    "lost machines",
    "pauses",
    "programs killed",
    "programs stopped",
    "providers removed",
    "redefinitions",
    "snapshots restored",
)


@pytest.mark.long
def test_invariants_hold_and_all_faults_occur():
    """The seeds exercise every checked property."""
    counts: Counter[str] = Counter()
    for seed in range(5):
        report = agentless.run(seed)
        counts += report.counts

        assert [] == report.violations
    assert [] == [name for name in MUST_HAPPEN if not counts[name]]


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        assert [] == agentless.run(seed, seconds=20.0).violations


@pytest.mark.long
def test_a_seed_determines_its_run():
    """That includes the random IDs of sessions and holders, which are part of the digest."""
    first, second = (agentless.run(7, seconds=20.0) for _ in range(2))

    assert (first.digest, first.counts) == (second.digest, second.counts)
