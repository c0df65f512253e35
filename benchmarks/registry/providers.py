"""Measure what providers without an agent cost, compared with etcd's leases.

Each provider has its own client and a TTL of 10 s, and sends three heartbeats per TTL, as
`Registered` does. The three servers have a secret, so all connections use TLS, and each server
folds its heartbeats into two log entries per second. etcd runs without TLS and without access
control, and its leader renews a lease in memory. The figures at rest include the idle cluster.
All providers run on this host, so `connections_per_host_max` is raised.

Above 2,000 providers, real clients would need more CPU time than two cores leave them. The
providers are then light ones, which send the same frames; see `light_providers`. --clients
overrides that choice.

With --failover, our leader is then killed. With --outage, all of our servers are killed and
restarted. An instance counts as removed if it is missing afterwards, or has a new `create_index`.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from time import monotonic, process_time
from typing import Any, Final
from uuid import uuid4

import trio
from attrs import frozen

import catalog
from benchmarks.load.fleet import Fleet, open_fleet
from benchmarks.peers.etcd_server import describe_etcd
from benchmarks.peers.hints import report_missing
from benchmarks.raft.calls import missing_peers
from benchmarks.registry import provider_host
from benchmarks.registry.provider_host import HEARTBEAT_SECONDS, TTL_SECONDS
from benchmarks.show import finish, parser_for
from catalog.operator import AgentControl
from catalog.parts import Policy, Token, Tokens
from quorum._cli.bench_harness.cluster import Failed, Node, run_node
from quorumkit._system import allow_open_files
from quorumkit._tls.secret import new_secret

PROCESSES_MAX: Final = 2
"""The providers are spread over this many processes, or else the servers would get little CPU."""
REAL_CLIENTS_MAX: Final = 2000
PATIENCE_SECONDS: Final = 300.0
COLUMNS: Final = {
    "system": "system",
    "providers": "providers",
    "heartbeats": "heartbeats/s",
    "servers": "servers' CPU, µs/s",
    "leader": "leader's",
    "own": "provider's",
    "memory": "servers' memory, kB",
    "start": "servers' CPU to start, ms",
    "syncs": "syncs/s",
    "removed": "removed",
}
FAULT_COLUMNS: Final = {"failover": "failover, s", "recovery": "recovery, s"}
NOTE: Final = (
    "CPU time and memory are for each provider; heartbeats and syncs are those of the cluster. "
    "A failover or a recovery lasts until each provider has had a heartbeat acknowledged."
)


class Hosts:
    """The processes that run the providers."""

    def __init__(self, fleet: Fleet, tokens: list[str], *, light: bool) -> None:
        """`tokens` has the token of each provider."""
        self._fleet, self._tokens, self._light = fleet, tokens, light
        self._nodes: list[Node] = []

    async def start(self) -> None:
        """Start all providers, and wait until they are registered."""
        argv, fleet = [sys.executable, "-m", provider_host.__name__], self._fleet
        for first in range(PROCESSES_MAX):
            process = await fleet.nursery.start(run_node, argv)
            self._nodes.append(node := Node(process, argv, [process.pid]))
            providers = list(enumerate(self._tokens))[first::PROCESSES_MAX]
            await node.tell(
                cmd="start",
                servers=fleet.addresses,
                secret=fleet.secret,
                providers=providers,
                light=self._light,
            )
        await self.wait_until_heard(since=0.0)

    def cpu(self) -> float:
        """Return the CPU seconds that the providers have used."""
        return sum(node.cpu() for node in self._nodes)

    async def heartbeats(self) -> int:
        """Return the number of acknowledged heartbeats."""
        return await self._total("heartbeats", since=0)

    async def wait_until_heard(self, since: float) -> None:
        """Wait until each provider has had a write acknowledged that it sent after this time."""
        count, heard = len(self._tokens), 0
        with trio.move_on_after(PATIENCE_SECONDS):
            while (heard := await self._total("heard", since)) < count:  # noqa: ASYNC110
                await trio.sleep(0.25)
            return
        raise Failed(
            f"{count - heard} providers got no write through in {PATIENCE_SECONDS:g} s. "
            "If all cores were busy, run fewer with --providers"
        )

    async def _total(self, field: str, since: float) -> int:
        return sum([(await node.ask("count", since=since))[field] for node in self._nodes])


@frozen
class Subject:
    """A cluster and its providers. Each function returns a total since the start."""

    servers: dict[str, Node]
    start: Callable[[], Awaitable[None]]
    leader: Callable[[], Awaitable[str]]
    own_cpu: Callable[[], float]
    heartbeats: Callable[[], Awaitable[int]]
    syncs: Callable[[], Awaitable[float]]

    async def totals(self, leader: str) -> dict[str, float]:
        """Return the counters, by the column that shows their rate."""
        return {
            "heartbeats": await self.heartbeats(),
            "syncs": await self.syncs(),
            "servers": self.servers_cpu(),
            "leader": self.servers[leader].cpu(),
            "own": self.own_cpu(),
        }

    def servers_cpu(self) -> float:
        """Return the CPU seconds of all servers."""
        return sum(server.cpu() for server in self.servers.values())

    def servers_kilobytes(self) -> int:
        """Return the resident memory of all servers, without mapped files; 0 except on Linux."""
        paths = [Path(f"/proc/{server.process.pid}/status") for server in self.servers.values()]
        texts = [path.read_text() for path in paths if path.exists()]
        return sum(int(size) for text in texts for size in re.findall(r"RssAnon:\s*(\d+)", text))


async def measure_costs(subject: Subject, options: argparse.Namespace) -> dict[str, Any]:
    """Start the providers, and return the costs of their start and of their time at rest."""
    count = options.providers
    empty_cpu = subject.servers_cpu()
    empty_kilobytes = subject.servers_kilobytes()
    await subject.start()
    start_milliseconds = 1e3 * (subject.servers_cpu() - empty_cpu)
    await trio.sleep(HEARTBEAT_SECONDS)
    leader = await subject.leader()
    first = await subject.totals(leader)
    started_at = trio.current_time()
    await trio.sleep(options.seconds)
    last = await subject.totals(leader)
    rates = {name: (last[name] - first[name]) / (trio.current_time() - started_at) for name in last}
    return {
        **rates,
        **{name: 1e6 * rates[name] / count for name in ("servers", "leader", "own")},
        "providers": count,
        "memory": (subject.servers_kilobytes() - empty_kilobytes) / count,
        "start": start_milliseconds / count,
    }


# Our registry.


def connect(fleet: Fleet, addresses: list[str]) -> AbstractAsyncContextManager[catalog.Client]:
    """Connect as an operator."""
    return catalog.connect(
        addresses, secret=fleet.secret, token=fleet.token, timeout=PATIENCE_SECONDS, wait=True
    )


async def listed(fleet: Fleet) -> set[tuple[str, int]]:
    """Return the address and the `create_index` of each healthy instance."""
    async with connect(fleet, fleet.addresses) as client:
        found = await client.lookup("web")
    return {(it.service.address, it.service.create_index) for it in found.instances}


async def count_syncs(fleet: Fleet) -> float:
    """Return how often the servers have synced their journals."""
    total = 0.0
    for address in fleet.addresses:
        async with connect(fleet, [address]) as client:
            metrics = await client.call(AgentControl.metrics)
        total += float(re.findall(r"quorum_disk_write_seconds_count\S* (\S+)", metrics)[0])
    return total


async def create_tokens(fleet: Fleet, count: int, kind: str) -> list[str]:
    """Return the token of each provider; see `--tokens`."""
    if kind == "none":
        return [""] * count
    secrets = [str(uuid4()) for _ in range(count if kind == "each" else 1)]
    policy = Policy(str(uuid4()), "web", 'service "web" { policy = "write" }')
    async with connect(fleet, fleet.addresses) as client:
        await client.do(Tokens.set_policy, policy)
        for secret in secrets:
            await client.do(Tokens.set_token, Token(str(uuid4()), secret, policies=[policy.id]))
    return secrets if kind == "each" else secrets * count


async def restart(fleet: Fleet, servers: Iterable[Node]) -> None:
    """Start servers again that were killed."""
    for server in servers:
        server.process = await fleet.nursery.start(run_node, [sys.executable, "-m", *server.argv])
        server.pids = [server.process.pid]


async def wait_for_recovery(hosts: Hosts) -> float:
    """Return the seconds until all providers are back."""
    started_at = monotonic()
    await hosts.wait_until_heard(started_at)
    seconds = monotonic() - started_at
    await trio.sleep(TTL_SECONDS)  # a provider may still expire, if the servers are behind
    return seconds


async def inject_faults(fleet: Fleet, hosts: Hosts, options: argparse.Namespace) -> dict[str, Any]:
    """Kill the leader, or all servers, and return how long the providers needed to come back."""
    row = {}
    if options.failover:
        leader = fleet.servers[(await fleet.leader())[0]]
        leader.process.kill()
        row["failover"] = await wait_for_recovery(hosts)
        await restart(fleet, [leader])
    if options.outage:
        for server in fleet.servers.values():
            server.process.kill()
        await trio.sleep(options.outage)
        await restart(fleet, fleet.servers.values())
        row["recovery"] = await wait_for_recovery(hosts)
    return row


async def measure_ours(options: argparse.Namespace) -> dict[str, Any]:
    """Return the row of our registry."""
    count = options.providers
    settings: dict[str, Any] = {"secret": new_secret(), "connections_per_host_max": 2 * count + 100}
    if options.tokens != "none":
        settings["acl.enabled"] = True
        settings["acl.default_policy"] = "deny"
        settings["acl.initial_management"] = str(uuid4())
    async with open_fleet(is_registry=True, **settings) as fleet:

        async def leader() -> str:
            return (await fleet.leader())[0]

        before: set[tuple[str, int]] = set()

        async def start() -> None:
            await hosts.start()
            before.update(await listed(fleet))

        tokens = await create_tokens(fleet, count, options.tokens)
        hosts = Hosts(fleet, tokens, light=options.clients == "light")
        syncs = lambda: count_syncs(fleet)
        subject = Subject(fleet.servers, start, leader, hosts.cpu, hosts.heartbeats, syncs)
        row = await measure_costs(subject, options)
        row |= await inject_faults(fleet, hosts, options)
        removed = count - len(before & await listed(fleet))
    system = "catalog, light clients" if options.clients == "light" else "catalog"
    return row | {"system": system, "removed": removed}


# etcd.


async def measure_etcd(options: argparse.Namespace) -> dict[str, Any]:
    """Return etcd's row. Its providers run in this process, which does nothing else meanwhile."""
    from benchmarks.peers.etcd_leases import open_leases  # noqa: PLC0415 - needs `aetcd`

    async with open_leases(options.providers, TTL_SECONDS) as it:
        subject = Subject(it.servers, it.start, it.leader, process_time, it.heartbeats, it.syncs)
        row = await measure_costs(subject, options)
    return row | {"system": "etcd", "removed": it.removed}


