"""Measures how long a server needs to catch up after an outage, compared with etcd.

One of three servers is killed. The others accept writes to 1,000 keys, and the server is then
restarted. The time runs from the start of its process until it reports that it is ready. Our server
also compares its state with the others' before it does so.
"""

from __future__ import annotations

import argparse
import os
import signal
from time import perf_counter
from typing import Any

import trio

from benchmarks.peers.etcd_server import describe_etcd
from benchmarks.peers.hints import report_missing
from benchmarks.raft import store
from benchmarks.raft.calls import ETCD, missing_peers
from benchmarks.show import RATIO_HEADING, finish, paired_ratio, parser_for, spread
from quorum._cli.bench_harness.cluster import Failed, Program, open_cluster
from quorum._cli.bench_harness.show import Progress

CALLERS = 256
CATCH_UP_SECONDS_MAX = 300
COLUMNS = {
    "writes": "missed writes",
    "quorum": "quorum, seconds",
    "etcd": "etcd, seconds",
    "ratio_cell": RATIO_HEADING,
}


def main(argv: list[str] | None = None) -> None:
    """Measure, and print the table."""
    parser = parser_for(__doc__)
    parser.add_argument("--writes", type=int, default=100_000, help="during the outage")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(argv)
    if options.quick:
        options.writes, options.runs = CALLERS, 1
    programs, note = [store.PROGRAM], ""
    if "etcd" in missing_peers():
        report_missing("etcd")
    else:
        programs.append(ETCD)
        note = f"The ratio is etcd's time divided by ours. {describe_etcd()}"
    finish("catch_up", [trio.run(measure, programs, options)], COLUMNS, options, note=note)


async def measure(programs: list[Program], options: argparse.Namespace) -> dict[str, Any]:
    """Run the programs in turn, and return the table's row."""
    seconds: dict[str, list[float]] = {program.name: [] for program in programs}
    progress = Progress(options.runs * len(programs))
    for run in range(options.runs):
        for program in reversed(programs) if run % 2 else programs:
            progress.step(f"{program.name}: run {run + 1}")
            seconds[program.name].append(await catch_up(program, options.writes))
    progress.close()
    row = {"writes": options.writes} | {name: spread(runs) for name, runs in seconds.items()}
    if ETCD in programs:
        row |= paired_ratio(seconds["etcd"], seconds["quorum"])
    return row


async def catch_up(program: Program, writes: int) -> float:
    """Return the seconds until a follower is ready that has missed at least `writes` writes."""
    async with open_cluster(program) as cluster:
        follower = await cluster.node_at("follower")
        cluster.nodes.remove(follower)
        os.killpg(follower.process.pid, signal.SIGKILL)
        while writes > 0:
            result = await cluster.measure("load", c=CALLERS, call=store.PUT, warm=0, secs=0.25)
            writes -= result["ops"] + CALLERS  # the calls in flight at the end are not counted
        began = perf_counter()
        with trio.move_on_after(CATCH_UP_SECONDS_MAX):
            await cluster.restart(follower)
            answer = await follower.ask("catch_up")
            # etcd's node reports its own time, so that starting our wrapper does not count.
            return float(answer.get("seconds", perf_counter() - began))
    raise Failed(f"{program.name} has not caught up within {CATCH_UP_SECONDS_MAX} s")
