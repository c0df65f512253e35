"""`python -m benchmarks NAME` runs one benchmark; add `--help` for its options."""

from __future__ import annotations

import importlib
import signal
import sys
from pathlib import Path

from quorum._bench.cluster import Failed
from quorumkit._errors import first_error

BENCHMARKS = {
    "calls": "`do` and `read` from asyncio, beside etcd and PySyncObj; the default",
    "compare": "raw proposals and read barriers, beside hashicorp/raft",
    "throughput": "durable operations per second by callers and size, beside peers",
    "latency": "latency of one caller, compared with a bare sync and a bare round trip",
    "reads": "linearizable reads: by a round of messages, under a lease, and stale",
    "failover": "a killed leader under load; with --clients also a frozen or cut-off one",
    "large": "large states: snapshot, restart, and lookups during a backup, beside Consul",
    "tables": "a large table: a page, a count, a write and its memory, beside another release",
    "sqlite": "replicated SQLite: writes beside dqlite, a Django page beside a file and PostgreSQL",
    "gossip": "agents on sockets: join, event, kill, leave, pause and rest, beside others",
    "gossip_services": "agents without servers: convergence and traffic of their instances",
    "registry": "the registry: discovery, waiting queries, size, cache, keys beside etcd",
    "consul": "the registry beside Consul, through its HTTP API and DNS",
    "subscribers": "a large service with tokens: delay and bytes of its changes, beside Consul",
    "balancer": "the load balancer: its cost in httpx; latency and failures beside round robin",
    "wan": "two data centres: forwarding, failover and traffic, beside a bare round trip",
    "report": "all tables of benchmarks/results.md, measured again",
    "picture": "the picture of the README, drawn from the recorded results",
}
MODULES = {
    "sqlite": "sqlite.database",
    "gossip": "gossip.membership",
    "registry": "registry.overview",
}
"""The benchmarks that are named after their folder. All others are named after their file."""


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
