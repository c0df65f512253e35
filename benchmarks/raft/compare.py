"""Writes and reads per second, compared with hashicorp/raft, on this machine.

    benchmarks/peers/build hashicorp && python -m benchmarks compare

Three processes on loopback commit durable 128-byte commands from callers in the leader's process.
Each run starts a fresh cluster per program, and the programs take turns on each workload.
hashicorp/raft has no lease reads, so ours are compared with its ordinary linearizable reads.
"""

from __future__ import annotations

import argparse
from collections import defaultdict
from contextlib import AsyncExitStack
from statistics import median
from typing import Any, TypeAlias

import trio

from benchmarks.raft.cluster import OURS, add_against, parse_peer
from benchmarks.raft.reads import KINDS
from benchmarks.show import finish, parser_for, spread
from quorum._cli.bench_harness.cluster import Program, open_cluster
from quorum._cli.bench_harness.show import Progress, callers_text

WORKLOADS = [
    *[("read", callers) for callers in (1, 16, 256)],
    *[("read, lease", callers) for callers in (1, 256)],
    *[("write", callers) for callers in (1, 16, 256, 1024)],
]
COLUMNS = {
    "kind": "workload",
    "callers": "callers",
    "ours": "quorum, per second",
    "peer": "peer",
    "theirs": "peer, per second",
    "ratio": "ratio",
}
Rates: TypeAlias = dict[tuple[Program, str, int], list[float]]


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    add_against(parser)
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each workload")
    options = parser.parse_args(argv)
    note = ""
    if options.quick:
        options.runs, options.seconds = 1, 0.05
    elif not options.against:
        try:
            options.against = [parse_peer("hashicorp")]
        except argparse.ArgumentTypeError as error:
            note = f"There is no comparison: {error}"
    rows = summary(trio.run(measure, options), options.against)
    finish("compare", rows, COLUMNS, options, note=note)


async def measure(options: argparse.Namespace) -> Rates:
    """Return the operations per second of each run, by program and workload."""
    rates: Rates = defaultdict(list)
    progress = Progress(options.runs * len(WORKLOADS))
    load = {"size": 128, "warm": options.seconds / 4, "secs": options.seconds}
    for _ in range(options.runs):
        async with AsyncExitStack() as stack:
            clusters = {}
            for program in (OURS, *options.against):
                opening = open_cluster(program, options=["--lease"] if program is OURS else [])
                clusters[program] = await stack.enter_async_context(opening)
            for kind, callers in WORKLOADS:
                progress.step(f"{kind}, {callers_text(callers)}")
                command, lease = KINDS[kind]
                for program in [OURS] if lease else clusters:
                    result = await clusters[program].measure(command, c=callers, **load, **lease)
                    rates[program, kind, callers].append(result["ops_s"])
    progress.close()
    return rates


def summary(rates: Rates, peers: list[Program]) -> list[dict[str, Any]]:
    """Return a row for each peer and workload, with the ratio of the medians."""
    rows = []
    for peer in peers or [OURS]:
        for kind, callers in WORKLOADS:
            ours = rates[OURS, kind, callers]
            row = {"kind": kind, "callers": callers, "ours": spread(ours)}
            if peer is not OURS:
                theirs = rates[peer, kind.removesuffix(", lease"), callers]
                ratio = median(ours) / median(theirs) if median(theirs) else None
                row |= {"peer": peer.name, "theirs": spread(theirs), "ratio": ratio}
            rows.append(row)
    return rows
