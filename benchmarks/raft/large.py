"""Measures snapshot time, restart time, and lookup latency during a backup, for large states.

    python -m benchmarks large [object | registry]

`object` fills one replicated dict with a million numbers and another with 300,000 records. A
follower takes a snapshot, is killed, and counts as recovered once it serves a linearizable read.

`registry` writes 100,000 instances with one check each through `/v1/txn`, and does the same with
Consul if it is installed. A killed server counts as recovered once it has applied a later write.

Each figure comes from a single run, and lower is better.
"""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median
from typing import Any

import trio

from benchmarks.agent import cluster as agents
from benchmarks.peers.hints import report_missing
from benchmarks.raft import store
from benchmarks.show import finish, parser_for
from quorum._cli.bench_harness.cluster import Failed, open_cluster
from quorum._cli.bench_harness.show import Columns, Progress, duration_text

PER_COMMAND = 2000
PER_NODE, PER_SERVICE, PER_TRANSACTION = 100, 10, 25
WRITERS = 4
LOOKUPS_MIN = 5
COLUMNS = Columns(
    {"figure": "figure", "ours": "ours", "Consul": "Consul", "ratio": "ours / Consul"},
    {"figure": 64, "ours": 6},
)
Rows = Iterator[dict[str, Any]]


def main(argv: list[str] | None = None) -> None:
    """Measure, and print the rows of each state as they come."""
    parser = parser_for(__doc__)
    parser.add_argument("what", nargs="?", choices=("object", "registry"), help="default: both")
    parser.add_argument("--numbers", type=int, default=1_000_000)
    parser.add_argument("--records", type=int, default=300_000)
    parser.add_argument("--instances", type=int, default=100_000, help=f"a multiple of {PER_NODE}")
    options = parser.parse_args(argv)
    if options.quick:
        options.numbers, options.records, options.instances = 1000, 300, WRITERS * PER_NODE
    parts: list[Callable[[Progress], Rows]] = []
    if options.what != "registry":
        parts += [
            partial(object_rows, kind, vars(options)[kind]) for kind in ("numbers", "records")
        ]
    if options.what != "object":
        parts.append(partial(registry_rows, max(1, options.instances // PER_NODE)))
    has_consul = options.what != "object" and shutil.which("consul") is not None
    seconds = 0.0 if options.what == "registry" else (options.numbers + options.records) * 4e-5
    if options.what != "object":
        seconds += (1 + has_consul) * options.instances * 1.5e-3
    print(f"This takes about {duration_text(20 + seconds)}.", file=sys.stderr)
    rows, progress = [], Progress(len(parts) + has_consul)
    if not options.json:
        progress.print(COLUMNS.head())
    for part in parts:
        for row in part(progress):
            rows.append(row)
            if not options.json:
                progress.print(COLUMNS.line(row))
    progress.close()
    finish("large", rows, None, options)


def object_rows(what: str, count: int, progress: Progress) -> Rows:
    progress.step(f"{count:,} {what}")
    for figure, value in trio.run(measure_object, what, count).items():
        yield {"figure": f"{count:,} {what}: {figure}", "ours": value}


async def measure_object(what: str, count: int) -> dict[str, float]:
    """Return the seconds of a snapshot and of a restart of a follower."""
    async with open_cluster(store.PROGRAM) as cluster:
        for start in range(0, count, PER_COMMAND):
            stop = min(start + PER_COMMAND, count)
            await cluster.leader.ask("call", call=f"fill({what!r}, {start}, {stop})")
        follower = await cluster.node_at("follower")
        await follower.ask("call", call="size()")
        begun = time.perf_counter()
        await follower.ask("snapshot")
        snapshot = time.perf_counter() - begun
        follower.process.kill()
        await follower.process.wait()
        begun = time.perf_counter()
        await cluster.restart(follower)
        if (await follower.ask("call", call="size()"))["result"] != str(count):
            raise Failed(f"the restarted server lacks some of the {what}")
        return {"snapshot, s": snapshot, "a killed server is back, s": time.perf_counter() - begun}


def registry_rows(nodes: int, progress: Progress) -> Rows:
    systems: dict[str, agents.Command] = {"ours": agents.our_command}
    if shutil.which("consul"):
        systems["Consul"] = agents.consul_command
    else:
        report_missing("Consul")
    found = {}
    for name, command in systems.items():
        progress.step(f"{name}: {nodes * PER_NODE:,} instances")
        with agents.open_cluster(command, agents.Sizes(0, 0, 0, 0), acl=False) as cluster:
            found[name] = measure_registry(cluster, nodes)
    for figure, ours in found["ours"].items():
        row = {"figure": f"{nodes * PER_NODE:,} instances: {figure}", "ours": ours}
        if "Consul" in found:
            row |= {"Consul": found["Consul"][figure], "ratio": ours / found["Consul"][figure]}
        yield row


def measure_registry(cluster: agents.Cluster, nodes: int) -> dict[str, float]:
    """Fill a registry, restart a follower, and look services up while the leader saves it."""
    services = nodes * PER_NODE // PER_SERVICE
    begun = time.perf_counter()
    pool = ThreadPoolExecutor(WRITERS)
    try:
        list(pool.map(partial(fill_node, cluster, services), range(nodes)))
    finally:
        pool.shutdown(cancel_futures=True)
    figures = {"written, s": time.perf_counter() - begun}
    cluster.settle()
    catch_up(cluster, cluster.follower)
    begun = time.perf_counter()
    cluster.restart(cluster.follower)
    catch_up(cluster, cluster.follower)
    look_up(cluster, cluster.follower, services - 1, "stale")
    figures["a killed server is back, s"] = time.perf_counter() - begun
    cluster.settle()
    taken: list[float] = []
    with ThreadPoolExecutor(1) as pool:
        begun = time.perf_counter()
        saving = pool.submit(cluster.fetch, cluster.leader, "snapshot")
        while len(taken) < LOOKUPS_MIN or not saving.done():
            taken.append(look_up(cluster, cluster.leader, len(taken) % services, "consistent"))
            time.sleep(0.01)
        saving.result()
    return figures | {
        "saved, s": time.perf_counter() - begun,
        "median lookup while it is saved, ms": median(taken),
        "slowest lookup while it is saved, ms": max(taken),
    }


def fill_node(cluster: agents.Cluster, services: int, number: int) -> None:
    """Register a node with its instances. A write is repeated if an election interrupts it."""

    def write(path: str, body: Any) -> None:
        cluster.wait(f"a write to {path}", partial(cluster.ask, cluster.leader, path, body))

    node, address = f"node-{number}", f"127.1.{number // 250 % 250}.{number % 250 + 1}"
    write("catalog/register", {"Node": node, "Address": address})
    for start in range(number * PER_NODE, (number + 1) * PER_NODE, PER_TRANSACTION):
        instances = range(start, start + PER_TRANSACTION)
        write(
            "txn",
            [step for instance in instances for step in steps(node, instance % services, instance)],
        )


def steps(node: str, service: int, number: int) -> Iterator[dict[str, Any]]:
    """Yield the steps of a transaction that register an instance and its check."""
    name = f"service-{service}-{number}"
    instance = {"ID": name, "Service": f"service-{service}", "Port": 1024 + number % 60_000}
    instance |= {"Tags": ["v1", "eu" if number % 2 else "us"], "Meta": {"build": str(number % 7)}}
    yield {"Service": {"Verb": "set", "Node": node, "Service": instance}}
    check = {"CheckID": f"service:{name}", "Name": "alive", "Status": "passing", "ServiceID": name}
    yield {"Check": {"Verb": "set", "Check": {"Node": node, **check}}}


def catch_up(cluster: agents.Cluster, node: agents.Node) -> None:
    """Write a key, and wait until a follower answers a stale read of it from its own copy."""
    key = f"kv/mark-{time.monotonic_ns()}"
    cluster.wait("a write", partial(cluster.ask, cluster.leader, key, 1))
    # A key's index would not do: ours counts calls, and several calls can share an entry.
    index = int(cluster.ask(cluster.leader, "agent/self")["Stats"]["raft"]["applied_index"])

    def has_applied() -> bool:
        """A server that has just started passes even stale reads on to the leader."""
        time.sleep(0.1)
        headers, _ = cluster.fetch(node, f"{key}?stale")
        raft = cluster.ask(node, "agent/self")["Stats"].get("raft", {})
        is_own = headers["X-Consul-LastContact"] != "0" or raft.get("state") == "Leader"
        return bool(is_own) and int(raft.get("applied_index") or 0) >= index

    cluster.wait(f"{node.name} to catch up", has_applied)


def look_up(cluster: agents.Cluster, node: agents.Node, service: int, mode: str) -> float:
    """Return the milliseconds of a lookup, whose answer must have all instances."""
    begun = time.perf_counter()
    found = cluster.ask(node, f"health/service/service-{service}?passing&{mode}")
    if len(found) != PER_SERVICE:
        raise Failed(f"{node.name} has {len(found)} of the instances of service-{service}")
    return (time.perf_counter() - begun) * 1e3
