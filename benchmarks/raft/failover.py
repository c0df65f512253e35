"""Measures the write outage after the leader is killed, and leader stability under full load.

    python -m benchmarks failover [--trials 20] [--calm 600] [--against pysyncobj] [--plot F]
    python -m benchmarks failover --clients [--trials 3]

Each trial puts a fresh cluster with default settings under load, kills the leader with SIGKILL, and
measures the time until a survivor acknowledges a new write. The result is also shown relative to
the election timeout. Finally, 256 callers load another cluster for `--calm` seconds, during which
its term must not change.

`--clients` instead measures how long a client's writes and watches pause when the leader is killed,
frozen or partitioned, compared with etcd. This mode needs network namespaces.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from benchmarks.raft import client_pauses
from benchmarks.raft.cluster import OURS, add_against
from benchmarks.show import finish, parser_for
from quorum import Config
from quorum._cli.bench_harness.cluster import Cluster, Node, Program, open_cluster
from quorum._cli.bench_harness.show import Bars, Progress, draw_charts

COLUMNS = {
    "program": "program",
    "trials": "trials",
    "median": "median s",
    "worst": "worst s",
    "timeouts": "median / election timeout",
    "calm": "s of full load",
    "elections": "elections in it",
}
FAILOVER_SECONDS_MAX = 60.0


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__, plot=True)
    add_against(parser)
    parser.add_argument("--trials", type=int, help="20 by default; with --clients, 3")
    parser.add_argument("--clients", action="store_true", help="measure the pauses a client sees")
    parser.add_argument("--calm", type=float, default=60.0, help="seconds of full load")
    options = parser.parse_args(argv)
    if options.quick:
        options.trials, options.calm = 1, 0.3
    options.trials = options.trials or (3 if options.clients else 20)
    if options.clients:
        rows, note = client_pauses.measure(options.trials)
        finish("failover", rows, client_pauses.COLUMNS, options, note=note)
        return
    rows = trio.run(measure, options)
    finish("failover", rows, COLUMNS, options, plot=draw)


async def measure(options: argparse.Namespace) -> list[dict[str, Any]]:
    """Run the trials, alternating between the programs, then put ours under full load."""
    programs = [OURS, *options.against]
    taken: dict[str, list[float]] = {program.name: [] for program in programs}
    progress = Progress(options.trials * len(programs) + 1)
    for _ in range(options.trials):
        for program in programs:
            progress.step(f"{program.name}: kill the leader")
            taken[program.name].append(await failover(program, warm=0.3 if options.quick else 3.0))
    progress.step(f"full load for {options.calm:g} s")
    elections = await full_load(options.calm)
    progress.close()
    rows: list[dict[str, Any]] = [
        {
            "program": name,
            "trials": len(seconds),
            "median": statistics.median(seconds),
            "worst": max(seconds),
            "timeouts": statistics.median(seconds) / Config.lan().election_timeout,
            "seconds": [round(duration, 3) for duration in seconds],
        }
        for name, seconds in taken.items()
    ]
    rows[0] |= {"calm": options.calm, "elections": elections}
    return rows


async def failover(program: Program, *, warm: float) -> float:
    """Seconds from SIGKILL to the first write that a survivor acknowledges."""
    async with open_cluster(program) as cluster:
        await cluster.leader.tell(cmd="load", c=16, size=128, warm=0, secs=FAILOVER_SECONDS_MAX)
        await trio.sleep(warm)
        survivors = [node for node in cluster.nodes if node is not cluster.leader]
        for node in survivors:
            await node.tell(cmd="probe")
        await trio.sleep(min(1.0, warm))
        killed = time.time()
        cluster.leader.process.kill()
        with trio.fail_after(FAILOVER_SECONDS_MAX):
            return min(await first_success(survivors, after=killed)) - killed


async def first_success(survivors: Sequence[Node], *, after: float) -> list[float]:
    """Return the time of the first successful write; all processes share the clock."""
    found: list[float] = []

    async def listen(node: Node, scope: trio.CancelScope) -> None:
        while True:
            at = (await node.hear("ok"))["t"]
            if at > after:
                found.append(at)
                scope.cancel()

    async with trio.open_nursery() as nursery:
        for node in survivors:
            nursery.start_soon(listen, node, nursery.cancel_scope)
    return found


async def full_load(seconds: float) -> int:
    """Return the number of term changes under load without faults."""
    async with open_cluster(OURS) as cluster:
        before = await term(cluster)
        await cluster.measure("load", c=256, size=128, warm=0.2, secs=seconds)
        return await term(cluster) - before


async def term(cluster: Cluster) -> int:
    return int((await cluster.leader.ask("role"))["term"])


def draw(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Plot the median and the worst time."""
    groups = {row["program"]: {"median": row["median"], "worst": row["worst"]} for row in rows}
    draw_charts(path, Bars(groups, "SIGKILL of the leader to the next acknowledged write", "s"))


if __name__ == "__main__":
    main()
