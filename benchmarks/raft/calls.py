"""Compares `do` and `read` from asyncio with etcd and PySyncObj.

    python -m benchmarks                           # the main rows, in at most five minutes
    python -m benchmarks --only do,read,propose    # all rows
    python -m benchmarks --secret                  # the cost of encryption

Three durable servers on loopback replicate a prefilled dict of 1,000 orders
(`benchmarks.raft.orders`). A cluster secret encrypts their connections; the peers and `propose` run
unencrypted. In the rows marked `small`, the dict holds 150 orders, few enough for the servers to
compute its digest after a write. The peers still write all 1,000 keys in those rows. The row marked
`new` measures the first calls to an empty cluster, about 30 of which are followed by a digest.

Each caller has one call in flight, and runs in the leader's process, a follower's process, or a
client connected to the leader. In the `client processes` rows, each caller is a separate process,
like a web worker, with two per server. It is given only that server's address, and stays there in
both systems. `propose` is the layer below `do`: it sends bytes from trio to an empty state machine.

Two rows run three workers under `quorum serve`, one of which pauses between calls. Their throughput
excludes the pauses. That worker calls the follower on its machine, whereas etcd's client calls the
leader. In `busy application`, the worker on the leader's machine is CPU-bound.

Each round runs every row and every system once, so that changes in the machine's speed affect all
of them alike. Each run starts a new cluster. Only one cluster runs at a time, because even an idle
peer can use a lot of CPU. The ratio is the geometric mean over the rounds; more `--runs` narrow its
interval.

A peer is measured if it is installed. To measure a class of your own, use `quorum bench`.
"""

from __future__ import annotations

import argparse
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from itertools import groupby
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import trio
from attrs import evolve, frozen

from benchmarks.peers.etcd_server import describe_etcd, find_etcd
from benchmarks.peers.hints import report_missing
from benchmarks.raft import store
from benchmarks.raft.cluster import OURS, go_peer, python_peer
from benchmarks.show import (
    RATIO_HEADING,
    drift_note,
    finish,
    machine,
    paired_ratio,
    parser_for,
    spread,
)
from quorum._cli.bench_harness.cluster import Cluster, Program, open_cluster
from quorum._cli.bench_harness.show import (
    Bars,
    Progress,
    callers_text,
    draw_charts,
    duration_text,
    numbers,
)
from quorumkit._tls.secret import FILE_VARIABLE, new_secret

ETCD = Program("etcd", (sys.executable, "-m", "benchmarks.peers.etcd_node"))
WARM_UP = 0.5
"""The time before each measurement, as a part of it."""
SMALL_WARM_UP = 1.0
"""The same for a small state, whose first calls are each followed by a digest."""
ROUNDS = 6
SECONDS_MAX = 300
"""Without `--runs`, a slow machine runs fewer than `ROUNDS` rounds, to finish within this time."""
ROUND_MARGIN = 1.25
"""A round begins only if there is time for this multiple of the longest round so far."""
MAIN_ROUTES = {
    "do at the leader",
    "do through connect",
    "do through connect, new",
    "do, client processes",
    "do, busy application",
    "read through connect",
}
CLIENT_PROCESSES = 6
"""The number of processes in the rows of `client processes`."""
PROPOSAL_BYTES = 128
"""The size of a command in the row `propose`."""
HEADING = (
    "Three servers on this machine, which fsync each write. `do` and `read` are encrypted; peers\n"
    "and `propose` are not. `--help` explains the rows."
)
COLUMNS = {
    "path": "call",
    "callers": "callers",
    "ours": "quorum, per second",
    "p50_ms": "median ms",
    "p99_ms": "p99 ms",
    "peer": "peer",
    "peer_rate": "per second",
    "ratio_cell": RATIO_HEADING,
}
NOTES = {
    "etcd": "etcd has its default settings, and the client aetcd for asyncio. In the rows with "
    "pauses and with a busy application, the rate leaves the caller's pauses of 10 ms out.",
    "PySyncObj": "PySyncObj acknowledges writes without a sync, and has no linearizable reads. It "
    "is called from asyncio and keeps the same dict. Each row has the faster of two tuned "
    "settings, with and without batches.",
    "hashicorp": "hashicorp is hashicorp/raft with raft-wal, whose callers are goroutines.",
}
LABELS = {"PySyncObj": "PySyncObj, which does not sync"}
"""A plot may be shown without the notes."""
Runs = list[dict[str, Any]]
Results = dict[tuple[str, int, int], Runs]
"""The run of each round, by route name, index in `Route.sides` and number of callers."""


