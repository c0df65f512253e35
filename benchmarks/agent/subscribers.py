"""Measures how fast a change to a large service reaches its consumers, with tokens enforced.

The cluster has three servers, two client agents and a service with 500 instances. Our consumers use
subscriptions. If Consul is installed, its consumers use blocking queries and do not parse the JSON.
There is one connection per token. The benchmark needs an idle Linux machine.

To measure another release, run this command in a checkout of that release.
"""

from __future__ import annotations

import re
import resource
import shutil
import socket
import statistics
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import trio
from attrs import define, field

import catalog
from benchmarks.agent import cluster as agents
from benchmarks.agent.workloads import DNS_A, instance
from benchmarks.peers.hints import report_missing
from benchmarks.show import finish, parser_for

RULES = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
PATIENCE = 240.0
"""A change that takes longer is reported as infinitely late."""
CHANGE_SECONDS, DNS_SECONDS, DNS_TIMEOUT = 0.2, 0.1, 2.0
"""The pauses between the changes of a deployment, and between DNS queries; when these fail."""
BYTES_RECEIVED = struct.Struct("=128xQ")
"""The place of `tcpi_bytes_received` in Linux's `tcp_info`."""
DNS_QUERY = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + b"\3web\7service\6consul\0"

Figures = dict[str, float]


class Scale(NamedTuple):
    """The size of the service, a divisor for the numbers of consumers, and lengths of runs."""

    instances: int = 500
    fewer: int = 1
    changes: int = 100
    idle_seconds: float = 15.0
    runs: int = 3


QUICK = Scale(instances=10, fewer=10, changes=3, idle_seconds=0.1, runs=1)


@define
class Stage:
    """A cluster with the service, and the last version that each consumer has seen."""

    cluster: agents.Cluster
    scale: Scale
    is_consul: bool
    tokens: list[str] = field(factory=list)
    version: int = 0
    seen: dict[int, int] = field(factory=dict)
    closed_bytes: int = 0
    """What has arrived over connections that are closed by now."""

    def prepare(self) -> None:
        """Register the service, and let 100 tokens and DNS read it."""
        ask = partial(self.cluster.ask, self.cluster.leader)
        rights = {"Policies": [{"ID": ask("acl/policy", {"Name": "web", "Rules": RULES})["ID"]}]}
        ask(f"acl/token/{ANONYMOUS}", rights)
        self.tokens = [ask("acl/token", rights)["SecretID"] for _ in range(100 // self.scale.fewer)]
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(self._register, range(self.scale.instances)))

    def _register(self, number: int) -> None:
        body = instance(f"host-{number}", "web", str(number), f"v{self.version}")
        self.cluster.ask(self.cluster.leader, "catalog/register", body)

    async def change(self) -> None:
        """Give the next instance a tag with a new version."""
        self.version += 1
        await trio.to_thread.run_sync(self._register, self.version % self.scale.instances)

    async def deploy(self) -> None:
        """Change instances at a steady pace."""
        began = trio.current_time()
        for number in range(self.scale.changes):
            await trio.sleep_until(began + number * CHANGE_SECONDS)
            await self.change()

    async def delivered(self) -> float:
        """Return the time at which all consumers have the last version."""
        with trio.move_on_after(PATIENCE):
            while min(self.seen.values()) < self.version:  # noqa: ASYNC110
                await trio.sleep(0.002)
            return trio.current_time()
        return inf

    @asynccontextmanager
    async def consumers(self, total: int, tokens: int) -> AsyncIterator[None]:
        """Keep so many consumers current during the block, at both client agents."""
        total, tokens = total // self.scale.fewer, tokens // self.scale.fewer
        self.seen = dict.fromkeys(range(total), -1)
        async with trio.open_nursery() as nursery:
            for first, token in enumerate(self.tokens[:tokens]):
                agent = self.cluster.nodes[-1 - first % 2]
                nursery.start_soon(self._consume, agent, token, range(first, total, tokens))
            await self.delivered()
            await self.change()  # so that everyone waits for the next one
            await self.delivered()
            yield
            nursery.cancel_scope.cancel()

    async def _consume(self, agent: agents.Node, token: str, numbers: range) -> None:
        async with AsyncExitStack() as stack:
            consume = partial(self._poll, agent.http, token)
            if not self.is_consul:
                client = catalog.connect(agents.at(agent.gossip), token=token, timeout=PATIENCE)
                consume = partial(self._subscribe, await stack.enter_async_context(client))
            async with trio.open_nursery() as nursery:
                for number in numbers:
                    nursery.start_soon(consume, number)

    async def _subscribe(self, client: catalog.Client, number: int) -> None:
        async with client.subscribe("web") as web:
            async for update in web:
                found = update.instances if isinstance(update, catalog.View) else [update.instance]
                versions = [int(instance.service.tags[1][1:]) for instance in found]
                self.seen[number] = max([self.seen[number], *versions])

    async def _poll(self, port: int, token: str, number: int) -> None:
        index = b"0"
        while True:
            path = b"/v1/health/service/web?stale&index=%s&token=%s" % (index, token.encode())
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(b"GET %s HTTP/1.0\r\n\r\n" % path)
                answer = b"".join([part async for part in stream])
            self.closed_bytes += len(answer)
            if found := re.search(rb"X-Consul-Index: (\d+)", answer):
                index = found[1]
            if b'"v%d"' % self.version in answer:
                self.seen[number] = self.version

    def received(self) -> int:
        """Return the bytes that this process has received from the agents."""
        total = self.closed_bytes
        for descriptor in Path("/proc/self/fd").iterdir():
            with suppress(OSError), socket.fromfd(int(descriptor.name), 0, 0) as sock:
                info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, BYTES_RECEIVED.size)
                total += BYTES_RECEIVED.unpack(info)[0]
        return total


