"""Measure what providers without an agent cost the servers, compared with etcd's leases.

Each provider has its own client and a TTL of 10 s, and sends three heartbeats per TTL, as
`Registered` does. The three servers have a secret, so all connections use TLS. Each heartbeat is a
log entry. etcd runs without TLS, and its leader renews a lease in memory. All providers run on
this host, so `connections_per_host_max` is raised, and a thousand of them overload two slow cores.

With --outage, all of our servers are then killed and restarted. An instance counts as removed if it
is missing afterwards, or has a new `create_index`.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, Final

import trio

import catalog
from benchmarks.load.fleet import Fleet, open_fleet
from benchmarks.peers.etcd_server import describe_etcd
from benchmarks.peers.hints import report_missing
from benchmarks.raft.calls import missing_peers
from benchmarks.registry import provider_host
from benchmarks.registry.provider_host import HEARTBEAT_SECONDS, TTL_SECONDS
from benchmarks.show import finish, parser_for
from quorum._cli.bench_harness.cluster import Failed, Node, run_node
from quorumkit._system import allow_open_files
from quorumkit._tls.secret import new_secret

PER_PROCESS_MAX: Final = 250
"""The most providers in one process. A thousand would need more than one slow core."""
PATIENCE_SECONDS: Final = 120.0
COLUMNS: Final = {
    "system": "system",
    "providers": "providers",
    "heartbeats": "heartbeats/s",
    "leader": "leader, % of a core",
    "follower": "follower, % of a core",
    "removed": "removed",
}
OUTAGE_COLUMNS: Final = COLUMNS | {"recovery": "until all are back, s"}


class Hosts:
    """The processes that run the providers."""

    def __init__(self, fleet: Fleet, count: int) -> None:
        self._fleet, self._count = fleet, count
        self._nodes: list[Node] = []

    async def start(self) -> None:
        """Start all providers, and wait until they send heartbeats."""
        argv, fleet = [sys.executable, "-m", provider_host.__name__], self._fleet
        for first in range(0, self._count, PER_PROCESS_MAX):
            numbers = list(range(self._count))[first : first + PER_PROCESS_MAX]
            self._nodes.append(node := Node(await fleet.nursery.start(run_node, argv), argv))
            await node.tell(
                cmd="start", servers=fleet.addresses, secret=fleet.secret, numbers=numbers
            )
        await self.wait_for_heartbeats()

    async def heartbeats(self) -> int:
        """Return the number of acknowledged heartbeats."""
        return await self._total("heartbeats", since=0)

    async def wait_for_heartbeats(self) -> None:
        """Wait until each provider has had another heartbeat acknowledged."""
        since, heard = monotonic(), 0
        with trio.move_on_after(PATIENCE_SECONDS):
            while (heard := await self._total("heard", since)) < self._count:  # noqa: ASYNC110
                await trio.sleep(0.25)
            return
        raise Failed(
            f"{self._count - heard} providers got no heartbeat through in {PATIENCE_SECONDS:g} s. "
            "If all cores were busy, run fewer with --providers"
        )

    async def _total(self, field: str, since: float) -> int:
        return sum([(await node.ask("count", since=since))[field] for node in self._nodes])


async def listed(fleet: Fleet) -> set[tuple[str, int]]:
    """Return the address and the `create_index` of each healthy instance."""
    async with catalog.connect(
        fleet.addresses, secret=fleet.secret, timeout=PATIENCE_SECONDS, wait=True
    ) as client:
        found = await client.lookup("web")
    return {(it.service.address, it.service.create_index) for it in found.instances}


async def measure_load(
    servers: dict[str, Node], leader: str, heartbeats: Callable[[], Awaitable[int]], seconds: float
) -> dict[str, Any]:
    """Return the heartbeat rate, and the CPU shares of the leader and the busier follower."""
    sent, started_at = await heartbeats(), trio.current_time()
    used = {name: server.cpu() for name, server in servers.items()}
    await trio.sleep(seconds)
    elapsed = trio.current_time() - started_at
    shares = {name: 100 * (server.cpu() - used[name]) / elapsed for name, server in servers.items()}
    return {
        "heartbeats": (await heartbeats() - sent) / elapsed,
        "leader": shares.pop(leader),
        "follower": max(shares.values()),
    }


async def interrupt_servers(fleet: Fleet, seconds: float) -> None:
    """Kill all servers, and start them again after this time."""
    for server in fleet.servers.values():
        server.process.kill()
    await trio.sleep(seconds)
    for server in fleet.servers.values():
        server.process = await fleet.nursery.start(run_node, [sys.executable, "-m", *server.argv])


async def measure_ours(options: argparse.Namespace) -> dict[str, Any]:
    """Return the row of our registry."""
    count = options.providers
    settings = {"secret": new_secret(), "connections_per_host_max": 2 * count + 100}
    async with open_fleet(is_registry=True, **settings) as fleet:
        hosts = Hosts(fleet, count)
        await hosts.start()
        before, (leader, _) = await listed(fleet), await fleet.leader()
        row = await measure_load(fleet.servers, leader, hosts.heartbeats, options.seconds)
        if options.outage:
            await interrupt_servers(fleet, options.outage)
            restarted_at = trio.current_time()
            await hosts.wait_for_heartbeats()
            row["recovery"] = trio.current_time() - restarted_at
            await trio.sleep(TTL_SECONDS)  # a provider may still expire, if the servers are behind
        removed = count - len(before & await listed(fleet))
    return row | {"system": "catalog", "providers": count, "removed": removed}


async def measure_etcd(options: argparse.Namespace) -> dict[str, Any]:
    """Return etcd's row."""
    from benchmarks.peers.etcd_leases import open_leases  # noqa: PLC0415 - needs `aetcd`

    async with open_leases(options.providers, TTL_SECONDS) as leases:
        await trio.sleep(HEARTBEAT_SECONDS)
        row = await measure_load(leases.servers, leases.leader, leases.heartbeats, options.seconds)
    return row | {"system": "etcd", "providers": options.providers, "removed": leases.removed}


def main(argv: list[str] | None = None) -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--providers", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30, help="of the measurement")
    parser.add_argument("--outage", type=float, default=0, metavar="SECONDS", help="without etcd")
    options = parser.parse_args(argv)
    if options.quick:
        options.providers, options.seconds, options.outage = 3, 1, min(options.outage, 1)
    measures, note = [measure_ours], ""
    if not options.outage and "etcd" in missing_peers():
        report_missing("etcd")
    elif not options.outage:
        measures, note = [measure_ours, measure_etcd], describe_etcd()
    allow_open_files(provider_host.FILES_MAX)
    rows = [trio.run(measure, options) for measure in measures]
    finish("providers", rows, OUTAGE_COLUMNS if options.outage else COLUMNS, options, note=note)