@frozen
class Side:
    """One program in a row: where its callers are, and which order they get."""

    program: Program
    at: str
    order: Mapping[str, Any]


@frozen
class Route:
    """A way to call us, and the ways of one peer to do the same, of which the fastest counts."""

    name: str
    ours: Side
    theirs: Sequence[Side]
    is_busy: bool = False
    """Whether the worker on the leader's machine computes meanwhile."""
    records: int = len(store.KEYS)
    """How many keys are written before the measurement."""
    warm_up: float = WARM_UP

    @property
    def sides(self) -> Sequence[Side]:
        """Our side, followed by the peer's."""
        return self.ours, *self.theirs

    def is_chosen(self, options: argparse.Namespace) -> bool:
        """Return whether the command line selects this route."""
        if not (options.only or options.rows):
            return self.name in MAIN_ROUTES
        return self.name.startswith(tuple(options.only) or "") and options.rows in self.name

    def callers(self, options: argparse.Namespace) -> list[int]:
        """Return the number of callers in each row of this route."""
        if self.ours.at == "clients":
            return [2 if options.quick else CLIENT_PROCESSES]
        order = self.ours.order
        is_single = order["cmd"] == "pause" or order.get("call") == store.PUT_FEW
        return [1] if is_single else list(options.callers)


def main(argv: list[str] | None = None) -> None:
    """Measure, and print the table."""
    options = parse_options(argv)
    chosen = [route for route in routes() if route.is_chosen(options)]
    chosen = list(map(beside_itself, chosen)) if options.secret else without_missing_peers(chosen)
    with TemporaryDirectory() as folder:
        file = Path(folder, "site.key")
        file.touch(mode=0o600)
        file.write_text(new_secret())
        report([with_secret(route, file) for route in chosen], options)


def without_missing_peers(chosen: Sequence[Route]) -> list[Route]:
    """Return the routes with only the installed peers, and say how to install the others."""
    missing = missing_peers() & {side.program.name for route in chosen for side in route.theirs}
    for peer in sorted(missing):
        report_missing(peer)
    return [
        evolve(route, theirs=[side for side in route.theirs if side.program.name not in missing])
        for route in chosen
    ]


def with_secret(route: Route, file: Path) -> Route:
    """Return a route whose servers and clients have the secret in this file."""
    program = route.ours.program
    closed = evolve(program, argv=("env", f"{FILE_VARIABLE}={file}", *program.argv))
    return evolve(route, ours=evolve(route.ours, program=closed))


def beside_itself(route: Route) -> Route:
    """Return a route whose peer is our own side without a secret."""
    plain = evolve(route.ours.program, name="no secret")
    return evolve(route, theirs=[evolve(route.ours, program=plain)])


def report(chosen: Sequence[Route], options: argparse.Namespace) -> None:
    """Measure these routes, and print the table."""
    if not options.runs:
        print(f"This takes at most {duration_text(SECONDS_MAX)}.", file=sys.stderr)
    print(machine(), file=sys.stderr)
    results = trio.run(measure, chosen, options)
    rows = [summary(route, n, results) for route in chosen for n in route.callers(options)]
    peers = {row.get("peer") for row in rows}
    note = " ".join(text for peer, text in NOTES.items() if peer in peers)
    if "etcd" in peers:
        note = f"{describe_etcd()} {note}"
    drift = drift_note([run["ops_s"] for run in runs] for runs in results.values())
    note = f"{note}\n\n{drift}".lstrip()
    finish("calls", rows, COLUMNS, options, heading=HEADING, note=note, plot=draw)


