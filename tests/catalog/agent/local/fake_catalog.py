"""A registrar without gossip and Raft, whose catalog is a `Store` that a test can take down."""

from __future__ import annotations

from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import trio

from catalog import AgentConfig, Service
from catalog._agent.local.difference import catalog_state_of, difference
from catalog._agent.local.persistence import ClaimSource
from catalog._agent.local.registrar import Registrar
from catalog._agent.local.registrations import LocalState
from catalog._agent.local.writer import NodeWriter
from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog._registry.instance_rules import Claim
from catalog._registry.services.part import Services
from catalog.errors import Indeterminate, NoLeader, Overloaded
from tests.catalog.stores import Store


class Catalog:
    """Stands in for `Servers`: it answers, or does not."""

    def __init__(self) -> None:
        self.store = Store()
        self.down = self.loses_answers = self.is_overloaded = False
        self.seconds = 0.01
        """The time that each call takes."""
        self.attempts = self.writes = self.asked = 0
        self.write_times: set[float] = set()
        """Commands that are sent at the same time share an entry of the log."""
        self.too_large = lambda *_arguments: False

    async def read(self, query, *args):
        await self._travel()
        self.asked += 1
        return self.store.read(query, *args)

    async def do(self, command, *args, **kwargs):
        if self.too_large(*args):
            raise ValueError("the command has too many bytes")
        self.write_times.add(trio.current_time())
        await self._travel()
        if self.is_overloaded:
            raise Overloaded("busy")
        self.writes += 1
        answer = self.store.do(command, *args, **kwargs)
        if self.loses_answers:
            raise Indeterminate("lost")
        return answer

    async def _travel(self) -> None:
        self.attempts += 1
        await trio.sleep(self.seconds)
        if self.down:
            raise NoLeader("down")

    def instances(self):
        return self.store.read(Services.lookup, "web").value.instances

    def node(self, name: str = "n"):
        return self.store.read(Services.node, name).value

    def statuses(self):
        return {instance.service.id: instance.status for instance in self.instances()}

    def difference(self, local: LocalState, *, outputs: bool = True) -> list[str]:
        """Return the keys of the registrations that the agent would write."""
        return difference(
            local, catalog_state_of(self.node(local.node.name), local.node.role), outputs=outputs
        )

    def repair(self, local: LocalState) -> None:
        """Write each registration that differs, once."""
        servers: Any = self
        writer = NodeWriter(local, lambda: servers)

        async def write() -> None:
            self.seconds = 0.0
            for key in self.difference(local):
                await writer.write(key)

        trio.run(write)


class KnownAgents:
    """A stub of the member list that signals changes."""

    def __init__(self) -> None:
        self.identity, self.bell = ClusterIdentity(), trio.Event()
        self.servers = {"s1": ("h", 1)}
        self.me = KnownAgent(
            "n", ("10.0.0.1", 1), MemberHealth.ALIVE, AgentMetadata(Role.CLIENT, "dc1")
        )
        self.present = {"n": self.me}

    async def wait_change(self) -> None:
        await self.bell.wait()

    def become(self, *names: str) -> None:
        self.servers = dict.fromkeys(names, ("h", 1))
        self.bell.set()
        self.bell = trio.Event()


class _SilentGossip:
    name = "n"

    @asynccontextmanager
    async def subscribe(self):
        _sender, events = trio.open_memory_channel[object](0)
        yield events


def registrar_for(
    catalog: Catalog, directory: Path | None = None, agents: KnownAgents | None = None
) -> Registrar:
    """Return the registrar of the agent `n`, which does not run yet."""
    config = AgentConfig("n", data_dir=directory)
    membership: Any = SimpleNamespace(
        config=config, agents=agents or KnownAgents(), gossip=_SilentGossip()
    )
    stub: Any = SimpleNamespace(restoring=None)
    servers: Any = catalog
    return Registrar(membership, lambda: servers, stub, stub, Random(1), may_register=stub)


def register(local: LocalState, service: Service, *, now: float) -> None:
    """Make the plain claim on a service, without a token."""
    local.claim(Claim(service), ClaimSource(), is_repetition=False, now=now)
