"""Every benchmark runs in its quick mode, so that none rots. Nothing here looks at times."""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks import picture, report
from benchmarks.__main__ import BENCHMARKS
from benchmarks.agent import consul
from benchmarks.agent.cluster import LOAD
from benchmarks.hosts import obstacle
from benchmarks.raft import calls, client_pauses
from benchmarks.raft.cluster import parse_peer
from benchmarks.show import machine, paired_ratio
from quorum._bench.cluster import Program
from quorum._bench.show import Bars, draw_charts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(BENCHMARKS.keys() - {"report", "picture"}))
def test_a_benchmark_runs_and_prints_its_ratios(name):
    """It runs in its quick mode and prints a table."""
    if name == "consul" and not LOAD.exists():
        pytest.skip("its load generator needs Go: run benchmarks/peers/build consul-load")
    line = [sys.executable, "-W", "error", "-m", "benchmarks", name, "--quick"]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=900, check=False)

    assert done.returncode == 0, done.stderr
    assert done.stdout.strip()


@pytest.mark.long
def test_the_pauses_of_a_client_are_measured(monkeypatch):
    """One fault and our own servers are enough to show that the trial works."""
    if problem := obstacle():
        pytest.skip(problem)
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(client_pauses, "FAULTS", ("cut off",))
    monkeypatch.setattr(client_pauses, "find_etcd", lambda: None)
    (row,), _ = client_pauses.measure(trials=1)

    assert row.keys() == client_pauses.COLUMNS.keys()


@pytest.mark.long
def test_a_benchmark_that_forks_ends_quietly_as_a_background_job():
    """A shell starts such a job with SIGINT ignored."""
    line = ["sh", "-c", 'trap "" INT; exec "$0" -m benchmarks gossip_services --quick']
    line += [sys.executable]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=120, check=True)

    assert "Traceback" not in done.stderr


@pytest.mark.long
def test_an_unknown_benchmark_is_refused_with_the_valid_names():
    """The status is 2, as for any invalid command line."""
    line = [sys.executable, "-m", "benchmarks", "everything"]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 2
    assert "there is no benchmark 'everything'" in done.stderr
    assert all(f"  {name}  " in done.stderr for name in BENCHMARKS)


@pytest.mark.long
def test_the_report_replaces_only_the_tables_that_it_is_asked_for(tmp_path):
    """The text around them stays, and each new table says when and where it was measured."""
    page = tmp_path / "page.md"
    failover = "<!-- python -m benchmarks failover -->\nold figures\n<!-- end -->"
    other = "<!-- python -m benchmarks compare --runs 3 -->\nother figures\n<!-- end -->"
    page.write_text(f"Before.\n{failover}\nBetween.\n{other}\n")

    report.main(["failover", "--quick", f"--page={page}", f"--output={page}"])

    assert page.read_text().startswith("Before.\n<!-- python -m benchmarks failover -->\n")
    assert "old figures" not in page.read_text()
    assert machine() in page.read_text().replace("\n", " ")
    assert page.read_text().endswith(f".*\n<!-- end -->\nBetween.\n{other}\n")


def test_the_picture_shows_the_recorded_results(tmp_path):
    """After measuring, draw it again with `python -m benchmarks picture`."""
    picture.main([f"--output={tmp_path / 'speed.svg'}"])

    assert picture.PICTURE.read_text() == (tmp_path / "speed.svg").read_text()


@pytest.mark.parametrize("page", ["README.md", "docs/explanations/performance.md"])
def test_documented_throughput_matches_the_benchmark_report(page):
    """Each ratio on the page, with its interval, comes from a measured table."""
    measured = "".join(table[0] for table in report.TABLE.finditer(report.PAGE.read_text()))
    _, heading, rows = (ROOT / page).read_text().partition("| Ratio (95% interval) |\n")
    ratios = re.findall(r"\| \**([\d.,]+)\**(?: \((.+)\))? \|$", rows, re.MULTILINE)
    cells = [
        f" {ratio} | {interval} |" if interval else f" {ratio} |" for ratio, interval in ratios
    ]

    assert heading
    assert any(interval for _, interval in ratios)
    assert not [cell for cell in cells if cell not in re.sub(" +", " ", measured)]