def parse_options(argv: list[str] | None) -> argparse.Namespace:
    parser = parser_for(__doc__, plot=True)
    parser.add_argument(
        "--only", type=lambda text: text.split(","), default=[], help="all rows of these calls"
    )
    parser.add_argument("--callers", type=numbers, default=[1, 256], help="comma-separated")
    parser.add_argument(
        "--secret", action="store_true", help="compare quorum with and without a secret"
    )
    parser.add_argument("--rows", default="", help="only the calls whose name has this text")
    parser.add_argument("--runs", type=int, help="the number of rounds, with no time limit")
    parser.add_argument("--seconds", type=float, default=0.5, help="duration of each run")
    options = parser.parse_args(argv)
    if not set(options.only) <= {"do", "read", "propose"}:
        parser.error("--only takes do, read and propose, with commas")
    if options.quick:
        options.callers, options.runs, options.seconds = [4], 1, 0.1
    return options


def missing_peers() -> set[str]:
    """Return the peers that cannot run here."""
    installed = {
        "etcd": find_spec("aetcd") and find_etcd(),
        "PySyncObj": find_spec("pysyncobj"),
        "hashicorp": Path(go_peer("hashicorp").argv[0]).exists(),
    }
    return {peer for peer, found in installed.items() if not found}


def routes() -> Iterator[Route]:
    """Yield the routes in the order of the table."""
    write, read = ({"cmd": cmd, "size": PROPOSAL_BYTES} for cmd in ("load", "lread"))
    put, get = ({"cmd": "load", "call": call} for call in (store.PUT, store.GET))
    worker = Program("quorum", (sys.executable, "-m", "benchmarks.raft.worker"))
    pause, period = {**write, "cmd": "pause"}, "--period=0.001"

    def pysyncobj(at: str, *flags: str) -> Side:
        return Side(
            python_peer("PySyncObj", "pysyncobj_node", *flags), at, {**write, "cmd": "store"}
        )

    def route(name: str, ours: Side, *theirs: Side) -> Route:
        return Route(name, ours, theirs)

    ours = partial(Side, store.PROGRAM)
    # These settings were the fastest of those with periods from 0.5 ms to 100 ms.
    at_leader = pysyncobj("leader", period), pysyncobj("leader", "--single")
    at_follower = pysyncobj("follower", period), pysyncobj("follower", "--single", period)
    yield route("do at the leader", ours("leader", put), *at_leader)
    yield route("do at a follower", ours("follower", put), *at_follower)
    yield route("do through connect", ours("client", put), Side(ETCD, "leader", write))
    few = {**put, "call": store.PUT_FEW}
    for small in (
        route("do at the leader, small", ours("leader", few), *at_leader),
        route("do through connect, small", ours("client", few), Side(ETCD, "leader", write)),
    ):
        yield evolve(small, records=store.FEW, warm_up=SMALL_WARM_UP)
    new = route("do through connect, new", ours("client", few), Side(ETCD, "leader", write))
    yield evolve(new, records=0, warm_up=0)
    yield route("do, client processes", ours("clients", put), Side(ETCD, "clients", write))
    pausing = Side(worker, "follower", pause), Side(ETCD, "client", pause)
    yield route("do, with pauses", *pausing)
    yield evolve(route("do, busy application", *pausing), is_busy=True)
    yield route("read at the leader", ours("leader", get))
    yield route("read at a follower", ours("follower", get))
    yield route("read through connect", ours("client", get), Side(ETCD, "leader", read))
    yield route("read, client processes", ours("clients", get), Side(ETCD, "clients", read))
    raw = [Side(program, "leader", write) for program in (OURS, go_peer("hashicorp"))]
    yield evolve(route("propose (raw, trio)", *raw), records=0)


