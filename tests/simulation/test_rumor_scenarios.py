"""The measurements, in small: that they measure, and that their gates hold."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterable
from itertools import count, product
from pathlib import Path

import pytest
from attrs import evolve

from tests.simulation.gossip.__main__ import main
from tests.simulation.gossip.runs import Kept
from tests.simulation.gossip.scenarios import SCENARIOS, Gate, Result
from tests.simulation.gossip.scenarios.lifeguard import (
    ARMS,
    BLOCKED,
    DURATIONS,
    INTERVALS,
    Run,
    Tally,
    cells,
    measure,
)


@pytest.mark.long
def test_new_members_are_known_within_seconds() -> None:
    """This holds for four and for twenty members, at each rate of loss."""
    result = SCENARIOS["join"](nodes=20, seeds=2)

    assert result.ok, result.as_text()
    assert [4, 4, 4, 20, 20, 20] == [row["members"] for row in result.rows]
    assert [20] * 6 == [row["joins"] for row in result.rows]
    assert all(row["p50 s"] < 1 for row in result.rows)


@pytest.mark.long
def test_events_spread_faster_than_serfs_model_predicts() -> None:
    """Fifty members; at half of all datagrams lost the last ones may have to wait."""
    result = SCENARIOS["events"](nodes=50, seeds=1)

    assert [True, True] == [gate.ok for gate in result.gates[:2]], result.as_text()
    assert all(row["max s"] < 60 for row in result.rows)


@pytest.mark.long
def test_crashes_and_mass_failures_are_known_in_time() -> None:
    """One of 51 members crashes, and nine in ten of 30 and of 200."""
    result = SCENARIOS["failures"](seeds=3)

    assert result.ok, result.as_text()
    assert [51, 30, 30, 200] == [row["members"] for row in result.rows]


def test_the_cpu_cost_per_member_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    """Three group sizes are measured with a fake clock."""
    monkeypatch.setattr(sys.modules["tests.simulation.gossip.scenarios.scale"], "SIZES", (10, 20))
    result = SCENARIOS["scale"](nodes=40, clock=count().__next__)

    assert [10, 20, 40] == [row["members"] for row in result.rows]
    assert [20, 20, 20] == [row["times real time"] for row in result.rows]
    assert ("a member's cost, largest to smallest", 0.25) == (
        result.gates[-1].name,
        result.gates[-1].value,
    )


@pytest.mark.long
def test_coordinates_are_measured_on_all_topologies() -> None:
    """The result has five topologies with Serf's bounds, and the drift."""
    result = SCENARIOS["coordinates"](seeds=1)

    assert ["line", "grid", "halves", "circle", "noise"] == [row["net"] for row in result.rows]
    assert 11 == len(result.gates)


@pytest.mark.long
def test_partitions_heal_in_time() -> None:
    """Both kinds heal, before and after tombstones are reaped, at two cluster sizes."""
    result = SCENARIOS["partition"](nodes=16, seeds=1)

    assert result.ok, result.as_text()
    assert ["buried", "buried", "forgotten", "forgotten"] == [
        row["the other side is"] for row in result.rows
    ]


@pytest.mark.long
def test_load_does_not_grow_with_the_group() -> None:
    """Each member sends two datagrams per period, with 16 members and with 100."""
    result = SCENARIOS["swim"](nodes=100, seeds=1)

    assert result.ok, result.as_text()
    assert [16, 100] == [row["members"] for row in result.rows]


@pytest.mark.long
def test_slow_members_accuse_the_healthy_under_plain_swim_only() -> None:
    """A small run compares plain SWIM with full Lifeguard."""
    run = Run("SWIM", blocked=6, duration=16.384, interval=0.016, seed=0, nodes=16)

    assert Tally(*measure(run)).fp > 20
    assert 0 == Tally(*measure(evolve(run, arm="Lifeguard"))).fp
    assert ["SWIM", "LHA-Probe", "LHA-Suspicion", "Buddy", "Lifeguard"] == list(ARMS)


def test_each_seed_samples_the_lifeguard_parameter_grid_evenly() -> None:
    """Each C twice, each D three times, each I twice or more; 24 seeds take every cell once."""
    for seed in range(24):
        each_c, each_d, each_i = map(Counter, zip(*cells(seed), strict=True))
        assert dict.fromkeys(BLOCKED, 2) == each_c
        assert dict.fromkeys(DURATIONS, 3) == each_d
        assert set(INTERVALS) == set(each_i)
        assert 2 == min(each_i.values())
    whole = [cell for seed in range(24) for cell in cells(seed)]
    assert sorted(product(BLOCKED, DURATIONS, INTERVALS)) == sorted(whole)


