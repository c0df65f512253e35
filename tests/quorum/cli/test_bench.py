"""`quorum bench` measures a user's class, explains mistakes, and leaves nothing behind."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest
import trio

from quorum import command
from quorum._cli.app import main
from quorum._cli.bench_harness import cluster, show
from quorum._cli.bench_harness.calls import CallTemplate, sample_calls
from quorum.batteries import Value

SHOP = "tests.quorum.cli.test_bench:Shop"
ROOT = Path(__file__).resolve().parents[3]


@dataclass
class Order:
    item: str


@dataclass
class Shop:
    stock: dict[str, int] = field(default_factory=dict)
    motto: Value[str] = field(default_factory=Value)

    def count(self, item: str) -> int:
        return self.stock[item]

    @command
    def restock(self, item: str, *, count: int, note: str = "") -> None:
        print("a class may print")
        self.stock[item] = count

    @command
    def close(self) -> None:
        raise RuntimeError("the shop never closes")

    @command
    def order(self, order: Order) -> None:
        self.stock[order.item] = 0


def start(directory: Path, *arguments: str, state: str = SHOP) -> subprocess.Popen[str]:
    line = [sys.executable, "-m", "quorum", "bench", state, *arguments, f"--data-dir={directory}"]
    pipe = subprocess.PIPE
    variables = {**os.environ, "QUORUM_BIND": "192.0.2.1:7000"}  # meant for a real server
    return subprocess.Popen(line, cwd=ROOT, env=variables, stdout=pipe, stderr=pipe, text=True)


def rows_of(table: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:]]


def test_benchmark_calls_are_generated_from_the_annotations():
    """Commands come first, so that queries find something."""
    assert list(sample_calls(Shop())) == [
        ("restock", "restock(f'key-{n % 1000}', count=1)"),
        ("close", "close()"),
        ("order", None),
        ("count", "count(f'key-{n % 1000}')"),
    ]


def test_the_arguments_are_made_anew_for_each_call():
    """They may use `n` and the names of the class's module."""

    class Replica:
        def do(self, *arguments):
            return arguments

    request = CallTemplate("order(Order(f'item-{n}'))", Shop()).requests(Replica())

    made: list[object] = [request(), request()]
    assert made == [(Shop.order, Order("item-0")), (Shop.order, Order("item-1"))]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["nowhere:Shop"], "nowhere:Shop cannot be loaded, No module named 'nowhere'"),
        (["tests.quorum.cli.test_bench:Order"], "name a class that needs no arguments"),
        (["argparse:Namespace"], "Namespace"),
        ([SHOP, "sell(1)"], "Shop has no command or query 'sell'; it has count, restock,"),
        ([SHOP, "cellar.put(1)"], "has no attribute 'cellar'"),
        ([SHOP, "restock"], "restock is not a call"),
        ([SHOP, "restock('a'"], "write a call in quotes"),
    ],
)
def test_a_mistake_is_explained_before_any_server_starts(arguments, text, capsys):
    """The error is one line."""
    assert main(["bench", *arguments]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("error: ")
    assert text in line


def test_an_error_in_the_module_is_reported_with_its_line(tmp_path, monkeypatch, capsys):
    """There is no traceback through the command."""
    (tmp_path / "broken_shop.py").write_text("\n1 / 0\n")
    monkeypatch.syspath_prepend(tmp_path)

    assert main(["bench", "broken_shop:Shop"]) == 1
    assert "broken_shop.py, line 2" in capsys.readouterr().err


def test_a_plot_without_the_extra_is_refused_before_the_run(monkeypatch, capsys):
    """The error says how to install it."""
    monkeypatch.setattr(show, "find_spec", lambda _name: None)

    with pytest.raises(SystemExit):
        main(["bench", SHOP, "--plot", "shop.svg"])
    assert "pip install 'quorumkit[plot]'" in capsys.readouterr().err


async def test_a_program_that_never_gets_ready_is_told_which_line_it_lacks(monkeypatch):
    """Its process is ended."""
    monkeypatch.setattr(cluster, "HINT_SECONDS", 0.01)
    monkeypatch.setattr(cluster, "READY_SECONDS_MAX", 0.03)
    silent = cluster.Program("silent", (sys.executable, "-c", "input()"))

    with pytest.raises(cluster.Failed, match=r'printed the line \{"ev": "ready"\} within'):
        async with cluster.open_cluster(silent, nodes=1):
            await trio.lowlevel.checkpoint()


async def test_a_server_that_has_exited_is_named():
    """The others would still give a figure."""
    argv = [sys.executable, "-c", "raise SystemExit(3)"]
    process = await trio.lowlevel.open_process(argv)
    await process.wait()

    with pytest.raises(cluster.Failed, match="has ended with status 3"):
        cluster.Node(process, argv, [process.pid]).cpu()


@pytest.mark.long
def test_without_explicit_calls_bench_measures_what_it_can_and_names_the_rest(tmp_path):
    """It also draws the plot, and removes its data."""
    plot = tmp_path / "shop.svg"
    with start(tmp_path, "--callers=1,1000", "--seconds=0.05", f"--plot={plot}") as process:
        table, notes = process.communicate(timeout=300)

    assert process.returncode == 0, notes
    assert [row[1:3] for row in rows_of(table)] == [
        [kind, callers] for kind in ("do", "read") for callers in ("1", "1,000")
    ]
    assert "No arguments can be made up for order." in notes
    assert "close() is left out, because it raised RuntimeError: the shop never closes" in notes
    assert ">1 caller<" in plot.read_text()
    assert list(tmp_path.iterdir()) == [plot]


@pytest.mark.long
@pytest.mark.parametrize("at", ["follower", "client"])
def test_named_calls_are_measured_at_a_follower_and_through_a_client(tmp_path, at):
    """They may be calls of a part."""
    calls = ["motto.put('fresh')", "order(Order('tea'))", "count('tea')"]
    with start(tmp_path, *calls, "--callers=2", "--seconds=0.05", f"--at={at}") as process:
        table, notes = process.communicate(timeout=300)

    assert process.returncode == 0, notes
    assert [row[0] for row in rows_of(table)] == calls
    assert all(float(row[3].replace(",", "")) > 0 for row in rows_of(table))


@pytest.mark.long
def test_a_named_call_that_raises_ends_the_run_before_any_measurement(tmp_path):
    with start(tmp_path, "order(Order('tea'))", "count('coffee')") as process:
        table, notes = process.communicate(timeout=300)

    assert (process.returncode, table) == (1, "")
    assert notes.endswith("error: count('coffee') raised KeyError: 'coffee'\n")
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="it sends signals")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_leaves_no_process_and_no_directory(tmp_path, number):
    """The head of the table arrives while the run continues."""
    with start(tmp_path, "order(Order('tea'))", "--seconds=600", "--at=client") as process:
        assert "per second" in process.stdout.readline()
        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(number)
        _, notes = process.communicate(timeout=300)

    assert len(children) >= 4
    assert not [child for child in children if child.is_running()]
    assert not list(tmp_path.iterdir())
    assert process.returncode == 130
    assert "Traceback" not in notes


@pytest.mark.long
def test_a_benchmark_needs_no_temporary_directory(read_only_root, monkeypatch):
    """It can run in a container with a read-only root."""
    monkeypatch.chdir(ROOT)
    assert main(["bench", SHOP, "order(Order('tea'))", "--callers=1", "--seconds=0.05"]) == 0
