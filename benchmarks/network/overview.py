"""Latency across regions and zones, compared with etcd and with the physical limit.

    python -m benchmarks network    # all rows, in about four minutes

Three machines each run a server: the `leader`, and the followers `near` and `far`. They are private
network namespaces, so no packet leaves your computer. Every sync is replaced with a pause of 3 ms.

    regions    round trips of 30 ms from the leader to near, 70 ms to far, and 80 ms between those
    zones      round trips of 2 ms

Callers use asyncio, and take one of three routes:

    embedded   in the server's process; for etcd, the same as `local`
    local      a client of the server on its own machine, like a worker of `quorum serve`
    leader     a client of the leader

Calls arrive on a random schedule, which is the same for both systems, and latency counts from the
scheduled time. `watch` lasts from a write on the leader's machine until a watch shows that value or
a later one. `first write` includes connecting a new client. The limit is the time that packets and
one sync need on that route. Both systems have their default settings, and only ours encrypts.
"""

from __future__ import annotations

import argparse
import sys
from itertools import chain
from statistics import median, quantiles
from typing import Any, Final

from attrs import asdict

from benchmarks.network.delays import obstacle
from benchmarks.network.trial import Samples, Trial
from benchmarks.network.workloads import NETWORKS, WORKLOADS, Workload
from benchmarks.peers.etcd_server import describe_etcd
from benchmarks.peers.hints import report_missing
from benchmarks.raft.calls import missing_peers
from benchmarks.show import RATIO_HEADING, drift_note, finish, paired_ratio, parser_for
from quorum._cli.bench_harness.cluster import Failed

NEEDS: Final = (
    "This benchmark needs Linux 5.19 or newer on x86-64 or ARM64, `unshare`, `ip` (iproute2),\n"
    "access to /dev/net/tun, and either root or unprivileged user namespaces."
)
P99_SAMPLES_MIN: Final = 100
COLUMNS: Final = {
    "network": "network",
    "call": "call",
    "machine": "machine",
    "route": "route",
    "rate": "per second",
    "limit_ms": "limit",
    "quorum_p50_ms": "quorum",
    "quorum_p99_ms": "quorum p99",
    "etcd_p50_ms": "etcd",
    "etcd_p99_ms": "etcd p99",
    "ratio_cell": RATIO_HEADING,
}


def main(argv: list[str] | None = None) -> None:
    """Measure, and print the table."""
    options = parse_options(argv)
    if problem := obstacle():
        raise Failed(f"{problem}\n{NEEDS}")
    systems, note = ["quorum"], "Times are medians and 99th percentiles (p99), in milliseconds."
    if "etcd" in missing_peers():
        report_missing("etcd")
    else:
        systems.append("etcd")
        note += f" The ratio is etcd's median divided by ours. {describe_etcd()}"
    print("A default run with etcd takes about four minutes.", file=sys.stderr)
    samples: Samples = {}
    for network in NETWORKS:
        if names := [workload.name for workload in options.rows if workload.network == network]:
            samples |= Trial(network, names, systems, options.runs, options.seconds).run()
    rows = [summary(workload, samples[workload.name]) for workload in options.rows]
    drift = drift_note(
        [1 / median(run) for run in runs] for row in samples.values() for runs in row.values()
    )
    finish("network", rows, COLUMNS, options, note=f"{note}\n\n{drift}")


def parse_options(argv: list[str] | None) -> argparse.Namespace:
    parser = parser_for(f"{__doc__}\n{NEEDS}")
    parser.add_argument(
        "--rows", type=matching, default="", help="only rows with this text, such as 'write near'"
    )
    parser.add_argument("--runs", type=int, default=4, help="the number of rounds")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of most runs")
    options = parser.parse_args(argv)
    if options.quick:
        options.runs, options.seconds = 1, 0.1
    return options


def matching(text: str) -> list[Workload]:
    """Read the option `--rows`."""
    if found := [workload for workload in WORKLOADS if text in workload.name]:
        return found
    names = ", ".join(workload.name for workload in WORKLOADS)
    raise argparse.ArgumentTypeError(f"no row contains {text!r}; the rows are: {names}")


def summary(workload: Workload, samples: dict[str, list[list[float]]]) -> dict[str, Any]:
    """Return a row with the percentiles of all rounds, and the ratio of each round's medians."""
    row = asdict(workload) | {"limit_ms": round(workload.limit_ms)}
    for system, runs in samples.items():
        latencies = list(chain.from_iterable(runs))
        row[f"{system}_p50_ms"] = median(latencies)
        if len(latencies) >= P99_SAMPLES_MIN:
            row[f"{system}_p99_ms"] = quantiles(latencies, n=100, method="inclusive")[-1]
    if "etcd" in samples:
        ours, theirs = ([median(run) for run in samples[system]] for system in ("quorum", "etcd"))
        row |= paired_ratio(theirs, ours)
    return row
