"""The whole registry under faults: the invariants hold, and runs are deterministic."""

from __future__ import annotations

import json
from collections import Counter
from functools import partial
from itertools import count

import pytest

from tests.simulation.registry import run
from tests.simulation.registry.__main__ import main

MUST_HAPPEN = (
    "changes told",
    "deregistrations",
    "keys told",
    "locks acquired",
    "reads",
    "registrations",
    "sessions expired",
    "snapshots restored",
    "stale reads",
    "waits",
    "writes",
)


@pytest.mark.long
def test_invariants_hold_and_all_features_are_exercised():
    """The seeds exercise every checked property."""
    counts: Counter[str] = Counter()
    for seed in range(1, 9):  # about two are needed, but the draws change with the code
        report = run(seed, seconds=30.0)
        counts += report.counts
        missing = [name for name in MUST_HAPPEN if not counts[name]]

        assert [] == report.violations
        if seed >= 2 and not missing:
            break
    assert [] == missing


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        assert [] == run(seed, seconds=15.0).violations


@pytest.mark.long
def test_a_seed_determines_its_run(monkeypatch):
    """A repeated seed gives the same entries and steps, even on a machine with slow queries."""
    first = run(7, seconds=10.0)
    monkeypatch.setattr("quorum._replica.queries.perf_counter", partial(next, count()))
    second = run(7, seconds=10.0)

    assert (first.digest, first.counts) == (second.digest, second.counts)


@pytest.mark.long
def test_the_cli_reports_event_counts(capsys):
    """The output is one JSON object, and the exit code is 0 without violations."""
    assert 0 == main(["--seeds", "1", "--first", "3", "--length", "5", "--json"])

    told = json.loads(capsys.readouterr().out)
    assert (1, []) == (told["seeds"], told["violations"])
    assert told["counts"]["reads"] > 0
