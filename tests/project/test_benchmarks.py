"""Every benchmark runs in its quick mode, so that none rots. Nothing here looks at times."""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from benchmarks import publish, report
from benchmarks.__main__ import BENCHMARKS
from benchmarks.agent import consul
from benchmarks.hosts import obstacle
from benchmarks.network import caller, delays
from benchmarks.network import overview as network
from benchmarks.network.workloads import WORKLOADS
from benchmarks.peers.etcd_server import etcd_command
from benchmarks.raft import calls, client_pauses
from benchmarks.raft.cluster import parse_peer
from benchmarks.show import DRIFT_WARNING, busy_warning, drift_note, finish, machine, paired_ratio
from quorum._cli.bench_harness.cluster import Failed, Program
from quorum._cli.bench_harness.load import node_parser, node_settings
from quorum._cli.bench_harness.show import Bars, draw_charts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")

ROOT = Path(__file__).resolve().parents[2]
COMMAND = r"(?:python -m benchmarks(?![.\w])|quorum bench )"
PRINTED = re.compile(
    rf"`({COMMAND}[^`]*)`|^(?: *|<!-- )({COMMAND}.*?)(?= \[| #| -->|$)", re.MULTILINE
)
"""A command in backticks, or on its own line up to a comment or to options in brackets."""


def printed_commands() -> list[str]:
    """Return the benchmark commands in performance.md, all other pages, and the help texts."""
    pages = ("README.md", "CONTRIBUTING.md", "docs/**/*.md", "apps/**/*.md", "benchmarks/**/*.md")
    commands = {f"python -m benchmarks {name}" for name in BENCHMARKS}
    for pattern in (*pages, "benchmarks/**/*.py", "src/quorum/_cli/bench.py"):
        for path in ROOT.glob(pattern):
            for inline, line in PRINTED.findall(path.read_text("utf-8")):
                commands.add(" ".join((inline or line).split()))
    return sorted(command for command in commands if not command.endswith(("NAME", "}")))


@pytest.fixture
def clone(tmp_path):
    """A copy of the tracked files, without compiled peers. Commands may overwrite its pages."""
    if not (ROOT / ".git").exists():
        pytest.skip("this needs a Git clone")
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name, follow_symlinks=False)
    return tmp_path


