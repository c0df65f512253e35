"""An agent on the simulated network.

`catalog.node.compose` builds it of the same parts as in production: Raft with its driver, gossip
with its driver, the registry, all tasks of servers and agents. Sockets, TLS and files are models.
The bootstrap of the cluster is left out: its three servers know each other from the start.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any, Protocol, TypeVar

import trio
from attrs import define, evolve, field, frozen

import quorum
import quorum.storage
import rumor
from catalog import Feature, RunningNode
from catalog.api import Catalog
from catalog.cluster.bootstrap import BootstrapState
from catalog.cluster.data_directory import DataDirectory
from catalog.cluster.members import KnownAgents
from catalog.config.agent import AgentConfig
from catalog.features.local import local
from catalog.node.local.anti_entropy import AntiEntropy
from catalog.node.local.registrar import Registrar
from catalog.features.services import SERVICES
from catalog.node.reconciler import Reconciler
from catalog.node.compose import compose
from catalog.rpc.request import Request
from catalog.port.serving import Dispatch
from catalog.standard import standard_with
from catalog.store.command import Applied
from catalog.store.replica import StoreReplica
from catalog.store.snapshot import Image
from catalog.wan.pool import Pool
from quorum.core.events import Recovered
from quorum.core.messages import Entries, SnapshotMark
from quorum.machine.state_machine import SnapshotData
from quorum.net.link import Receiver
from quorum.storage.memory_storage import MemoryStorage
from quorumkit.addresses import Address
from tests.catalog.stores import Registry
from tests.simulation.registry.loops import Process
from tests.simulation.registry.network import (
    Connections,
    Link,
    Network,
    address_of,
    id_of,
    is_public,
)
from tests.simulation.registry.ports import Port

__all__ = ["EAGER", "Agent", "Lan", "Site", "Watcher"]

T = TypeVar("T")

CLUSTER = "simulated"


@frozen
class Lan:
    """The machines of one data centre. Another one can have machines with the same names."""

    datacenter: str = "dc1"
    servers: tuple[str, ...] = ("s1", "s2", "s3")
    clients: tuple[str, ...] = ("c1", "c2", "c3")

    @property
    def machines(self) -> tuple[str, ...]:
        """The unique names of all machines."""
        return tuple(id_of(name, self.datacenter) for name in (*self.servers, *self.clients))

    def bootstrap_state(self, name: str) -> BootstrapState:
        """Return an agent's stored bootstrap state; a client agent has none."""
        if name not in self.servers:
            return BootstrapState(name, CLUSTER)
        return BootstrapState(name, CLUSTER, self.servers, agreed=True)


class Watcher(Protocol):
    """Observes the state machines of the servers."""

    failure: AssertionError | None
    """The first violation that was found."""

    def applied(
        self, name: str, entries: Entries, answers: Sequence[Applied], registry: Registry
    ) -> None:
        """Check the entries that a server has applied, and their results."""

    def restored(self) -> None:
        """Note that a server has restored a snapshot."""

    def jumped(self, seconds: float) -> None:
        """Note that the clock of a machine jumped ahead."""


class Disk(MemoryStorage):
    """A disk that outlives its server's processes; what is written is durable at once."""

    async def load(self) -> Recovered:
        """See `Storage.load`."""
        await trio.lowlevel.checkpoint()
        return await super().load()

    async def save_snapshot(self, mark: SnapshotMark, data: SnapshotData) -> None:
        """See `Storage.save_snapshot`."""
        await super().save_snapshot(mark, data if isinstance(data, bytes) else b"".join(data))


class WatchedMachine(Registry):
    """A registry that reports every step to a watcher."""

    def __init__(self, name: str, watch: Watcher, features: Sequence[Feature]) -> None:
        super().__init__(features)
        self._name, self._watch = name, watch

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """See `Registry.apply`."""
        answers = super().apply(entries)
        try:
            self._watch.applied(self._name, entries, answers, self)
        except AssertionError as error:  # a state machine must not raise: the world does so later
            self._watch.failure = self._watch.failure or error
        return answers

    def _install(self, image: Image) -> None:
        super()._install(image)
        self._watch.restored()


@define
class SimulatedDataDirectory(DataDirectory):
    """A server's directory, whose Raft storage is the machine's disk."""

    disk: Disk

    def open_storage(self) -> quorum.storage.Storage:
        """See `DataDirectory.open_storage`."""
        return self.disk


