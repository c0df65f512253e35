"""Real nodes in one process, for tests that crash and partition them.

async def test_a_claim_survives_the_leader(autojump_clock):
    async with open_cluster(Gpus) as cluster:
        await cluster.nodes["c1"].do(Gpus.claim, "h100", "training")
        await cluster.crash((await cluster.leader()).name)
        assert await cluster.nodes["c1"].read(Gpus.free, "h100") == ()
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from random import Random
from typing import Final, TypeAlias
from uuid import UUID

import trio
import trio.testing
from attrs import define, evolve, field

import quorum
import quorum.storage
import rumor
from catalog._agent.agent import Agent, LeaderWork, for_node
from catalog._agent.compose import compose
from catalog._agent.raft_server import RunningServer
from catalog._agent.running import NodeOptions, RunningNode
from catalog._client.api import Client, start_client
from catalog._client.remote import TIMEOUT_SECONDS, RemoteAgent
from catalog._cluster.bootstrap import BootstrapState
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog._cluster.data_directory import DataDirectory
from catalog._cluster.rpc.handshake import Handshake
from catalog._registry.base import BaseRegistry
from catalog._registry.standard import Registry
from catalog.testing._network import SimulatedNetwork, Transports
from quorum.testing import simulate_crash
from quorumkit._net.addresses import Address, format_address
from quorumkit._simulation.scheduling import without_threads
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.polling import poll_until

POLL_SECONDS: Final = 0.1
"""The interval at which `Cluster` polls."""
COMPARISON_SECONDS: Final = 4.0
"""The time that the servers get to compare their last states."""
WAIT_SECONDS_MAX: Final = 120.0
"""The timeout of `Cluster.leader` and `Cluster.settle`, in virtual seconds."""
RAFT: Final = quorum.Config(
    heartbeat=0.1,
    election_timeout=0.6,
    tail_entries=10,
    tuning=evolve(quorum.Config().tuning, snapshot_entries=40),
)
"""Snapshots are so frequent that a server that was away restores one."""
CLIENT_NAME: Final = ""
"""A client has no node name, so no partition includes it."""
ANY_CLUSTER_NAME: Final = ""
"""The cluster name in the handshake of a caller that accepts any cluster."""

Configure: TypeAlias = Callable[[AgentConfig], AgentConfig]
MakeRegistry: TypeAlias = Callable[[], BaseRegistry]


@define
class _Disk(DataDirectory):
    """A data directory in memory, which outlives its node."""

    storage: quorum.storage.Storage | None = None

    def open_storage(self) -> quorum.storage.Storage:
        """Return the same storage after each restart, so that the log survives a crash."""
        if self.storage is None:
            self.storage = super().open_storage()
        return self.storage


@define
class _Machine:
    config: AgentConfig
    address: Address
    disk: _Disk
    registry: MakeRegistry
    scope: trio.CancelScope | None = None
    """Cancels the node. It is `None` while the node is not running."""
    ended: trio.Event = field(factory=trio.Event)


class Cluster:
    """Nodes that can be crashed, restarted and partitioned, created by `open_cluster`."""

    def __init__(
        self,
        nursery: trio.Nursery,
        registry: MakeRegistry,
        voters: Sequence[str],
        *,
        random: Random,
        configure: Configure,
        application: Callable[[Agent], Awaitable[object]] | None,
        options: NodeOptions,
    ) -> None:
        self.nodes: dict[str, Agent] = {}
        """The running agents by name."""
        self._nursery = nursery
        self._registry = registry
        self._options = options
        self._random = random
        self._configure = configure
        self._application = application
        self._network = SimulatedNetwork(Random(random.getrandbits(64)))
        self._seeds = {name: self._network.add(name) for name in voters}
        self._machines: dict[str, _Machine] = {}

    @property
    def servers(self) -> list[RunningServer]:
        """The running servers that take part in Raft."""
        return [agent.node.server for agent in self.nodes.values() if agent.node.server is not None]

    async def start(self, name: str, registry: MakeRegistry | None = None) -> Agent:
        """Start a node if it is not running, and return it once it has joined the cluster.

        A node that has run before keeps its data. A new one is a server if its name begins with
        `s`. `registry` replaces the node's previous class, as in an upgrade.

        Raises:
            AssertionError: the node has not joined within two minutes.

        """
        self.start_soon(name, registry)
        problem = f"{name} is not a member of the cluster"
        await _wait_until(lambda: name in self.nodes, problem)
        return self.nodes[name]

    def start_soon(self, name: str, registry: MakeRegistry | None = None) -> None:
        """Start a node as `start` does, without waiting for it."""
        if name not in self._machines:
            self._add_machine(name)
        machine = self._machines[name]
        if machine.scope is not None:
            return  # it is already running
        if registry is not None:
            machine.registry = registry
        machine.scope = trio.CancelScope()
        machine.ended = trio.Event()
        self._nursery.start_soon(self._run, machine, machine.scope)

    async def crash(self, name: str) -> None:
        """Stop a node without notifying the others. Only a server's data survives.

        Before a server crashes, this calls `compare`, because the server would forget any
        divergence that it has detected.
        """
        machine = self._machines[name]
        if machine.scope is None:
            return  # it is not running
        agent = self.nodes.get(name)
        if agent is not None and agent.raft is not None:
            self.compare()
            simulate_crash(agent.raft)
        machine.scope.cancel()
        await machine.ended.wait()

    @asynccontextmanager
    async def connect(
        self,
        *names: str,
        cache_dir: str | Path | None = None,
        token: str = "",
        timeout: float = TIMEOUT_SECONDS,
    ) -> AsyncIterator[Client]:
        """Connect to these agents as `catalog.connect` does. Partitions do not affect clients.

        With `cache_dir`, a real directory, the client starts even if these agents are down.
        """
        addresses = [self._machines[name].address for name in names]
        registry_type = type(self._registry())
        random = Random(self._random.getrandbits(64))
        async with background_tasks() as nursery:
            handshake = Handshake(cluster=ANY_CLUSTER_NAME, name=CLIENT_NAME)
            connections = self._network.connections(CLIENT_NAME, handshake, nursery)
            agent = RemoteAgent(
                connections,
                addresses,
                nursery,
                registry_type,
                timeout=timeout,
                token=token,
                random=random,
            )
            yield await start_client(agent, cache_dir, sorted(addresses), wait=False)

    def partition(self, *names: str, one_way: bool = False) -> None:
        """Isolate these nodes until `heal`. With `one_way`, they can still receive."""
        self._network.cut(names, one_way=one_way)

    def lose(self, share: float) -> None:
        """Drop this fraction (0 to 1) of gossip datagrams and Raft messages until `heal`."""
        self._network.lose(share)

    def heal(self) -> None:
        """Heal all partitions and stop dropping messages."""
        self._network.heal()

    async def leader(self) -> Agent:
        """Wait until exactly one running server leads, and return its agent.

        Raises:
            AssertionError: there is no single leader within two minutes.

        """

        def leaders() -> list[Agent]:
            return [agent for agent in self.nodes.values() if agent.raft and agent.raft.is_leader]

        await _wait_until(lambda: len(leaders()) == 1, "there is no leader")
        return leaders()[0]

    async def settle(self) -> None:
        """Wait until all running servers have applied the same entries, and `compare` them.

        Raises:
            AssertionError: they have no leader or do not catch up in time, or have diverged.

        """
        await self.leader()
        await _wait_until(self._have_all_applied, "the servers have not applied the same entries")
        await self.wait_compared()

    def _have_all_applied(self) -> bool:
        """Return whether all running servers take part in Raft, and have applied every entry."""
        server_agents = [agent for agent in self.nodes.values() if agent.node.config.server]
        have_all_joined_raft = len(self.servers) >= len(server_agents)
        if not have_all_joined_raft:
            return False
        last_index = max(server.raft.statistics().last_index for server in self.servers)
        return all(server.raft.applied_index == last_index for server in self.servers)

    async def wait_compared(self) -> None:
        """Raise `AssertionError` if the servers' current states differ.

        The servers get a few seconds to compare their states themselves. If they do not, the most
        advanced replicas are compared directly.
        """
        index = max((server.raft.applied_index for server in self.servers), default=0)
        with trio.move_on_after(COMPARISON_SECONDS):
            while len(self.servers) > 1:
                self.compare()
                if self._have_all_compared(index):
                    return
                await trio.sleep(POLL_SECONDS)
        self._compare_digests(index)  # without a quorum, the servers cannot compare their states

    def _have_all_compared(self, index: int) -> bool:
        """Return whether all running servers have compared their states at `index` or later."""
        return all(server.raft.statistics().compared >= index for server in self.servers)

    def _compare_digests(self, index: int) -> None:
        """Raise `AssertionError` if the replicas whose last applied entry is `index` differ."""
        replicas = [server.replica for server in self.servers if server.raft.applied_index == index]
        digests = {replica._session.machine.state_digest() for replica in replicas}  # noqa: SLF001
        if len(digests) > 1:
            raise AssertionError(f"the servers have different states at entry {index}")

    def compare(self) -> None:
        """Raise `AssertionError` if the servers have detected divergence."""
        for server in self.servers:
            if (divergence := server.raft.statistics().last_divergence) is not None:
                raise AssertionError(
                    f"{server.raft.name} reports different states: {divergence}. A command uses a "
                    f"clock, random numbers, the order of a set, or state outside the registry"
                )

    def _add_machine(self, name: str) -> None:
        """Create the address, the settings and the disk of a new node."""
        is_seed = name in self._seeds
        address = self._seeds[name] if is_seed else self._network.add(name)
        config = self._configure(self._default_config(name, address))
        if config.server:  # behave like a real server, which has a `data_dir`
            gossip = evolve(config.gossip, crash_detection=False)
            config = evolve(config, gossip=gossip)
        disk = _Disk(directory=None, state=BootstrapState(name, config.cluster))
        self._machines[name] = _Machine(config, address, disk, self._registry)

    def _default_config(self, name: str, address: Address) -> AgentConfig:
        """Return a new node's settings, before the test's `configure` function changes them."""
        bootstrap_expect = len(self._seeds) if name in self._seeds else 0
        node_id = UUID(int=self._random.getrandbits(128), version=4)
        other_seeds = [format_address(seed) for seed in self._seeds.values() if seed != address]
        return AgentConfig(
            name,
            server=name.startswith("s"),
            bootstrap_expect=bootstrap_expect,
            node_id=str(node_id),
            bind=format_address(address),
            join=other_seeds,
            retry_join=3600.0,
            gossip=rumor.Config.local(),
            raft=RAFT,
            autopilot=AutopilotConfig(interval=2.0),
        )

    async def _run(self, machine: _Machine, scope: trio.CancelScope) -> None:
        """Run a node until it crashes or leaves the cluster."""
        name = machine.config.name
        try:
            with scope:
                async with self._open_node(machine) as node:
                    agent = Agent(node)
                    self.nodes[name] = agent
                    if self._application is not None:
                        node.nursery.start_soon(self._application, agent)
                    await node.left.wait()
        finally:
            self.nodes.pop(name, None)
            machine.scope = None
            machine.ended.set()

    @asynccontextmanager
    async def _open_node(self, machine: _Machine) -> AsyncIterator[RunningNode]:
        """Compose a node from the simulated network and the machine's disk."""
        config = machine.config
        random = Random(self._random.getrandbits(64))
        handshake = Handshake(config.cluster, config.name, config.datacenter)
        async with background_tasks() as nursery:
            network = Transports(self._network, machine.address, handshake, nursery)
            async with compose(
                config, machine.registry(), network, machine.disk, self._options, random=random
            ) as node:
                yield node