def main(argv: list[str] | None = None) -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--providers", type=int, default=1000, help="such as 5000")
    parser.add_argument("--seconds", type=float, default=30, help="of the measurement")
    parser.add_argument(
        "--tokens",
        choices=["none", "shared", "each"],
        default="none",
        help="use access control, with one token for all providers or one for each",
    )
    parser.add_argument("--clients", choices=["real", "light"], help="by default, real ones if few")
    parser.add_argument("--failover", action="store_true", help="without etcd")
    parser.add_argument("--outage", type=float, default=0, metavar="SECONDS", help="without etcd")
    options = parser.parse_args(argv)
    if options.quick:
        options.providers, options.seconds, options.outage = 3, 1, min(options.outage, 1)
    if options.clients is None:
        options.clients = "real" if options.providers <= REAL_CLIENTS_MAX else "light"
    measures, note, columns = [measure_ours], NOTE, COLUMNS
    if options.failover or options.outage:
        columns = COLUMNS | FAULT_COLUMNS
    elif "etcd" in missing_peers():
        report_missing("etcd")
    else:
        measures.append(measure_etcd)
        note += f" {describe_etcd()}"
    allow_open_files(provider_host.FILES_MAX)
    rows = [trio.run(measure, options) for measure in measures]
    finish("providers", rows, columns, options, note=note)
