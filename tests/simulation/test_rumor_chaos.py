"""Sweeps over seeds: faults of all kinds, then a quiet phase in which the cluster must recover."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.simulation.gossip import Report, run
from tests.simulation.gossip.__main__ import main
from tests.simulation.gossip.faults import TIMED

SEEDS = range(16)


@pytest.fixture(scope="module")
def sweep() -> Report:
    """Some seeds, each run once for all tests of this file."""
    report = Report()
    for seed in SEEDS:
        report.add(run(seed, periods=100))
    return report


@pytest.mark.long
def test_invariants_hold(sweep: Report) -> None:
    """The invariants hold under faults, and the cluster converges afterwards."""
    assert [] == [str(finding) for finding in sweep.violations]


@pytest.mark.long
def test_invariants_hold_by_fresh_seeds(fresh_seeds) -> None:
    """The seeds are derived from the seed of this test run."""
    for seed in fresh_seeds(2):
        assert [] == [str(finding) for finding in run(seed, periods=100).violations]


@pytest.mark.long
def test_the_sweep_covers_every_fault_and_notification(sweep: Report) -> None:
    """A fault that is never injected would go untested."""
    assert set(TIMED) == set(sweep.faults)
    for happening in (
        "joined",
        "updated",
        "suspected",
        "recovered",
        "failed",
        "left",
        "reaped",
        "conflicted",
        "datagrams lost",
        "datagrams repeated",
        "datagrams refused",
        "streams failed",
        "user events lost",
    ):
        assert sweep.happenings[happening] > 0, happening
    assert len(SEEDS) == len(sweep.settling)
    # A cluster of two has no member left to detect a crash.
    assert len(SEEDS) / 2 < len(sweep.detecting)


@pytest.mark.long
def test_a_seed_decides_the_run() -> None:
    """Equal seeds give equal traces in processes whose hashes of texts differ; others do not."""
    program = "from tests.simulation.gossip import run; print(run(4, periods=50).digests[4])"
    digests = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hashes},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for hashes in ("1", "2")
    ]
    assert [run(4, periods=50).digests[4]] * 2 == digests
    assert run(5, periods=50).digests[5] not in digests


@pytest.mark.long
def test_the_command_reports_what_it_did(capsys: pytest.CaptureFixture[str]) -> None:
    """The output is one JSON object, and the exit code is 0 without violations."""
    assert main(["--seeds", "1", "--first", "3", "--periods", "20", "--json"]) == 0
    told = json.loads(capsys.readouterr().out)

    assert told["seeds"] == 1
    assert told["violations"] == []
    assert told["steps"] > 0


def test_a_violation_prints_how_to_reproduce_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command fails, and what it prints can be typed to get the same finding."""
    monkeypatch.setattr("rumor._core.updates._refute", lambda *_: None)
    assert main(["--seeds", "1", "--first", "4", "--nodes", "5", "--periods", "60"]) == 1
    text = capsys.readouterr().out
    command = text.split("replay: ")[1].split("\n")[0]
    assert main(command.split()[4:]) == 1
    assert text.split("violations")[1] == capsys.readouterr().out.split("violations")[1]
