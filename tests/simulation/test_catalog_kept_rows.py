"""Kept rows that change during outages end with their newest values, and have the right holders."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.simulation.registry import kept_rows

MUST_HAPPEN = (
    "exclusive rows held",
    "exclusive rows lost",
    "holders isolated",
    "outages of all servers",
    "rows deferred",
    "rows stored",
    "starts in an outage",
)


@pytest.mark.long
def test_invariants_hold_and_all_faults_occur():
    """The seeds exercise every checked property."""
    counts: Counter[str] = Counter()
    for seed in range(3):
        report = kept_rows.run(seed)
        counts += report.counts

        assert [] == report.violations
    assert [] == [name for name in MUST_HAPPEN if not counts[name]]


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        assert [] == kept_rows.run(seed, seconds=20.0).violations


@pytest.mark.long
def test_a_seed_determines_its_run():
    """That includes the random IDs of holders, which are part of the digest."""
    first, second = (kept_rows.run(7, seconds=20.0) for _ in range(2))

    assert (first.digest, first.counts) == (second.digest, second.counts)
