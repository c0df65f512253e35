"""Measures durable write throughput by number of callers, with three processes on loopback.

    python -m benchmarks throughput [--against pysyncobj] [--callers 1,16,256] [--memory] [--plot F]

Callers run in a closed loop in the leader's process, each with one command in flight. A write
counts once it is acknowledged, that is, synced by a majority (or, with `--memory`, received by a
majority). Each cell uses a fresh cluster, and the programs take turns. Without a peer, the baseline
is a single caller. `many` means `propose_many` with 100 commands per call.
"""

from __future__ import annotations

import argparse
import statistics
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from benchmarks.raft.cluster import OURS, add_against
from benchmarks.show import finish, parser_for, spread
from quorum._cli.bench_harness.cluster import open_cluster
from quorum._cli.bench_harness.show import Bars, Progress, callers_text, draw_charts, numbers

MANY = 100
COLUMNS = {
    "program": "program",
    "callers": "callers",
    "size": "bytes",
    "many": "a call",
    "rate": "operations/s",
    "ratio": "ratio",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "cpu": "CPU ms/op",
}


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__, plot=True)
    add_against(parser)
    parser.add_argument("--callers", type=numbers, default=[1, 16, 256], help="comma-separated")
    parser.add_argument("--size", type=numbers, default=[128], help="command size in bytes")
    parser.add_argument("--nodes", type=int, default=3, help="servers in the cluster")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each run")
    parser.add_argument("--memory", action="store_true", help="write nothing to disk")
    options = parser.parse_args(argv)
    if options.quick:
        options.callers, options.runs, options.seconds = [4], 1, 0.3
    rows = summary(
        trio.run(measure, options),
        reference=options.against[0].name if options.against else None,
    )
    finish("throughput", rows, COLUMNS, options, note=note(options), plot=draw)


def cells(options: argparse.Namespace) -> list[tuple[int, int, int]]:
    """Return callers, size and commands per call for each cell. Peers skip the last one."""
    singly = [(callers, size, 1) for size in options.size for callers in options.callers]
    return [*singly, (min(16, options.callers[-1]), options.size[0], MANY)]


async def measure(options: argparse.Namespace) -> dict[tuple[Any, ...], list[dict[str, Any]]]:
    """Measure each cell in each run, alternating between the programs."""
    programs = [OURS, *options.against]
    todo = [
        (program, cell)
        for _ in range(options.runs)
        for cell in cells(options)
        for program in programs
        if cell[2] == 1 or program is OURS
    ]
    samples: defaultdict[tuple[Any, ...], list[dict[str, Any]]] = defaultdict(list)
    progress = Progress(len(todo))
    for program, (callers, size, many) in todo:
        progress.step(f"{program.name}, {callers_text(callers)} of {size} bytes")
        flags = ["--memory"] if options.memory else []
        async with open_cluster(program, nodes=options.nodes, options=flags) as cluster:
            load: dict[str, Any] = {"c": callers, "size": size, "warm": min(1.0, options.seconds)}
            if many > 1:
                load["many"] = many
            result = await cluster.measure("load", secs=options.seconds, **load)
        samples[program.name, callers, size, many].append(result)
    progress.close()
    return samples


def summary(
    samples: dict[tuple[Any, ...], list[dict[str, Any]]], *, reference: str | None
) -> list[dict[str, Any]]:
    """A row for each cell, with its ratio to the same cell of the reference."""
    medians = {key: statistics.median(r["ops_s"] for r in runs) for key, runs in samples.items()}
    rows = []
    for key, runs in samples.items():
        program, callers, size, many = key
        base = (reference, callers, size, 1) if reference else first_cell(samples, size)
        row = {"program": program, "callers": callers, "size": size, "many": many}
        row["rate"] = spread(run["ops_s"] for run in runs)
        row["median"] = medians[key]
        if base in medians and program != reference:
            row["ratio"] = medians[key] / medians[base]
        for name in ("p50_ms", "p99_ms"):
            row[name] = statistics.median(run[name] for run in runs)
        row["cpu"] = statistics.median(run["cpu_ms_per_op"] for run in runs)
        row["errors"] = sum(run["errs"] for run in runs)
        rows.append(row)
    return rows


def first_cell(samples: dict[tuple[Any, ...], Any], size: int) -> tuple[Any, ...]:
    """Return our cell with the fewest callers, which is the reference for batching."""
    return min((key for key in samples if key[2] == size and key[3] == 1), key=lambda key: key[1])


def note(options: argparse.Namespace) -> str:
    """Return the notes for the table."""
    stored = "held in memory" if options.memory else "synced by a majority before acknowledged"
    base = options.against[0].name if options.against else "our own fewest callers"
    lines = [f"ratio: to {base}, in this run; ours are {stored}"]
    if any(program.name == "pysyncobj" for program in options.against):
        lines.append("pysyncobj acknowledges what no disk has synced")
    return "; ".join(lines)


def draw(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Plot operations per second, grouped by the number of callers."""
    groups: defaultdict[str, dict[str, float]] = defaultdict(dict)
    for row in rows:
        of = f"{callers_text(row['callers'])}, {row['size']} B"
        if row["many"] > 1:
            of += f"\n{row['many']} in each call"
        groups[of][row["program"]] = row["median"]
    draw_charts(path, Bars(groups, "Acknowledged operations per second", "ops/s"))


if __name__ == "__main__":
    main()
