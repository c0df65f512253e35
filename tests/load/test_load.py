"""The load benchmarks with real processes. These tests check outcomes, and no times."""

from __future__ import annotations

import json
import sys

import pytest

from tests.project.test_benchmarks import ROOT, output_of

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux"),
]


def benchmark(arguments):
    line = [sys.executable, "-m", "benchmarks", *arguments.split(), "--json"]
    (row,) = json.loads(output_of(line, ROOT))["rows"]
    print(row)
    return row


@pytest.mark.parametrize("options", ["--clients=8", "--clients=200", "--registry", "--reads"])
def test_excess_calls_are_refused_and_nothing_else_is_lost(options):
    row = benchmark(f"overload --factor=4 --seconds=20 {options}")

    assert row["Overloaded"] > 0
    assert row["Indeterminate"] + row["failed"] <= (row["succeeded"] + row["Overloaded"]) / 100
    assert (row["locks_lost"], row["elections"]) == (0, 0)
    if options != "--reads":
        assert 0 < row["succeeded"] <= row["applied"] <= row["succeeded"] + row["Indeterminate"]


@pytest.mark.parametrize("options", ["--clients=200", "--registry"])
def test_all_watches_work_again_after_the_leader_is_killed(options):
    row = benchmark(f"watch_failover {options}")

    assert (row["disconnected"], row["missed"]) == (0, 0)


@pytest.mark.parametrize("options", ["--tokens=each", "--clients=light"])
def test_a_few_providers_stay_listed_when_servers_are_killed(options):
    row = benchmark(f"providers --quick --failover --outage=1 {options}")

    assert row["removed"] == 0
