"""Three servers with a generated registry, whose query is watched through every kind of handle."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from random import Random
from typing import Any

import trio
import trio.testing
from attrs import evolve

import quorum
from catalog import AgentConfig
from catalog.testing import Cluster, open_cluster
from tests.simulation.watches.application import Design, Model, describe, mutate, registry_for

SERVERS = ("s1", "s2", "s3")
HOME = "s1"
"""The server that has readers in its own process."""
TIMEOUT_SECONDS = 60.0
POLL_SECONDS = 0.05


class Reader:
    """Watches and reads the query through one handle."""

    def __init__(self, name: str, handle: Any, query: Any) -> None:
        self._name, self._handle, self._query = name, handle, query
        self.scope = trio.CancelScope()
        self._seen: list[str] = []
        self._held: dict[str, Any] = {}
        """The last result of the watch, and that of a read."""

    async def watch(self, *, mutates: bool) -> None:
        with self.scope:
            await self._handle.read(self._query)  # a restarted replica must catch up first
            async for result in self._handle.watch(self._query):
                self._seen.append(describe(result))
                self._held["watch"] = result
                if mutates:
                    mutate(result)

    def mutate_results(self) -> None:
        for result in self._held.values():
            mutate(result)

    async def check(self, history: list[str]) -> None:
        """The watch arrives at the model's result by way of earlier ones, and a read agrees."""
        seen, expected = self._seen, history[-1]
        with trio.move_on_after(TIMEOUT_SECONDS):
            while seen[-1:] != [expected]:  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
        self._held["read"] = await self._handle.read(self._query)
        for how, found in (("read", describe(self._held["read"])), ("watch", "".join(seen[-1:]))):
            assert found == expected, f"{self._name}: {how} has {found:.300}, not {expected:.300}"
        remaining = iter(history)
        assert all(result in remaining for result in seen), (
            f"{self._name}: a wrong or an older result"
        )
        assert all(old != new for old, new in pairwise(seen)), f"{self._name}: a repeated result"


class World:
    """The cluster, its readers and the model."""

    writer: Any

    def __init__(
        self, cluster: Cluster, registry: Any, model: Model, nursery: trio.Nursery, *, mutates: bool
    ) -> None:
        self._cluster, self._registry, self._model = cluster, registry, model
        self._nursery, self._mutates = nursery, mutates
        self._readers: dict[str, Reader] = {}
        self._connections: list[trio.CancelScope] = []
        self.addresses = {cluster.nodes[name].address: name for name in SERVERS}

    def add_reader(self, name: str, handle: Any) -> None:
        reader = self._readers[name] = Reader(name, handle, self._registry.result)
        self._nursery.start_soon(lambda: reader.watch(mutates=self._mutates))

    async def add_local_readers(self) -> None:
        while (replica := self._replica(HOME)) is None:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        self.add_reader("replica", replica)
        self.add_reader("same replica", replica)
        self.add_reader("agent", self._cluster.nodes[HOME])

    def _replica(self, server: str) -> Any:
        return next(
            (node.replica for node in self._cluster.servers if node.raft.name == server), None
        )

    async def open_stream(self, address: str) -> trio.abc.Stream:
        """Connect a client of `quorum.connect` in memory."""
        if (replica := self._replica(self.addresses[address])) is None:
            raise ConnectionRefusedError(address)
        ours, theirs = trio.testing.memory_stream_pair()
        self._connections.append(scope := trio.CancelScope())

        async def serve() -> None:
            with scope:
                await replica.serve_client(theirs)

        self._cluster.nodes[self.addresses[address]].nursery.start_soon(serve)
        return ours

    async def do(self, command: str, argument: Any) -> None:
        getattr(self._model, command)(argument)
        await self.writer.do(getattr(self._registry, command), argument)

    async def mutate_results(self) -> None:
        for reader in self._readers.values():
            reader.mutate_results()

    async def disconnect(self) -> None:
        while self._connections:
            self._connections.pop().cancel()

    async def crash(self, server: str) -> str:
        """Stop a server, or the `leader`, and return its name."""
        if server == "leader":
            server = (await self._cluster.leader()).name
        if server == HOME:
            for name in ("replica", "same replica", "agent"):
                self._readers.pop(name).scope.cancel()
        await self._cluster.crash(server)
        return server

    async def restart(self, server: str) -> None:
        await self._cluster.start(server)
        if server == HOME:
            await self.add_local_readers()

    async def check(self) -> None:
        for reader in self._readers.values():
            await reader.check(self._model.history)


def _with_long_timeouts(config: AgentConfig) -> AgentConfig:
    """Large results keep the one event loop of all servers busy."""
    raft = evolve(config.raft, heartbeat=0.3, election_timeout=2.0)
    return evolve(config, timeout=TIMEOUT_SECONDS, raft=raft)


@asynccontextmanager
async def open_world(design: Design, *, mutates: bool) -> AsyncIterator[World]:
    """With `mutates`, each watcher mutates a result before it asks for the next one."""
    registry = registry_for(design)
    async with (
        open_cluster(registry, clients=0, configure=_with_long_timeouts) as cluster,
        cluster.connect(*SERVERS, timeout=TIMEOUT_SECONDS) as remote,
        trio.open_nursery() as nursery,
    ):
        world = World(cluster, registry, Model(design), nursery, mutates=mutates)
        async with quorum.connect(
            list(world.addresses),
            registry,
            open_stream=world.open_stream,
            timeout=TIMEOUT_SECONDS,
            random=Random(0),
        ) as world.writer:
            # Two watches of one client may share a decoded result.
            world.add_reader("client", world.writer)
            world.add_reader("same client", world.writer)
            world.add_reader("registry", remote)
            await world.add_local_readers()
            try:
                yield world
            finally:
                nursery.cancel_scope.cancel()