def output_of(line: list[str], directory: Path) -> str:
    done = subprocess.run(
        line, cwd=directory, capture_output=True, text=True, timeout=900, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.parametrize("command", printed_commands())
def test_a_printed_command_works_on_a_fresh_clone(command, clone):
    words = shlex.split(command.removeprefix("python -m "))
    if {"consul", "report"} & set(words) and not shutil.which("go"):
        pytest.skip("the load generator needs Go")
    if "--clients" in words and (problem := obstacle()):
        pytest.skip(problem)
    if {"network", "report"} & set(words) and (problem := delays.obstacle()):
        pytest.skip(problem)
    shortest = ["--callers=1", "--seconds=0.05"] if words[0] == "quorum" else ["--quick"]

    assert output_of([sys.executable, "-W", "error", "-m", *words, *shortest], clone).strip()


@pytest.mark.long
def test_the_readmes_command_installs_all_that_it_needs(clone, monkeypatch):
    monkeypatch.setenv("PIP_CONSTRAINT", str(clone / "tests" / "requirements.txt"))
    readme = (clone / "README.md").read_text()
    (command,) = re.findall(r"<!-- commands: benchmark -->\n```sh\n(.*)", readme)
    table = output_of(["sh", "-c", f"{command} --quick"], clone)

    assert [] == [name for name in calls.MAIN_ROUTES if f" {name} |" not in table]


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
def test_a_watch_is_measured_across_regions_for_each_installed_system(monkeypatch, capsys):
    monkeypatch.chdir(ROOT)
    if problem := delays.obstacle():
        pytest.skip(problem)
    network.main(["--rows=watch", "--quick", "--json"])
    (row,) = json.loads(capsys.readouterr().out)["rows"]

    measured = {key.removesuffix("_p50_ms") for key in row if key.endswith("_p50_ms")}
    assert {"quorum", "etcd"} - calls.missing_peers() == measured


def test_the_network_benchmark_says_what_it_needs(monkeypatch):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(Failed, match="root or unprivileged user namespaces"):
        network.main([])


def test_scheduled_calls_do_not_wait_for_earlier_calls():
    all_started = asyncio.Barrier(3)
    arrivals = caller.arrive(lambda _: all_started.wait(), count=3, rate=1000, seed=0)

    assert 3 == len(asyncio.run(asyncio.wait_for(arrivals, 60))["ended"])


def test_a_network_row_has_the_limit_and_only_percentiles_with_enough_samples():
    (workload,) = network.matching("first write")
    row = network.summary(workload, {"quorum": [list(range(150, 251))], "etcd": [[100.0]]})

    assert (93, 200, 249) == (row["limit_ms"], row["quorum_p50_ms"], row["quorum_p99_ms"])
    assert "0.50" == row["ratio_cell"]
    assert "etcd_p99_ms" not in row


def test_every_network_row_is_published():
    assert {(row.call, row.machine, row.route) for row in WORKLOADS} == set(publish.ALL_LATENCIES)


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


def test_the_report_continues_after_a_benchmark_fails(tmp_path, monkeypatch):
    (tmp_path / "benchmarks.py").write_text("import sys; print('new'); sys.exit('bad' in sys.argv)")
    monkeypatch.chdir(tmp_path)
    page, table = tmp_path / "page.md", "<!-- python -m benchmarks {} -->\nold\n<!-- end -->\n"
    page.write_text(table.format("bad") + table.format("good"))

    with pytest.raises(SystemExit, match=r"old tables: bad$"):
        report.main([f"--page={page}", f"--output={page}"])

    assert ["old", "new"] == re.findall(r"-->\n(\w+)", page.read_text())


def test_the_published_figures_are_the_recorded_results():
    """After measuring, run `python -m benchmarks publish`."""
    for path, text in publish.render(report.PAGE.read_text()).items():
        assert text == path.read_text()


def test_a_drift_warning_is_published_with_the_figures():
    results = report.PAGE.read_text().replace("<!-- end -->", f"{DRIFT_WARNING}\n<!-- end -->")
    files = publish.render(results)

    assert all("drifted," in files[page] for page in publish.PAGES)


def test_results_that_lack_a_peer_are_not_published():
    with pytest.raises(Failed, match="with all peers installed"):
        publish.render(report.PAGE.read_text().replace(" etcd |", " |"))


@pytest.mark.long
def test_a_plot_is_drawn(tmp_path):
    """The benchmark writes a plot file on request."""
    path = tmp_path / "plot.svg"
    draw_charts(path, Bars({"1 caller": {"ours": 2.0, "theirs": 1.0}}, "Rates", "ops/s"))

    assert "<svg" in path.read_text()


@pytest.fixture
def fake_machine(monkeypatch):
    """Run `calls` in virtual time, on fake clusters whose rate is a function of that time."""
    fake = SimpleNamespace(loads=[], start_seconds=1, rate_at=lambda _: 100.0, now=0.0)

    @asynccontextmanager
    async def open_cluster(program):
        async def measure(*_, c, **__):
            fake.loads.append((program.name, c))
            return {"ops_s": fake.rate_at(fake.now), "p50_ms": 1.0, "p99_ms": 1.0}

        await trio.sleep(fake.start_seconds)
        fake.now = trio.current_time()
        yield SimpleNamespace(measure=measure)

    monkeypatch.setattr(calls, "open_cluster", open_cluster)
    monkeypatch.setattr(calls, "missing_peers", set)
    monkeypatch.setattr(calls, "describe_etcd", str)
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=MockClock(autojump_threshold=0)))
    return fake


def test_rows_and_systems_are_interleaved_and_each_cluster_is_preloaded(fake_machine):
    """Otherwise a row would depend on when it ran, and on the rows before it."""
    calls.main(["--rows=do through connect", "--callers=1", "--runs=2"])

    filled, small, new = (1000, 1), (150, 1), (1,)
    turns = [(name, row) for row in (filled, small, new) for name in ("quorum", "etcd")]
    assert [(name, c) for name, row in turns + turns[::-1] for c in row] == fake_machine.loads


