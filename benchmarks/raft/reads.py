"""Measures linearizable read throughput on the leader, with ReadIndex and with a lease.

    python -m benchmarks reads [--callers 1,16,256] [--plot F]

Callers in the leader's process run read barriers in a closed loop; reading the state machine
afterwards is a plain function call. The baseline is ReadIndex, which needs one round of messages
per batch of readers. The same run also measures proposals, to show how much cheaper reads are than
writes.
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

COLUMNS = {
    "program": "program",
    "kind": "kind",
    "callers": "callers",
    "rate": "operations/s",
    "ratio": "ratio",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
}
KINDS: dict[str, tuple[str, dict[str, Any]]] = {
    "read": ("lread", {}),
    "read, lease": ("lread", {"lease": True}),
    "write": ("load", {}),
}


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__, plot=True)
    add_against(parser)
    parser.add_argument("--callers", type=numbers, default=[1, 16, 256], help="comma-separated")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0)
    options = parser.parse_args(argv)
    if options.quick:
        options.callers, options.runs, options.seconds = [4], 1, 0.2
    rows = summary(trio.run(measure, options))
    finish("reads", rows, COLUMNS, options, note="ratio: to `read` of quorum", plot=draw)


async def measure(options: argparse.Namespace) -> dict[tuple[str, str, int], list[dict[str, Any]]]:
    """Measure each kind of read for each number of callers, on a fresh cluster per run."""
    samples: defaultdict[tuple[str, str, int], list[dict[str, Any]]] = defaultdict(list)
    programs = [OURS, *options.against]
    progress = Progress(options.runs * len(programs) * len(options.callers) * len(KINDS))
    for _ in range(options.runs):
        for program in programs:
            ours = program is OURS
            async with open_cluster(program, options=["--lease"] if ours else []) as cluster:
                for callers in options.callers:
                    for kind, (command, more) in KINDS.items():
                        progress.step(f"{program.name}: {kind}, {callers_text(callers)}")
                        if more and not ours:
                            continue
                        load = {"c": callers, "size": 128, "warm": 0.2, **more}
                        result = await cluster.measure(command, secs=options.seconds, **load)
                        samples[program.name, kind, callers].append(result)
    progress.close()
    return samples


def summary(samples: Mapping[tuple[str, str, int], list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return a row for each measurement, with its ratio to our ReadIndex reads."""
    medians = {
        key: statistics.median(run["ops_s"] for run in runs) for key, runs in samples.items()
    }
    return [
        {
            "program": program,
            "kind": kind,
            "callers": callers,
            "rate": spread(run["ops_s"] for run in runs),
            "median": medians[program, kind, callers],
            "ratio": medians[program, kind, callers] / medians[OURS.name, "read", callers],
            "p50_ms": statistics.median(run["p50_ms"] for run in runs),
            "p99_ms": statistics.median(run["p99_ms"] for run in runs),
        }
        for (program, kind, callers), runs in samples.items()
    ]


def draw(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Draw a chart for each kind of operation, because their rates are far apart."""
    kinds: dict[str, dict[str, dict[str, float]]] = {kind: defaultdict(dict) for kind in KINDS}
    for row in rows:
        kinds[row["kind"]][callers_text(row["callers"])][row["program"]] = row["median"]
    draw_charts(path, *(Bars(groups, kind, "per second") for kind, groups in kinds.items()))


if __name__ == "__main__":
    main()
