"""Programs without an agent in a simulated cluster, whose connections a test can cut."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import cycle
from random import Random

import trio
import trio.testing

from catalog import Client, QuorumError, Service
from catalog._calls.lookup_deltas import LOOKUP_DELTAS
from catalog._client.remote import TIMEOUT_SECONDS, RemoteAgent
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.network import join_streams
from catalog.testing import Cluster
from quorumkit import background_tasks, parse_address

SERVERS = ("s1", "s2", "s3")
BALANCER = "10.9.9.9:8300"


class Programs:
    """Starts programs that know the servers' addresses, or only that of a TCP balancer."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery, *, balanced: bool = False) -> None:
        self._cluster, self._nursery, self._is_balanced = cluster, nursery, balanced
        self._addresses = [cluster.nodes[name].address for name in SERVERS]
        self._backends, self._random = cycle(self._addresses), Random(0)
        self._relay_scopes: list[trio.CancelScope] = []
        self.handshakes = 0
        """The connections that the programs have opened."""
        self.connections = Counter[str]()
        """The programs' open connections, by the name of their server."""
        self.dial_seconds = 0.0
        """The time that the servers need for each new connection, one after the other."""
        self._dials, self._refuses_until = trio.Lock(), 0.0
        cluster._network.add("programs")

    @asynccontextmanager
    async def connect(self, token: str = "", *, wait: bool = True) -> AsyncIterator[Client]:
        given = [BALANCER] if self._is_balanced else self._addresses
        random = Random(self._random.getrandbits(64))
        async with background_tasks() as nursery:
            handshake = Handshake("", "")
            connections = Connections(
                nursery, handshake, random=random, open_stream=self._dial, deltas=LOOKUP_DELTAS
            )
            remote = RemoteAgent(
                connections,
                [parse_address(address) for address in given],
                nursery,
                type(self._cluster._registry()),
                timeout=TIMEOUT_SECONDS,
                token=token,
                random=random,
            )
            await remote.start(wait=wait)
            yield Client(remote)

    async def provide(self, service: Service, token: str = "") -> Client:
        """Start a program that keeps a service registered, and sends its heartbeats."""

        async def run(task_status: trio.TaskStatus[Client]) -> None:
            async with self.connect(token) as client, client.registered(service):
                task_status.started(client)
                while service.checks:
                    with suppress(QuorumError):
                        await client.heartbeat(service.id)
                    await trio.sleep(3)
                await trio.sleep_forever()

        client: Client = await self._nursery.start(run)
        return client

    def kill(self, client: Client) -> None:
        """End a program: its connections close, and it sends nothing more."""
        client.nursery.cancel_scope.cancel()

    def cut_connections(self, seconds: float = 0.0) -> None:
        """Close all connections and refuse new ones for a while, as a restarting proxy does."""
        self._refuses_until = trio.current_time() + seconds
        while self._relay_scopes:
            self._relay_scopes.pop().cancel()

    def lose_machine(self, name: str) -> None:
        """Let nobody reach a server, and close none of its connections."""
        self._cluster.partition(name)

    def isolate(self, name: str) -> None:
        """Cut a server off from its peers, but not from the programs."""
        self._cluster.partition(name)
        self._cluster._network._cuts -= {(name, "programs"), ("programs", name)}

    async def _dial(self, address: str) -> trio.abc.Stream:
        if self._is_balanced and address != BALANCER:
            await trio.sleep_forever()  # the servers are in another network
        if trio.current_time() < self._refuses_until:
            raise ConnectionRefusedError
        async with self._dials:
            await trio.sleep(self.dial_seconds)
        target = next(self._backends) if self._is_balanced else address
        try:
            upstream = await self._cluster._network._connect("programs", target)
        except ConnectionRefusedError:
            if self._is_balanced:  # it has accepted the connection already
                raise ConnectionResetError from None
            raise
        program_end, relay_end = trio.testing.memory_stream_pair()
        self._relay_scopes.append(scope := trio.CancelScope())
        server = self._cluster._network.name_at(parse_address(target))
        self.handshakes += 1

        async def relay() -> None:
            self.connections[server] += 1
            with scope:
                await join_streams(relay_end, upstream)
            self.connections[server] -= 1

        self._nursery.start_soon(relay)
        return program_end