@asynccontextmanager
async def open_cluster(
    registry: MakeRegistry = Registry,
    *,
    on_leader: Sequence[LeaderWork] = (),
    servers: int = 3,
    clients: int = 1,
    seed: int = 0,
    configure: Configure = lambda config: config,
    application: Callable[[Agent], Awaitable[object]] | None = None,
) -> AsyncIterator[Cluster]:
    """Run a cluster on an in-memory network, entering the block once it has a leader.

    Use trio's `MockClock` (pytest-trio: `autojump_clock`), so that timeouts take no time. With that
    clock, `trio.to_thread.run_sync` calls its function directly while the block lasts.

    Args:
        registry: the replicated class, or a factory for it.
        on_leader: see `open_catalog`.
        servers: the number of servers that bootstrap the cluster; they are `s1`, `s2` and so on.
        clients: the number of other members; they are `c1`, `c2` and so on.
        seed: determines the random decisions of the nodes and of the network.
        configure: takes a node's default settings and returns the settings to use.
        application: runs each time a node starts, and is cancelled by a crash.

    Raises:
        AssertionError: the replicas diverged, or an offered method or leader task raised an
            unexpected exception, which is chained as the cause. A node's error also aborts the
            block.

    """
    voters = [f"s{number + 1}" for number in range(servers)]
    client_names = [f"c{number + 1}" for number in range(clients)]
    options = NodeOptions(on_leader=[for_node(work) for work in on_leader], check=1)
    is_virtual = isinstance(trio.lowlevel.current_clock(), trio.testing.MockClock)
    thread_context = without_threads() if is_virtual else nullcontext()
    with thread_context, _raising_logged_faults():
        async with background_tasks() as nursery:
            cluster = Cluster(
                nursery,
                registry,
                voters,
                random=Random(seed),
                configure=configure,
                application=application,
                options=options,
            )
            await _form_cluster(cluster, voters, client_names)
            yield cluster
            await cluster.wait_compared()
            # Crash the servers, because a leader that stops cleanly would wait for a successor.
            for server in cluster.servers:
                simulate_crash(server.raft)


