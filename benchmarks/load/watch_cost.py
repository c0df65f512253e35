"""Measures what a watch costs the servers, compared with etcd.

All clients connect to the leader of three servers and watch the same keys. One command then changes
all of these keys. Memory is the leader's growth: our resident memory, and etcd's live heap and
stacks after a collection, which favours etcd. CPU time is that of all servers, less what they use
at rest. Nothing is encrypted.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from time import monotonic
from typing import Any, Final, TypeAlias
from urllib.request import urlopen

from benchmarks.peers.etcd_server import describe_etcd, etcd_command
from benchmarks.peers.hints import report_missing
from benchmarks.raft.calls import missing_peers
from benchmarks.show import RATIO_HEADING, finish, paired_ratio, parser_for, spread
from quorum import aio
from quorum._cli.bench_harness.cluster import READY_SECONDS_MAX, Failed
from quorum.batteries import Dict
from quorumkit import free_ports

PATIENCE_SECONDS: Final = 120.0
SETTLE_SECONDS: Final = 0.5
"""The time that clients get to ask again after a result."""
BYTES, CPU = "memory, bytes", "CPU time per change, µs"
COLUMNS: Final = {
    "cost": "for each watch",
    "watches": "watches",
    "quorum": "quorum",
    "etcd": "etcd",
    "ratio_cell": RATIO_HEADING,
}


class Quorum:
    """The servers and clients of a replicated `Dict`."""

    name = "quorum"

    def __init__(self, members: Mapping[str, str]) -> None:
        self.members = members

    def command(self, name: str, folder: Path) -> list[str]:
        """Return the command that runs a server."""
        members = ",".join(f"{member}={address}" for member, address in self.members.items())
        options = f"--name={name}", f"--members={members}", f"--data-dir={folder}"
        return [sys.executable, "-m", "quorum", "serve", "quorum.batteries:Dict", *options]

    def client(self, server: str) -> Any:
        """Return a context manager for a client with its own connection."""
        return aio.connect(self.members[server], timeout=READY_SECONDS_MAX)

    async def leader(self, client: Any) -> str:
        """Wait for a leader, and return its name."""
        return str((await client.status()).leader)

    async def write(self, client: Any, keys: list[str], value: str) -> None:
        """Set all these keys in one command."""
        await client.do(Dict.update, dict.fromkeys(keys, value))

    async def read(self, client: Any, key: str) -> None:
        """Read a key."""
        await client.read(Dict.get, key)

    def watch(self, client: Any, key: str) -> Any:
        """Iterate over the values of a key."""
        return client.watch(Dict.get, key)

    def memory(self, _server: str, pid: int) -> int:
        """Return the bytes that a server uses."""
        status = Path(f"/proc/{pid}/status").read_text()
        return 1024 * int(re.findall(r"RssAnon:\s*(\d+)", status)[0])


class Etcd:
    """The servers and clients of etcd."""

    name = "etcd"

    def __init__(self, members: Mapping[str, str]) -> None:
        self.members = members
        self._ports = dict(zip(members, free_ports(len(members)), strict=True))

    def command(self, name: str, folder: Path) -> list[str]:
        """Return the command that runs a server."""
        command = etcd_command(name, self.members, folder, f"127.0.0.1:{self._ports[name]}")
        return [*command, "--enable-pprof", "--max-txn-ops=100000"]

    def client(self, server: str) -> Any:
        """Return a context manager for a client with its own connection."""
        import aetcd  # type: ignore[import-untyped,import-not-found,unused-ignore]  # noqa: PLC0415

        own_connection = {"grpc.use_local_subchannel_pool": 1}
        return aetcd.Client("127.0.0.1", self._ports[server], options=own_connection)

    async def leader(self, client: Any) -> str:
        """Wait for a leader, and return its name."""
        while True:
            with suppress(Exception):  # the server is still starting, or knows no leader
                return str((await client.status()).leader.name)
            await asyncio.sleep(0.1)

    async def write(self, client: Any, keys: list[str], value: str) -> None:
        """Set all these keys in one command."""
        puts = [client.transactions.put(key.encode(), value.encode()) for key in keys]
        await client.transaction([], puts, [])

    async def read(self, client: Any, key: str) -> None:
        """Read a key."""
        await client.get(key.encode())

    async def watch(self, client: Any, key: str) -> AsyncIterator[str]:
        """Iterate over the values of a key."""
        events = await client.watch(key.encode())
        yield (await client.get(key.encode())).value.decode()
        async for event in events:
            yield event.kv.value.decode()

    def memory(self, server: str, _pid: int) -> int:
        """Return the bytes that a server uses."""
        port = self._ports[server]
        with urlopen(f"http://127.0.0.1:{port}/debug/pprof/heap?gc=1&debug=1") as page:
            return sum(map(int, re.findall(rb"\n# (?:HeapAlloc|Stack) = (\d+)", page.read())))


System: TypeAlias = Quorum | Etcd


class Trial:
    """One cluster with its watchers."""

    def __init__(self, system: System, stack: AsyncExitStack, keys: list[str]) -> None:
        self._system, self._stack, self._keys = system, stack, keys
        self._pids: dict[str, int] = {}
        self._followers: list[asyncio.Task[None]] = []
        self._value, self._outdated = "", 0

    async def run(self, client_count: int, changes: int) -> dict[str, float]:
        """Return the costs of one watch."""
        leader = await self._start_servers()
        writer, *clients = [await self._connect(leader) for _ in range(client_count + 1)]
        await self._change(writer, 0)
        idle_share = await self._idle_share()
        memory = self._system.memory(leader, self._pids[leader])
        self._stack.push_async_callback(self._stop_followers)
        self._followers = [
            asyncio.create_task(self._follow(client, key))
            for client in clients
            for key in self._keys
        ]
        self._outdated = count = len(self._followers)
        await self._settle()
        memory = self._system.memory(leader, self._pids[leader]) - memory
        cpu, started_at = self._cpu(), monotonic()
        for version in range(1, changes + 1):
            await self._change(writer, version)
        cpu = self._cpu() - cpu - idle_share * (monotonic() - started_at)
        return {BYTES: max(1, memory / count), CPU: max(0.01, 1e6 * cpu / count / changes)}

    async def _start_servers(self) -> str:
        folder = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="quorum-bench-"))
        for name in self._system.members:
            command = self._system.command(name, Path(folder, name))
            process = await asyncio.create_subprocess_exec(*command, stderr=subprocess.DEVNULL)
            self._stack.push_async_callback(process.wait)
            self._stack.callback(process.kill)
            self._pids[name] = process.pid
        operator = await self._stack.enter_async_context(self._system.client(name))
        return await self._system.leader(operator)

    async def _connect(self, server: str) -> Any:
        """Return a client whose connection is open, so that its memory counts for no watch.

        Asking for the leader would not do, because our `status` has a connection of its own.
        """
        client = await self._stack.enter_async_context(self._system.client(server))
        await self._system.read(client, self._keys[0])
        return client

    async def _follow(self, client: Any, key: str) -> None:
        async for value in self._system.watch(client, key):
            self._outdated -= value == self._value

    async def _stop_followers(self) -> None:
        for follower in self._followers:
            follower.cancel()
        await asyncio.gather(*self._followers, return_exceptions=True)

    async def _change(self, writer: Any, version: int) -> None:
        self._value, self._outdated = f"{version:0100}", len(self._followers)
        await self._system.write(writer, self._keys, self._value)
        await self._settle()

    async def _settle(self) -> None:
        while self._outdated:  # noqa: ASYNC110 - simpler than an event
            await asyncio.sleep(0.02)
        await asyncio.sleep(SETTLE_SECONDS)

    async def _idle_share(self) -> float:
        before = self._cpu()
        await asyncio.sleep(2 * SETTLE_SECONDS)
        return (self._cpu() - before) / (2 * SETTLE_SECONDS)

    def _cpu(self) -> float:
        """Return the user and system CPU seconds of all servers."""
        stats = (Path(f"/proc/{pid}/stat").read_text() for pid in self._pids.values())
        ticks = (tick for stat in stats for tick in stat.rpartition(")")[2].split()[11:13])
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


async def measure(kind: type[System], options: argparse.Namespace) -> dict[str, float]:
    """Return the costs of one watch in a new cluster."""
    members = {f"s{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3))}
    keys = [f"key-{number}" for number in range(options.watches)]
    with suppress(TimeoutError):
        async with AsyncExitStack() as stack, asyncio.timeout(PATIENCE_SECONDS):
            return await Trial(kind(members), stack, keys).run(options.clients, options.changes)
    raise Failed(f"{kind.name} has not finished within {PATIENCE_SECONDS:g} s")


def main(argv: list[str] | None = None) -> None:
    """Measure, and print the table."""
    parser = parser_for(__doc__)
    parser.add_argument("--clients", type=int, default=200)
    parser.add_argument("--watches", type=int, default=50, help="per client")
    parser.add_argument("--changes", type=int, default=3, help="per run")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args(argv)
    if options.quick:
        options.clients, options.watches, options.changes, options.runs = 3, 3, 1, 1
    runs: dict[type[System], list[dict[str, float]]] = {Quorum: []}
    note = ""
    if "etcd" in missing_peers():
        report_missing("etcd")
    else:
        runs[Etcd] = []
        note = f"The ratio is etcd's cost divided by ours. {describe_etcd()}"
    gc.disable()  # this process stands for many machines, which would not pause together
    for _ in range(options.runs):
        for kind, results in runs.items():
            results.append(asyncio.run(measure(kind, options)))
            gc.collect()
    rows = []
    for cost in (BYTES, CPU):
        figures = {kind.name: [run[cost] for run in results] for kind, results in runs.items()}
        row: dict[str, Any] = {"cost": cost, "watches": options.clients * options.watches}
        row |= {name: spread(samples) for name, samples in figures.items()}
        rows.append(row | (paired_ratio(figures["etcd"], figures["quorum"]) if note else {}))
    finish("watch_cost", rows, COLUMNS, options, note=note)
