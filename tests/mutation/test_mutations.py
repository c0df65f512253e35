"""The rows of the table are caught, the command says so, and nothing is found without a cause."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.mutation.__main__ import main
from tests.mutation.mixes import CHANGES, CRASHES, PAUSES
from tests.mutation.rows import ROOT, Row, Seeds, rows_of_this_run
from tests.mutation.table import CHAPTERS, ROWS, all_rows
from tests.simulation.raft.world import run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", rows_of_this_run(ROWS))
def test_a_broken_rule_is_noticed(name):
    """Every watcher of the row detects it."""
    row = ROWS[name]
    for verdict in row.verdicts():
        assert verdict.caught, f"{row.pitfall} Not noticed: {verdict.by}"


@pytest.mark.parametrize("faults", [None, CHANGES, CRASHES, PAUSES], ids=str)
def test_nothing_is_found_where_nothing_is_broken(faults):
    """The unmodified core passes with the same seeds and faults."""
    for seed in range(1, 10):
        report = run(seed, steps=400, faults=faults)

        assert report.violations == [], str(report.violations[0])


def test_the_table_is_long_and_its_names_are_unique():
    """Names are what the command takes; a row that hides another would not be run."""
    rows = [row for chapter in CHAPTERS for row in vars(chapter).values() if isinstance(row, Row)]

    assert len(ROWS) == len(rows) >= 90
    assert all(row.pitfall.endswith(".") for row in rows)


def test_all_means_every_row_in_the_repository():
    """A file with rows that no table includes would never be run."""
    files = [*ROOT.glob("tests/mutation/*.py"), *ROOT.glob("apps/*/tests/**/*mutations*.py")]
    included = {Path(row.break_rule.__code__.co_filename) for row in all_rows().values()}

    assert included == {file for file in files if "\n@broken(" in file.read_text()}


def test_the_command_prints_a_list_of_what_was_caught(capsys):
    """With --json each row has exactly these fields."""
    assert 0 == main(["second_vote", "joint_skipped", "--json"])

    first, second = json.loads(capsys.readouterr().out)
    assert ["name", "pitfall", "caught_by", "seeds", "caught"] == list(first)
    assert ("second_vote", True) == (first["name"], first["caught"])
    assert "simulation: " in first["caught_by"]
    assert first["seeds"] >= 1
    assert "joint_skipped" == second["name"]


def test_the_command_fails_when_a_row_is_not_caught(capsys, monkeypatch):
    """A gap in the simulator is a failure of the run."""

    def nothing(patch):
        """Breaks nothing."""

    monkeypatch.setattr("tests.mutation.rows.SEEDS_MAX", 2)
    monkeypatch.setitem(ROWS, "nothing", Row(nothing, (Seeds("Commit"),)))

    assert 1 == main(["nothing"])

    assert "NOT CAUGHT by simulation: Commit after 2 seeds" in capsys.readouterr().out


def test_a_row_that_is_not_there_is_refused(capsys):
    """The error says how to list the names."""
    with pytest.raises(SystemExit):
        main(["no_such_row"])

    assert "--list prints all" in capsys.readouterr().err