@pytest.mark.parametrize(("start_seconds", "rounds"), [(1, 6), (30, 4), (65, 2)])
def test_a_slow_machine_runs_fewer_rounds_to_finish_in_five_minutes(
    fake_machine, start_seconds, rounds, capsys
):
    fake_machine.start_seconds = start_seconds
    calls.main(["--rows=read through connect"])

    assert fake_machine.now <= 300
    assert f" of {rounds} rounds " in capsys.readouterr().out


def test_the_rows_start_with_writes_and_end_with_the_low_level_api():
    routes = list(calls.routes())

    assert routes[0].name == "do at the leader"
    assert routes[-1].name.startswith("propose")


def test_an_explicit_number_of_rounds_has_no_time_limit(fake_machine, capsys):
    fake_machine.start_seconds = 100
    calls.main(["--rows=read through connect", "--runs=8"])

    assert " of 8 rounds " in capsys.readouterr().out


@pytest.mark.parametrize(("later_rate", "warns"), [(95.0, False), (50.0, True), (200.0, True)])
def test_a_change_in_the_machines_speed_is_reported_and_affects_all_rows_alike(
    fake_machine, later_rate, warns, capsys
):
    fake_machine.rate_at = lambda now: 100.0 if now <= 18 else later_rate  # after three rounds
    calls.main(["--rows=do through connect", "--json"])
    result = json.loads(capsys.readouterr().out)

    assert warns == (DRIFT_WARNING in result["note"])
    assert 1 == len({row["ours"] for row in result["rows"]})


def test_a_missing_peer_is_left_out_with_a_hint_for_this_environment(
    fake_machine, monkeypatch, capsys
):
    monkeypatch.setattr(calls, "missing_peers", lambda: {"etcd", "hashicorp"})
    calls.main(["--rows=read through connect", "--quick"])
    hints = capsys.readouterr().err

    assert {"quorum"} == {name for name, _ in fake_machine.loads}
    assert f"{shlex.quote(sys.executable)} -m pip install aetcd" in hints
    assert "hashicorp" not in hints  # no chosen row needs it


def test_the_noise_of_single_rows_is_not_drift():
    assert DRIFT_WARNING not in drift_note([[100, 150], [9000, 6000], [0, 1]])


def test_the_confidence_interval_of_a_ratio_narrows_with_more_runs():
    """The expected bounds use a table of Student's t."""
    assert "0.50" == paired_ratio([5], [10])["ratio_cell"]
    assert "0.50 (0.29 to 0.87)" == paired_ratio([4, 5, 5], [10, 10, 8])["ratio_cell"]
    assert "0.50 (0.46 to 0.54)" == paired_ratio([4, 5, 5] * 7, [10, 10, 8] * 7)["ratio_cell"]


def test_a_round_that_one_system_failed_is_left_out_of_the_ratio():
    figures = {("dns-a", "ours"): {1: 9.0, 2: 4.0}, ("dns-a", "peer"): {2: 8.0}}
    (row,) = consul.summary(["dns-a"], figures)

    assert "0.50" == row["ratio_cell"]


def test_etcd_takes_the_settings_of_our_servers():
    """The quick runs leave out a peer that is not installed, so they would miss a renamed one."""
    options = node_parser("").parse_args(["--id=0", "--peers=127.0.0.1:7000", "--dir=/data"])

    assert "--data-dir=/data/etcd" in etcd_command(**node_settings(options), clients="127.0.0.1:1")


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


def test_the_output_has_a_heading_no_empty_columns_and_a_warning_about_quick(capsys):
    options = argparse.Namespace(json=False, quick=True)
    finish("calls", [{"ours": 1}], {"ours": "ours", "peer": "peer"}, options, heading="Measured.")
    output = capsys.readouterr()

    assert output.out.startswith("Measured.\n\n| ours |\n")
    assert "smoke test" in output.err


@pytest.mark.parametrize(("load", "is_busy"), [(0.1, False), (1000.0, True)])
def test_a_busy_machine_gets_a_warning(monkeypatch, load, is_busy):
    monkeypatch.setattr("os.getloadavg", lambda: (load, 0, 0))
    assert is_busy == ("is busy" in busy_warning())