def test_all_variants_run_the_same_parameter_combinations() -> None:
    """The executor receives all runs, and the table sums their results."""
    given: list[Run] = []

    def pretend(_: object, runs: Iterable[Run]) -> list[tuple[int, int, int, int]]:
        given.extend(runs)
        return [(100 if run.arm == "SWIM" else run.blocked, 0, 1, 1) for run in given]

    result = SCENARIOS["lifeguard"](seeds=2, mapper=pretend)
    assert 2 * 18 * 5 == len(given)
    assert {2 * 18} == {sum(run.arm == arm for run in given) for arm in ARMS}
    plain, probe = result.rows[:2]
    assert (3_600, 400) == (plain["FP"], plain["C=4"])
    assert (4 * sum(BLOCKED), 4 * 32) == (probe["FP"], probe["C=32"])
    assert probe["FP %, seed 0"] == pytest.approx(probe["FP %"])


@pytest.mark.long
def test_starved_members_are_suspected_and_not_declared_dead() -> None:
    """Suspicions occur where members are starved, and false deaths nowhere else."""
    grid = sys.modules["tests.simulation.gossip.scenarios.grid"]
    deaths, suspicions, detected = grid.measure((20, 0, 0.05, 0))
    assert (0, 0, 19) == (deaths, suspicions, len(detected))

    deaths, suspicions, _ = grid.measure((20, 3, 0.0, 0))
    assert suspicions > 0
    assert 0 == deaths


@pytest.mark.long
def test_runs_can_be_shared_by_processes(capsys: pytest.CaptureFixture[str]) -> None:
    """The table is the same."""
    tables = []
    for processes in ("1", "2"):
        main(["--scenario", "join", "--nodes", "5", "--seeds", "2", "--processes", processes])
        tables.append(capsys.readouterr().out)
    assert tables[0] == tables[1]


def test_an_interrupted_measurement_resumes(tmp_path: Path) -> None:
    """Runs in the file are not repeated, and their results keep their order."""
    asked: list[tuple[int, float]] = []

    def measure(run: tuple[int, float]) -> list[float]:
        asked.append(run)
        return [run[0] * run[1]]

    keep = Kept(tmp_path / "runs")
    assert [[0.5], [1.0]] == keep(measure, [(1, 0.5), (2, 0.5)])
    assert [[1.0], [1.5], [0.5]] == keep(measure, [(2, 0.5), (3, 0.5), (1, 0.5)])
    assert [(1, 0.5), (2, 0.5), (3, 0.5)] == asked


@pytest.mark.long
def test_a_result_prints_as_a_table_or_json(capsys: pytest.CaptureFixture[str]) -> None:
    """The command fails if a threshold is missed."""
    assert main(["--scenario", "join", "--nodes", "20", "--seeds", "1", "--json"]) == 0
    told = json.loads(capsys.readouterr().out)

    assert {"scenario", "rows", "gates", "violations"} == set(told)
    assert {"name", "value", "bound", "ok"} == set(told["gates"][0])
    failed = Result("x", "an example", [{"a": 1.5}], [Gate("b", 2.0, 0.0, 1.0)])
    assert not failed.ok
    assert "FAIL b: 2" in failed.as_text()


def test_unsupported_arguments_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    """An argument is never silently ignored."""

    def fixed(*, seeds: int = 1, first: int = 0) -> Result:
        return Result("fixed", f"{seeds} seeds from {first}")

    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(SCENARIOS, "swim", fixed)
        assert main(["--scenario", "swim", "--nodes", "5"]) == 2
        assert "takes no --nodes" in capsys.readouterr().err
        assert main(["--scenario", "swim", "--processes", "2"]) == 2
        assert "takes no --processes" in capsys.readouterr().err


@pytest.mark.long
def test_poor_links_between_data_centres_cause_no_false_failures(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A link is slow, one-way or cut for longer than a suspicion lasts."""
    monkeypatch.setattr(sys.modules["tests.simulation.gossip.scenarios.wan"], "HOURS", 0.1)
    result = SCENARIOS["wan"](seeds=1)

    assert result.ok, result.as_text()
    assert 4 == len(result.rows)