class Sockets:
    """The transports of an agent at one address; see `catalog.port.network`."""

    incoming = waiting = 0

    def __init__(self, site: Site, address: Address) -> None:
        self.connections = Connections(site.network, site.id, wan=is_public(address))
        self._site = site
        self._port = Port(site.network, site, address)

    @asynccontextmanager
    async def open_gossip(self, name: str, **settings: Any) -> AsyncIterator[rumor.Agent]:
        """See `Network.open_gossip`."""
        port = self._port
        async with rumor.open_agent(
            name, bind=port.address, open_port=port.opened, **settings
        ) as gossip:
            yield gossip

    @property
    def expects_call(self) -> bool:
        """False: a sole founder starts at once."""
        return False

    def open_links(self) -> Link:
        """See `Network.open_links`."""
        return Link(self._site.network, self._site)

    async def serve(self, answer: Dispatch, _kinds: object) -> None:
        """See `Network.serve`."""
        self._site.handlers[self._port.address] = answer
        await trio.sleep_forever()


EAGER = standard_with(
    local(sync_interval=5.0), evolve(SERVICES, on_server=[partial(Reconciler, interval=5.0)])
)
"""The standard features, with intervals that make everything happen often."""


@define(eq=False)
class Site:
    """A machine, and the agent that runs on it."""

    name: str
    lan: Lan
    network: Network
    config: AgentConfig
    watch: Watcher
    features: Sequence[Feature] = EAGER
    process: Process | None = None
    agent: Agent | None = None
    receiver: Receiver | None = None
    handlers: dict[Address, Dispatch] = field(factory=dict)
    ports: dict[Address, Port] = field(factory=dict)
    frozen_until: float = 0.0
    """In the world's time."""
    started: float = 0.0
    """The time of the world at which its process started."""
    id: str = field(init=False)
    """Its unique name."""
    disk: Disk = field(init=False)
    scripts: list[Callable[[Agent], Awaitable[None]]] = field(factory=list)
    """The users of the agent, which run as tasks in its process."""

    def __attrs_post_init__(self) -> None:
        self.id = id_of(self.name, self.datacenter)
        self.disk = Disk(members=quorum.Members(voters=self.lan.servers))

    @property
    def datacenter(self) -> str:
        """The name of its data centre."""
        return self.lan.datacenter

    @property
    def is_server(self) -> bool:
        """True for servers."""
        return self.name in self.lan.servers

    @property
    def peers(self) -> Mapping[str, rumor.Member]:
        """The members of the WAN gossip pool that it knows."""
        pool = None if self.agent is None else self.agent.pool
        return {} if pool is None else pool.gossip.members

    def forget(self) -> None:
        """Drop the agent after its process has ended."""
        self.agent = None
        self.handlers.clear()

    async def main(self, _process: Process) -> None:
        """Run the agent until it is killed, or has left."""
        random = Random(self.network.random.getrandbits(64))
        wan = Sockets(self, address_of(self.name, self.datacenter)) if self.joined else None
        async with (
            compose(
                self.config,
                self.features,
                Sockets(self, address_of(self.name)),
                SimulatedDataDirectory(None, self.lan.bootstrap_state(self.name), self.disk),
                wan=wan,
                random=random,
                machine=partial(WatchedMachine, self.name, self.watch),
            ) as composed,
            trio.open_nursery() as nursery,
        ):
            self.agent = agent = Agent(self, composed, nursery, random)
            for script in self.scripts:
                nursery.start_soon(script, agent)
            await agent.left.wait()
            nursery.cancel_scope.cancel()

    @property
    def joined(self) -> bool:
        """True if the server is in the WAN gossip pool."""
        return self.config.bind_wan is not None


class Agent(Catalog):
    """The agent of one process, with what its users and observers need to know of it."""

    is_remote = False

    def __init__(
        self, site: Site, composed: RunningNode, nursery: trio.Nursery, random: Random
    ) -> None:
        self.site = site
        self.name = composed.name
        self.left = composed.left
        self.leaving = False
        self.nursery = nursery
        self.random = random
        self._composed = composed

    async def ask(self, request: Request[T]) -> T:
        """See `Catalog.ask`."""
        return await self._composed.ask(request)

    async def leave(self) -> None:
        """See `catalog.Agent.leave`."""
        self.leaving = True
        await self._composed.leave()

    @property
    def raft(self) -> quorum.Server | None:
        """Its Raft server, once that runs."""
        return self._composed.raft

    @property
    def anti_entropy(self) -> AntiEntropy:
        """The services and checks that are registered with it."""
        return self._composed.part(Registrar).anti_entropy

    @property
    def agents(self) -> KnownAgents:
        """The agents that it knows."""
        return self._composed.agents

    @property
    def pool(self) -> Pool | None:
        """Its place in the WAN gossip pool."""
        return self._composed.pool

    @property
    def replica(self) -> StoreReplica | None:
        """Its copy of the registry, if it is a server."""
        server = self._composed.server
        return None if server is None else server.replica
