"""`python -m benchmarks NAME` runs one benchmark; add `--help` for its options."""

from __future__ import annotations

import importlib
import signal
import sys
from pathlib import Path

from benchmarks.peers.hints import PIP_INSTALL
from benchmarks.show import busy_warning
from quorum._cli.bench_harness.cluster import Failed
from quorumkit._errors import first_error

BENCHMARKS = {
    "calls": "`do` and `read` from asyncio, compared with etcd and PySyncObj (the default)",
    "network": "latency across regions and zones, compared with etcd and the physical limit",
    "compare": "raw proposals and read barriers, compared with hashicorp/raft",
    "throughput": "durable write throughput by concurrency and command size",
    "latency": "latency of one caller, compared with a bare fsync and a bare round trip",
    "reads": "read throughput: ReadIndex and lease reads",
    "failover": "failover time of a killed leader; with --clients, also a frozen or isolated one",
    "overload": "twice the calls that a class or a registry can answer: goodput and outcomes",
    "watch_cost": "the memory and CPU time that a watch costs the servers, compared with etcd",
    "watch_failover": "recovery of thousands of watches or subscriptions from a killed leader",
    "catch_up": "the time until a server is ready after an outage, compared with etcd",
    "large": "large states: snapshot, restart, and lookups during a backup, compared with Consul",
    "tables": "a large table: pagination, counts, writes and memory, across releases",
    "sqlite": "replicated SQLite compared with dqlite, a plain file and PostgreSQL",
    "gossip": "gossip libraries on real sockets: joins, events, crashes, pauses and idle cost",
    "gossip_services": "serverless agents: convergence time and traffic",
    "registry": "the registry: discovery, blocking queries, size, cache and key-value throughput",
    "eviction": "the time to evict a killed worker: gossip compared with a `KeptTable`",
    "providers": "the cost of 1,000 or more providers without agents, compared with etcd's leases",
    "consul": "the registry compared with Consul, through its HTTP API and DNS",
    "subscribers": "update latency and traffic of a large service, compared with Consul",
    "balancer": "the load balancer: overhead, and latency and failures compared with round robin",
    "wan": "two data centres: forwarding, failover and idle traffic",
    "report": "regenerate the tables in benchmarks/results.md",
    "publish": "copy the recorded results to the README, the performance page and their chart",
}
MODULES = {
    "network": "network.overview",
    "sqlite": "sqlite.database",
    "gossip": "gossip.membership",
    "registry": "registry.overview",
}
"""The benchmarks that are named after their directory. All others are named after their file."""


def main() -> int:
    """Run the named benchmark."""
    name, *arguments = sys.argv[1:] or ["calls"]
    if name in {"-h", "--help"}:
        print(usage())
        return 0
    if name.startswith("-"):
        name, arguments = "calls", sys.argv[1:]
    if name not in BENCHMARKS:
        print(f"error: there is no benchmark {name!r}\n\n{usage()}", file=sys.stderr)
        return 2
    sys.argv[0] = f"python -m benchmarks {name}"
    if not {"-h", "--help"}.intersection(arguments):
        print(f"{name}: {BENCHMARKS[name]}", file=sys.stderr)
        if warning := busy_warning():
            print(warning, file=sys.stderr)
    status = 0
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # tidy up too
    try:
        importlib.import_module(module_of(name)).main(arguments)
    except* KeyboardInterrupt:
        print("\ninterrupted", file=sys.stderr)
        status = 128 + signal.SIGINT
    except* Failed as errors:
        print(f"error: {first_error(errors)}", file=sys.stderr)
        status = 1
    except* ModuleNotFoundError as errors:
        advice = f"run `{PIP_INSTALL} -r tests/environment.txt`"
        print(f"error: {first_error(errors)}: {advice}", file=sys.stderr)
        status = 1
    return status


def module_of(name: str) -> str:
    """Return the full name of the module that has this benchmark."""
    if name in MODULES:
        return f"benchmarks.{MODULES[name]}"
    folder = Path(__file__).parent
    (file,) = folder.rglob(f"{name}.py")
    return ".".join(file.relative_to(folder.parent).with_suffix("").parts)


def usage() -> str:
    """Return the command line, and the list of benchmarks."""
    width = max(map(len, BENCHMARKS)) + 2
    lines = [f"  {name:<{width}}{what}" for name, what in BENCHMARKS.items()]
    return "\n".join(["python -m benchmarks [NAME] [--quick] [--json] [--help]\n", *lines])


if __name__ == "__main__":
    sys.exit(main())