@pytest.mark.long
def test_a_plot_is_drawn(tmp_path):
    """The benchmark writes a plot file on request."""
    path = tmp_path / "plot.svg"
    draw_charts(path, Bars({"1 caller": {"ours": 2.0, "theirs": 1.0}}, "Rates", "ops/s"))

    assert "<svg" in path.read_text()


def test_the_default_plan_starts_with_writes_and_takes_under_seven_minutes():
    routes = list(calls.routes(missing=()))

    assert routes[0].name == "do at the leader"
    assert routes[-1].name.startswith("propose")
    assert calls.estimate(routes, calls.parse_options([])) < 420


async def test_benchmarked_systems_alternate_and_each_is_preloaded(monkeypatch):
    """Otherwise a row would depend on the order of the systems, and on the rows before it."""
    orders = []

    @asynccontextmanager
    async def open_cluster(program):
        async def measure(*_, c, **__):
            orders.append((program.name, c))
            return {"ops_s": 1.0, "p50_ms": 1.0, "p99_ms": 1.0}

        yield SimpleNamespace(measure=measure)

    monkeypatch.setattr(calls, "open_cluster", open_cluster)
    routes = [one for one in calls.routes(missing=()) if one.name.startswith("do through connect")]
    await calls.measure(routes, calls.parse_options(["--callers=1", "--runs=2"]))

    turns, filled, small, new = ("quorum", "etcd", "etcd", "quorum"), (1000, 1), (150, 1), (1,)
    assert [(name, c) for row in (filled, small, new) for name in turns for c in row] == orders


def test_the_confidence_interval_of_a_ratio_narrows_with_more_runs():
    """The expected bounds use a table of Student's t."""
    assert "0.50" == paired_ratio([5], [10])["ratio_cell"]
    assert "0.50 (0.29 to 0.87)" == paired_ratio([4, 5, 5], [10, 10, 8])["ratio_cell"]
    assert "0.50 (0.46 to 0.54)" == paired_ratio([4, 5, 5] * 7, [10, 10, 8] * 7)["ratio_cell"]


def test_a_round_that_one_system_failed_is_left_out_of_the_ratio():
    figures = {("dns-a", "ours"): {1: 9.0, 2: 4.0}, ("dns-a", "peer"): {2: 8.0}}
    (row,) = consul.summary(["dns-a"], figures)

    assert "0.50" == row["ratio_cell"]


def test_a_peer_is_a_name_or_a_command():
    """A node program in any language can be compared with ours."""
    assert parse_peer("pysyncobj-single").argv[-1] == "--single"
    assert parse_peer("mine=./node -store bolt") == Program("mine", ("./node", "-store", "bolt"))
    with pytest.raises(argparse.ArgumentTypeError, match="NAME=COMMAND"):
        parse_peer("unknown")


@pytest.mark.long
def test_the_node_program_serves_the_harness(tmp_path):
    """A single node becomes ready, leads, and reports the result of a load."""
    command = [sys.executable, str(ROOT / "benchmarks" / "node.py"), "--id", "0"]
    command += ["--peers", "127.0.0.1:0", "--dir", str(tmp_path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None

        def say(**message):
            process.stdin.write(json.dumps(message) + "\n")
            process.stdin.flush()

        def hear(event):
            for line in process.stdout:
                heard = json.loads(line)
                if heard["ev"] == event:
                    return heard
            raise AssertionError(f"the node ended before it said {event}")

        try:
            hear("ready")
            leader = False
            while not leader:
                say(cmd="role")
                leader = hear("role")["leader"]
            say(cmd="load", c=4, size=128, warm=0.0, secs=1.0)
            result = hear("result")
        finally:
            process.kill()

    assert result["ops"] > 0
    assert result["errs"] == 0
