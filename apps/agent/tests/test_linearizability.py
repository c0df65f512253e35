"""Three server processes are killed and paused under load, and the history is linearizable."""

from __future__ import annotations

import json
import os
import signal
from collections import Counter
from math import inf
from pathlib import Path
from random import Random

import pytest
import trio
from attrs import define, field

from catalog import connect
from catalog._client.api import Catalog
from catalog._registry.keys.values import KeyValue
from catalog.errors import QuorumError, Refused, Unavailable
from catalog_agent.demo.processes import Child, Supervisor
from quorumkit import free_ports
from tests.simulation.raft.world.linearizability import Operation, unexplained

pytestmark = pytest.mark.long

NAMES = ("s1", "s2", "s3")
CLIENTS = 4
SECONDS = 8.0
"""The duration of the faults."""
OPERATIONS_PER_KEY = 40
"""Appends to a list before the next one takes its place, so that histories stay short."""
TEST_TIMEOUT = 60.0


@define
class Load:
    """Clients that append to lists by comparing indexes, and what they saw."""

    random: Random
    stopped: bool = False
    number: int = 0
    history: list[Operation] = field(factory=list)
    counts: Counter[str] = field(factory=Counter)

    async def client(self, address: str) -> None:
        """Append and read at one server, whatever becomes of it."""
        while not self.stopped:
            try:
                async with connect(address, timeout=2.0) as catalog:
                    while not self.stopped:
                        await self.once(catalog)
                        await trio.sleep(0.005)
            except QuorumError:
                self.counts["failed"] += 1
                await trio.sleep(0.05)

    async def once(self, catalog: Catalog) -> None:
        """Read a list, and mostly append to what was read."""
        key = f"list/{self.number // OPERATIONS_PER_KEY}"
        begun = trio.current_time()
        entry = await catalog.get(key)
        seen = values_of(entry)
        self.history.append(Operation(key, begun, trio.current_time(), None, seen))
        self.counts["read"] += 1
        if self.random.random() < 0.7:
            await self.append(catalog, key, entry)

    async def append(self, catalog: Catalog, key: str, entry: KeyValue | None) -> None:
        """Append a unique number."""
        self.number += 1
        number, begun = self.number, trio.current_time()
        values = (*values_of(entry), number)
        index = 0 if entry is None else entry.modify_index
        try:
            await catalog.put(key, json.dumps(values).encode(), cas=index)
        except (Refused, Unavailable):
            self.counts["refused"] += 1  # so it says: it never happened
        except QuorumError:
            self.counts["unknown"] += 1
            self.history.append(Operation(key, begun, inf, number, None))
        else:
            self.counts["written"] += 1
            self.history.append(Operation(key, begun, trio.current_time(), number, values))


def values_of(entry: KeyValue | None) -> tuple[int, ...]:
    """The list that a key holds."""
    return () if entry is None else tuple(json.loads(entry.value))


@define
class Servers:
    """Three server processes on fixed ports."""

    supervisor: Supervisor
    ports: tuple[int, ...]
    children: dict[str, Child] = field(factory=dict)

    def address(self, name: str) -> str:
        """Return a server's address."""
        return f"127.0.0.1:{self.ports[NAMES.index(name)]}"

    def start(self, name: str) -> None:
        """Start a server, with the data that it has."""
        arguments = ["--server", "--bootstrap-expect", "3", "--name", name]
        arguments += ["--bind", self.address(name), "--data-dir"]
        arguments += [str(self.supervisor.directory / name)]
        for other in NAMES:
            arguments += ["--join", self.address(other)] if other != name else []
        self.children[name] = self.supervisor.start(name, "catalog_agent", "agent", *arguments)

    async def inject_faults(self, random: Random, counts: Counter[str]) -> None:
        """Kill and pause one after the other, never more than one at a time."""
        end = trio.current_time() + SECONDS
        while trio.current_time() < end:
            await trio.sleep(random.uniform(0.5, 1.5))
            name = random.choice(NAMES)
            if random.random() < 0.5:
                counts["kills"] += 1
                self.children[name].kill()
                await trio.sleep(random.uniform(0.0, 1.0))
                self.start(name)
            else:
                counts["pauses"] += 1
                os.kill(self.children[name].process.pid, signal.SIGSTOP)
                await trio.sleep(random.uniform(0.5, 2.0))
                os.kill(self.children[name].process.pid, signal.SIGCONT)


@pytest.fixture
def servers(tmp_path: Path):
    """Three servers that are not started yet, and are stopped at the end of the test."""
    ports = tuple(free_ports(len(NAMES)))
    supervisor = Supervisor.open(tmp_path / "servers")
    yield Servers(supervisor, ports)
    supervisor.close()


async def first_answer(address: str) -> None:
    """Wait until a server answers linearizable reads."""
    while True:
        try:
            async with connect(address, timeout=2.0) as catalog:
                await catalog.get("first")
                return
        except QuorumError:
            await trio.sleep(0.1)


async def test_the_history_is_linearizable_while_servers_are_killed_and_paused(servers, run_seed):
    """Some order explains every answer; in the end all servers answer the same."""
    random = Random(run_seed)
    load = Load(random)
    with trio.fail_after(TEST_TIMEOUT):
        for name in NAMES:
            servers.start(name)
        for name in NAMES:
            await first_answer(servers.address(name))
        async with trio.open_nursery() as nursery:
            for number in range(CLIENTS):
                nursery.start_soon(load.client, servers.address(NAMES[number % len(NAMES)]))
            await servers.inject_faults(random, load.counts)
            load.stopped = True
        found = []
        for name in NAMES:
            await first_answer(servers.address(name))
            async with connect(servers.address(name), timeout=7.0) as catalog:
                found.append(await catalog.items("list/"))

    assert found[0] == found[1] == found[2]
    assert unexplained(load.history) is None
    assert load.counts["kills"] + load.counts["pauses"] >= 3
    assert load.counts["written"] >= 50
    assert load.counts["read"] >= 50