async def measure(chosen: Sequence[Route], options: argparse.Namespace) -> Results:
    """Run every side of every route once per round."""
    turns = [(route, index) for route in chosen for index in range(len(route.sides))]
    rounds = options.runs or ROUNDS
    progress = Progress(rounds * sum(len(route.callers(options)) for route, _ in turns))
    results: Results = defaultdict(list)
    deadline, longest = trio.current_time() + SECONDS_MAX, 0.0
    for _ in range(rounds):
        began = trio.current_time()
        if not options.runs and began + ROUND_MARGIN * longest > deadline:
            break
        for route, index in turns:
            runs = await measure_side(route, route.sides[index], options, progress)
            for callers, run in zip(route.callers(options), runs, strict=True):
                results[route.name, index, callers].append(run)
        turns.reverse()  # so that a steady drift favours no row and no system
        longest = max(longest, trio.current_time() - began)
    progress.close()
    return results


async def measure_clients(cluster: Cluster, cmd: str, c: int, **fields: object) -> dict[str, Any]:
    """Run one caller in each of `c` clients, which are given the servers in turn.

    They stand for the workers of a web server, whose calls cannot share a batch. The result has the
    sum of their rates, and the medians of their latencies.
    """
    nodes = cluster.nodes
    clients = [await cluster.client_of(nodes[n % len(nodes)], n) for n in range(c)]
    for client in clients:
        await client.tell(cmd=cmd, c=1, **fields)
    results = [await client.hear("result") for client in clients]
    latencies = {key: median(result[key] for result in results) for key in ("p50_ms", "p99_ms")}
    return {"ops_s": sum(result["ops_s"] for result in results), **latencies}


async def measure_side(
    route: Route, side: Side, options: argparse.Namespace, progress: Progress
) -> Runs:
    """Start a cluster, and return one run for each number of callers."""
    results = []
    loop = {"warm": options.seconds * route.warm_up, "secs": options.seconds, **side.order}
    async with open_cluster(side.program) as cluster:
        if route.records:
            await fill(cluster, side, route.records)
        if route.is_busy:
            await cluster.leader.ask("handle", size=PROPOSAL_BYTES)
        run: Callable[..., Awaitable[dict[str, Any]]] = partial(cluster.measure, at=side.at)
        if side.at == "clients":
            run = partial(measure_clients, cluster)
        for callers in route.callers(options):
            progress.step(f"{side.program.name}: {route.name}, {callers_text(callers)}")
            results.append(await run(c=callers, **loop))
    return results


async def fill(cluster: Cluster, side: Side, records: int) -> None:
    """Write the first keys, with one caller for each."""
    cmd = "store" if side.order["cmd"] == "store" else "load"
    call = store.PUT_FEW if records == store.FEW else store.PUT
    await cluster.measure(cmd, c=records, call=call, size=PROPOSAL_BYTES, warm=0, secs=0)


def summary(route: Route, callers: int, results: Results) -> dict[str, Any]:
    """Return the medians of one row, and the ratio to the peer's best settings."""
    ours, *theirs = (results[route.name, index, callers] for index in range(len(route.sides)))
    row: dict[str, Any] = {"path": route.name, "callers": callers}
    row["ours"] = spread(run["ops_s"] for run in ours)
    row |= {key: median(run[key] for run in ours) for key in ("ops_s", "p50_ms", "p99_ms")}
    if theirs:
        best = max(([run["ops_s"] for run in runs] for runs in theirs), key=median)
        row |= {"peer": route.theirs[0].program.name, "peer_rate": median(best)}
        row |= paired_ratio([run["ops_s"] for run in ours], best)
    return row


def draw(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Draw a chart for each route."""
    charts = []
    for name, own in groupby(rows, lambda row: row["path"]):
        groups = {}
        for row in own:
            peer = {row["peer"]: row["peer_rate"]} if "peer" in row else {}
            peer = {LABELS.get(name, name): rate for name, rate in peer.items()}
            groups[callers_text(row["callers"])] = {"quorum": row["ops_s"], **peer}
        charts.append(Bars(groups, name, "calls per second"))
    draw_charts(path, *charts, columns=min(2, len(charts)))