async def _form_cluster(cluster: Cluster, voters: list[str], clients: list[str]) -> None:
    """Start the nodes concurrently, and wait until all have joined and there is a leader."""
    names = [*voters, *clients]
    for name in names:
        cluster.start_soon(name)
    for name in names:
        await cluster.start(name)
    await _wait_until(lambda: len(cluster.servers) == len(voters), "the cluster has not formed")
    await cluster.leader()


async def _wait_until(condition: Callable[[], bool], problem: str) -> None:
    """Poll a condition; raise `AssertionError` with `problem` if it stays false for too long."""
    if not await poll_until(condition, seconds=WAIT_SECONDS_MAX, interval=POLL_SECONDS):
        raise AssertionError(f"{problem} after {WAIT_SECONDS_MAX:g} s")


@contextmanager
def _raising_logged_faults() -> Iterator[None]:
    """Raise `AssertionError` on exit if a node has logged an exception during the block.

    A node survives some exceptions, such as those of an offered method, so a test would miss them.
    """
    faults: list[tuple[logging.LogRecord, BaseException | None]] = []

    def record_fault(record: logging.LogRecord) -> bool:
        if record.exc_info and record.levelno >= logging.ERROR:
            _, error, _ = record.exc_info
            faults.append((record, error))
        return True  # as a logging filter, it lets every record pass

    log = logging.getLogger("catalog")
    log.addFilter(record_fault)
    try:
        yield
    finally:
        log.removeFilter(record_fault)
        if faults:
            record, error = faults[0]
            raise AssertionError(f"{record.getMessage()}: {error!r}") from error