async def delay(stage: Stage, total: int, tokens: int) -> Figures:
    """Return the median time from the start of one change until the last consumer has it."""
    taken = []
    async with stage.consumers(total, tokens):
        for _ in range(stage.scale.runs):
            await trio.sleep(stage.scale.idle_seconds / 5)
            began = trio.current_time()
            await stage.change()
            taken.append(await stage.delivered() - began)
    fewer = stage.scale.fewer
    name = f"{total // fewer} consumers, {tokens // fewer} tokens: ms until the last has a change"
    return {name: statistics.median(taken) * 1e3}


async def traffic(stage: Stage) -> Figures:
    """Count the bytes that 50 consumers get: while nothing changes, and during a deployment."""
    async with stage.consumers(50, 50):
        before = stage.received()
        await trio.sleep(stage.scale.idle_seconds)
        idle = stage.received()
        await stage.deploy()
        await stage.delivered()
        busy = stage.received()
    who = f"{len(stage.seen)} consumers"
    return {
        f"{who}: kB in {stage.scale.idle_seconds:g} idle seconds": (idle - before) / 1e3,
        f"{who}: kB for {stage.scale.changes} changes": (busy - idle) / 1e3,
    }


async def dns(stage: Stage) -> Figures:
    """Count the DNS queries at a client agent that fail during a deployment."""
    failures = []

    async def ask() -> None:
        code = records = 0
        with trio.socket.socket(type=socket.SOCK_DGRAM) as sock, trio.move_on_after(DNS_TIMEOUT):
            query = DNS_QUERY + struct.pack(">2H", DNS_A, 1)
            await sock.sendto(query, ("127.0.0.1", stage.cluster.agent.dns))
            code, records = struct.unpack_from(">3xB2xH", await sock.recv(4096))
        failures.append(code & 0xF != 0 or not records)

    await ask()  # the agent does not know the service yet
    failures.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage.deploy)
        for _ in range(round(stage.scale.changes * CHANGE_SECONDS / DNS_SECONDS)):
            nursery.start_soon(ask)
            await trio.sleep(DNS_SECONDS)
    return {f"failures of {len(failures)} DNS queries during a deployment": sum(failures)}


WORKLOADS: dict[str, Callable[[Stage], Awaitable[Figures]]] = {
    "dns": dns,
    "tokens": partial(delay, total=30, tokens=30),
    "traffic": traffic,
    "crowd": partial(delay, total=1000, tokens=100),
}
SYSTEMS: dict[str, agents.Command] = {"ours": agents.our_command, "Consul": agents.consul_command}


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--system", choices=SYSTEMS, help="default: all that are installed")
    parser.add_argument("--runs", type=int, help="changes to sample for each median latency")
    options = parser.parse_args(argv)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    installed = list(SYSTEMS) if shutil.which("consul") else ["ours"]
    if "Consul" not in installed:
        report_missing("Consul")
    if options.system not in (None, *installed):
        parser.error("the program `consul` is not on the PATH")
    systems = [options.system] if options.system else installed
    scale = QUICK if options.quick else Scale()
    scale = scale._replace(runs=options.runs or scale.runs)
    rows: dict[str, dict[str, Any]] = {}
    for system in systems:
        command = SYSTEMS[system]
        with agents.open_cluster(command, agents.Sizes(0, 0, 0, 0), acl=True, clients=2) as cluster:
            stage = Stage(cluster, scale, system == "Consul")
            stage.prepare()
            for name in options.only:
                for what, figure in trio.run(WORKLOADS[name], stage).items():
                    rows.setdefault(what, {"figure": what})[system] = figure
    columns = {name: name for name in ("figure", *systems)}
    finish("subscribers", list(rows.values()), columns, options)
