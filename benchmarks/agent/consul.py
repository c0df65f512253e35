"""Compares the registry with Consul, through Consul's HTTP API and DNS.

    python -m benchmarks consul --plot consul.svg

Each round runs the two systems in turn, each with three durable servers and a client agent. The
same load generator drives both with 16 connections (64 for writes) and verifies every response. A
wrong response or a leader change fails the workload. A ratio is our figure divided by the peer's.

The benchmark needs an idle Linux machine, and Go to compile the load generator. It includes Consul
if `consul` is installed. Each of our agents uses one core while Consul uses all of them, so the
ratios depend on the number of cores.
"""

from __future__ import annotations

import resource
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatch
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.agent.cluster import (
    Command,
    Sizes,
    build_load_generator,
    consul_command,
    open_cluster,
    our_command,
)
from benchmarks.agent.workloads import WORKLOADS
from benchmarks.peers.hints import report_missing
from benchmarks.show import RATIO_HEADING, drift_note, finish, paired_ratio, parser_for, spread
from quorum._cli.bench_harness.cluster import Failed
from quorum._cli.bench_harness.show import Bars, Progress, draw_charts

COLUMNS = {
    "workload": "workload",
    "unit": "figure",
    "ours": "ours",
    "peer": "peer",
    "ratio_cell": RATIO_HEADING,
}
UNITS = {"per_s": "requests/s", "last_ms": "ms until the last answer"}
FULL = Sizes(seconds=3.0, warm=1.0, watchers=1000, changes=9)
QUICK = Sizes(seconds=0.2, warm=0.05, watchers=50, changes=1)
Figures = dict[tuple[str, str], dict[int, float]]
"""For each workload and system, the figure of each round that succeeded."""


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__, plot=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="*", help=f"patterns for: {', '.join(WORKLOADS)}")
    parser.add_argument("--against", metavar="PYTHON", help="another release, instead of Consul")
    options = parser.parse_args(argv)
    patterns = options.only.split(",")
    if not (
        names := [
            workload
            for workload in WORKLOADS
            if any(fnmatch(workload, pattern) for pattern in patterns)
        ]
    ):
        parser.error(f"no workload matches {options.only!r}")
    build_load_generator()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    systems: dict[str, Command] = {"ours": our_command}
    peer = options.against or consul_version()
    if options.against:
        systems["peer"] = partial(our_command, python=options.against)
    elif peer:
        systems["peer"] = consul_command
    else:
        report_missing("Consul")
    rounds, sizes = (1, QUICK) if options.quick else (options.rounds, FULL)
    progress = Progress(rounds * len(systems) * len(names))
    failures: dict[str, list[str]] = defaultdict(list)
    figures: Figures = defaultdict(dict)
    for number in range(1, rounds + 1):
        for system in sorted(systems, reverse=number % 2 == 0):
            for name, outcome in run(system, systems[system], names, sizes, progress):
                if isinstance(outcome, Failed):
                    failures[system].append(f"FAILED: {name}, {system}, round {number}: {outcome}")
                else:
                    figures[name, system][number] = outcome
    progress.close()
    notes = [f"The peer is {peer}."] if peer else []
    notes += failures["peer"]  # its other rounds still count
    notes.append(drift_note(complete_rates(figures, rounds)))
    rows, note = summary(names, figures), "\n".join(notes)
    finish("consul", rows, COLUMNS, options, note=note, plot=partial(plot, peer or "Consul"))
    if failures["ours"]:
        raise SystemExit("\n".join(failures["ours"]))


def run(
    system: str, command: Command, names: Sequence[str], sizes: Sizes, progress: Progress
) -> Iterator[tuple[str, float | Failed]]:
    """Measure one round of one system. Workloads with access control get a cluster of their own."""
    for acl in sorted({WORKLOADS[name].acl for name in names}):
        with open_cluster(command, sizes, acl=acl) as cluster:
            for name in (name for name in names if WORKLOADS[name].acl == acl):
                progress.step(f"{name}, {system}")
                workload, leader = WORKLOADS[name], cluster.leader
                outcome: float | Failed
                try:
                    outcome = float(workload.measure(cluster)[workload.figure])
                except Failed as error:
                    outcome = error
                cluster.settle()
                yield name, outcome if cluster.leader is leader else Failed("the leader changed")


def summary(names: Sequence[str], figures: Figures) -> list[Any]:
    """Return a row for each workload, with the ratio over the rounds that both completed."""
    rows = []
    for name in names:
        runs = {system: found for (workload, system), found in figures.items() if workload == name}
        row: dict[str, Any] = {"workload": name, "unit": UNITS[WORKLOADS[name].figure]}
        row |= {system: spread(found.values()) for system, found in runs.items()}
        ours, theirs = runs.get("ours", {}), runs.get("peer", {})
        if paired := sorted(ours.keys() & theirs.keys()):
            row |= paired_ratio([ours[n] for n in paired], [theirs[n] for n in paired])
        rows.append(row)
    return rows


def complete_rates(figures: Figures, rounds: int) -> Iterator[list[float]]:
    """Yield the rates of the throughput workloads that succeeded in every round."""
    for (name, _), found in figures.items():
        if WORKLOADS[name].figure == "per_s" and len(found) == rounds:
            yield list(found.values())


def consul_version() -> str | None:
    if not shutil.which("consul"):
        return None
    return subprocess.check_output(["consul", "version"], text=True).splitlines()[0]


def plot(peer: str, path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Draw how many times as fast as the peer each workload is."""
    groups = {}
    for row in (row for row in rows if "ratio" in row):
        speed = row["ratio"] if row["unit"] == UNITS["per_s"] else 1 / row["ratio"]
        groups[row["workload"].replace("-", "\n")] = {"ours": speed}
    title = f"Speed beside {peer}"
    draw_charts(path, Bars(groups, title, "times as fast; below 1 is slower"))
