"""Three etcd servers, and providers that each keep a key alive with a lease. Needs `aetcd`.

Each provider has its own connection to one of the servers, and renews its lease three times per TTL
on one stream, as etcd's Go client does. `aetcd` needs asyncio, so the providers run in a thread.
"""

from __future__ import annotations

import asyncio
import random
import re
import tempfile
import urllib.request
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aetcd  # type: ignore[import-untyped,import-not-found,unused-ignore]
import trio

from benchmarks.peers.etcd_node import wait_healthy
from benchmarks.peers.etcd_server import etcd_command
from quorum._cli.bench_harness.cluster import Node, run_node
from quorumkit import free_ports
from quorumkit._tasks.nursery import background_tasks

CLIENT_OPTIONS = {"grpc.use_local_subchannel_pool": 1, "grpc.http2.bdp_probe": 0}
"""By default, the clients in one process would share their connections. They would also send pings
to estimate the bandwidth, and etcd would spend CPU time on answering those."""


class Leases:
    """The servers and their providers."""

    def __init__(self, count: int, ttl: int, ports: list[int], nursery: trio.Nursery) -> None:
        self._count, self._ttl, self._ports, self._nursery = count, ttl, ports, nursery
        self.servers: dict[str, Node] = {}
        self._leader = ""
        self._renewals = self.removed = 0
        self.started, self.stopping = trio.Event(), trio.Event()

    async def heartbeats(self) -> int:
        """Return the number of acknowledged renewals."""
        return self._renewals

    async def leader(self) -> str:
        """Return the name of the server that led when the providers had started."""
        return self._leader

    async def syncs(self) -> float:
        """Return how often the servers have synced their logs."""
        return sum([await trio.to_thread.run_sync(_syncs_of, port) for port in self._ports])

    async def start(self) -> None:
        """Start all providers. They run until `stopping` is set, and count the expired keys."""
        provide = lambda: asyncio.run(self._provide(self._ports))
        self._nursery.start_soon(trio.to_thread.run_sync, provide)
        await self.started.wait()

    async def _provide(self, ports: list[int]) -> None:
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            renewals = []
            for number in range(self._count):
                client = aetcd.Client("127.0.0.1", ports[number % 3], options=CLIENT_OPTIONS)
                await stack.enter_async_context(client)
                lease = await client.lease(self._ttl)
                await client.put(b"web/%d" % number, b"10.0.0.1:8080", lease=lease.id)
                renewals.append(tasks.create_task(self._renew(client, lease.id)))
            self._leader = (await client.status()).leader.name
            trio.from_thread.run_sync(self.started.set)
            while not self.stopping.is_set():  # noqa: ASYNC110 - the event belongs to trio
                await asyncio.sleep(0.1)
            self.removed = self._count - len(await client.get_prefix(b"web/"))
            for renewal in renewals:
                renewal.cancel()

    async def _renew(self, client: Any, lease_id: int) -> None:
        stream = client.leasestub.LeaseKeepAlive()
        await asyncio.sleep(random.uniform(0, self._ttl / 3))
        while True:
            await stream.write(aetcd.rpc.LeaseKeepAliveRequest(ID=lease_id))
            await stream.read()
            self._renewals += 1
            await asyncio.sleep(self._ttl / 3)


def _syncs_of(port: int) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        metrics = response.read().decode()
    return float(re.findall(r"etcd_disk_wal_fsync_duration_seconds_count (\S+)", metrics)[0])


@asynccontextmanager
async def open_leases(count: int, ttl: int) -> AsyncIterator[Leases]:
    """Start the servers for `count` providers. `removed` is valid after the block."""
    ports = free_ports(6)
    servers = {}
    members = {f"s{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports[3:])}
    with tempfile.TemporaryDirectory(prefix="quorum-bench-") as directory:
        async with background_tasks() as processes:
            for name, port in zip(members, ports[:3], strict=True):
                argv = etcd_command(name, members, Path(directory, name), f"127.0.0.1:{port}")
                process = await processes.start(run_node, argv)
                servers[name] = Node(process, argv, [process.pid])
            for port in ports[:3]:
                await trio.to_thread.run_sync(wait_healthy, port, abandon_on_cancel=True)
            async with trio.open_nursery() as nursery:
                leases = Leases(count, ttl, ports[:3], nursery)
                leases.servers = servers
                try:
                    yield leases
                finally:
                    leases.stopping.set()
