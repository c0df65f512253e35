"""An agent's membership in its cluster: gossip, joining, the bootstrap of Raft, and leaving.

It does not know what the servers replicate. Any `quorum.Server` can use it:

    async with open_membership(config, network, home, features={}, random=random) as membership:
        await membership.join()
        raft = await membership.bootstrap(print)
        async with open_server(name, machine, storage=raft.storage, links=raft.links) as server:
            nursery.start_soon(membership.follow, server, raft.links)
            await Autopilot(server, membership.agents, network.connections, AutopilotConfig).run()
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from logging import ERROR
from random import Random
from typing import TYPE_CHECKING, Final
from uuid import uuid4

import trio
from attrs import Factory, evolve, frozen

import quorum
import rumor
from catalog.cluster.bootstrap import BootstrapState
from catalog.cluster.bootstrap_task import (
    BootstrapTask,
    announce_recovery,
    call_founders,
    follow_servers,
    publish,
    wait_removed,
)
from catalog.cluster.data_directory import DataDirectory
from catalog.cluster.join import CallScreen, join_cluster, other_cluster
from catalog.cluster.keyring import load_keyring
from catalog.cluster.members import KnownAgents
from catalog.cluster.metadata import AgentMetadata
from catalog.cluster.remembered import RememberedMembers
from catalog.members import AgentInfo, ForceLeave, JoinGossip, Member, Members, Role
from catalog.cluster.unique_name import UniqueName
from catalog.config.agent import DEFAULT_CLUSTER, AgentConfig
from catalog.errors import Unavailable
from catalog.log import log_event
from catalog.port.connections import Connections
from catalog.rpc.forward import LocalServer, ServerRoute
from catalog.port.network import Network
from catalog.rpc.request import answers
from quorumkit.addresses import format_address
from quorumkit.cluster_ids import split_id, succeeds
from quorumkit.nursery import background_tasks

if TYPE_CHECKING:
    from quorum.net import Link
    from quorum.storage import Storage


REMOVAL_SECONDS_MAX: Final = 5.0
"""How long a server that leaves waits for the others to remove it from Raft."""


@frozen
class RaftSetup:
    """The storage and the links with which a Raft server is opened."""

    storage: Storage
    links: Link


@frozen(eq=False)
class Membership:
    """A member of the gossip pool of a data centre; opened by `open_membership`."""

    config: AgentConfig
    gossip: rumor.Agent
    agents: KnownAgents
    network: Network
    _home: DataDirectory
    _remembered: RememberedMembers
    _calls: CallScreen
    _nursery: trio.Nursery
    unique_name: UniqueName = Factory(
        lambda self: UniqueName(self.gossip, self.network.connections, uuid4().hex),
        takes_self=True,
    )

    async def join(self, discover: rumor.Discovery | None = None) -> None:
        """Join the other agents, and keep `agents` up to date from now on.

        Raises:
            StartError: no address in `config.join` answers and the agent has never been a member,
                or another agent has this name.

        """
        config, gossip, connections = self.config, self.gossip, self.network.connections
        knew_others = bool(self._remembered.addresses)
        was_member = knew_others or self._home.state.agreed or bool(self.agents.identity.id)
        self._nursery.start_soon(self.agents.run)
        self._nursery.start_soon(self._calls.run)
        joined = await join_cluster(config, gossip, connections, discover, was_member=was_member)
        self.agents.read()
        # A sole founder must accept calls, because only a call from its former cluster keeps it
        # from founding a second one.
        if config.bootstrap_expect == 1:
            self._calls.expects_call = lambda: self.network.expects_call
        await self._nursery.start(self._remembered.run, gossip, self.agents)
        await self.unique_name.check()
        self.agents.read()
        self.agents.missed_others = (knew_others or not joined) and len(gossip.members) == 1
        await publish(gossip, self.agents, self._home.state)
        self._nursery.start_soon(self._keep_publishing)
        self._nursery.start_soon(self.unique_name.run)

    async def _keep_publishing(self) -> None:
        while True:
            published = self.agents.identity.id
            await publish(self.gossip, self.agents, self._home.state)
            while self.agents.identity.id == published:
                await self.agents.wait_change()

    async def bootstrap(self, waiting: Callable[[str], None]) -> RaftSetup:
        """Bootstrap a cluster with other servers, or be admitted to one, however long that takes.

        `waiting` is called with a description of what the server waits for.
        """
        config, home, network = self.config, self._home, self.network
        task = BootstrapTask(config, home, self.gossip, self.agents, network)
        await task.run(waiting)
        return RaftSetup(home.open_storage(), network.open_links())

    async def follow(self, server: quorum.Server, links: Link) -> str:
        """Publish a server's cluster ID, and pass the addresses from gossip to its Raft links.

        Return only if a recovery has replaced the server's cluster, with a text that says so. The
        server's data must not be used from then on.
        """
        identity, home = self.agents.identity, self._home
        async with background_tasks() as nursery:
            nursery.start_soon(follow_servers, self.agents, links)
            nursery.start_soon(call_founders, self.gossip, self.agents, home, server)
            if not (home.state.cluster_id and server.statistics().cluster_id):
                # The cluster ID is final only once the first entry is committed.
                await server.wait_applied(1)
            ours = server.statistics().cluster_id
            if not succeeds(identity.id, ours):
                # The log decides, because it may have been restored from a backup.
                identity.replace(ours)
            if ours != home.state.cluster_id:
                await home.remember(cluster_id=ours)
                await publish(self.gossip, self.agents, home.state)
            if split_id(ours)[1]:
                nursery.start_soon(announce_recovery, self.agents, self.network.connections)
            while identity.id == ours:
                await self.agents.wait_change()
        text = (
            f"{server.id} has the data of the cluster with ID {ours}, which was recovered as "
            f"{identity.id}: stop it, and start it with an empty data_dir"
        )
        log_event(ERROR, "cluster_recovered", "%(reason)s", reason=text)
        return text

    async def leave(self, *, voter: bool) -> None:
        """Tell the others that this agent is gone; a `voter` stays until they have removed it."""
        await self.gossip.leave()
        if voter:
            with trio.move_on_after(REMOVAL_SECONDS_MAX):
                await wait_removed(self.config.name, self.agents, self.network.connections)

    def route(
        self, local: Callable[[], LocalServer | str], connections: Connections, random: Random
    ) -> ServerRoute:
        """Return the route for this server's requests.

        `local` returns the running server, or a text that says why it is not running yet.
        """
        return ServerRoute(
            connections,
            lambda: self.agents.servers,
            local=local,
            bootstrapped=lambda: self.agents.bootstrapped,
            hold=self.config.hold,
            random=random,
        )

    def describe(self, server: quorum.Server | None) -> AgentInfo:
        """Return a summary of this agent, and of its Raft server if one runs."""
        config, known = self.config, self.agents.known
        info = AgentInfo(
            name=config.name,
            agent=Role.SERVER if config.server else Role.CLIENT,
            address=format_address(self.gossip.address),
            datacenter=config.datacenter,
            cluster=config.cluster,
            version=_version(),
            members=sum(one.alive for one in known.values()),
            instance=self.unique_name.instance,
            uptime=self.unique_name.uptime,
        )
        if server is None:
            return evolve(
                info, epoch=self._home.state.cluster_id or self.agents.identity.id or None
            )
        statistics = server.statistics()
        return evolve(
            info,
            epoch=statistics.cluster_id,
            role=statistics.role.value,
            term=statistics.term,
            leader=statistics.leader,
            commit_index=statistics.commit,
            applied_index=server.applied_index,
            last_index=statistics.last_index,
            snapshot_index=statistics.snapshot_index,
            peers={
                name: format_address(known[name].address) if name in known else ""
                for name in statistics.members.everyone
            },
        )

    # Requests.

    @answers(Members)
    async def _members(self, _request: Members) -> tuple[Member, ...]:
        return tuple(known.to_member() for known in self.agents.known.values())

    @answers(JoinGossip)
    async def _join_gossip(self, request: JoinGossip) -> int:
        try:
            return await self.gossip.join(request.addresses)
        except rumor.JoinFailed as error:
            text = await other_cluster(self.config, self.network.connections, request.addresses)
            raise Unavailable(text or str(error)) from error

    @answers(ForceLeave)
    async def _force_leave(self, request: ForceLeave) -> None:
        try:
            await self.gossip.dismiss(request.name)
        except rumor.NotFailed as error:
            if request.name in self.gossip.members:
                raise
            raise rumor.NotFailed(
                f"{error}. Gossip forgets failed members, also in a restart: if this one is still "
                f"a voter, use `catalog operator remove {request.name}`"
            ) from None
        except rumor.AgentClosed as error:
            raise Unavailable(str(error)) from error


@asynccontextmanager
async def open_membership(
    config: AgentConfig,
    network: Network,
    home: DataDirectory,
    *,
    features: Mapping[str, int],
    random: Random,
) -> AsyncIterator[Membership]:
    """Run an agent's gossip until the block ends; it knows no others before `Membership.join`.

    Args:
        config: its settings.
        network: its transports.
        home: its disk.
        features: what a server can replicate, each with the highest version that it supports.
        random: the source of all random decisions.

    Raises:
        StartError: gossip cannot run with these settings.
        AgentFailed: an agent that started earlier has the same name; the block was cancelled.

    """
    remembered, identity = RememberedMembers(config), network.connections.identity
    identity.learn(home.state.cluster_id)
    identity.learn(remembered.cluster_id)
    cluster_id = home.state.cluster_id or identity.id
    metadata = evolve(_metadata(config, home.state, features), cluster_id=cluster_id)
    async with (
        network.open_gossip(
            config.name,
            meta=metadata.to_meta(),
            config=evolve(config.gossip, records_bytes_max=rumor.RECORDS_BYTES_CEILING),
            cluster=config.pool,
            cluster_is_unique=config.cluster != DEFAULT_CLUSTER,
            keyring=load_keyring(config),
            random=Random(random.getrandbits(64)),
        ) as gossip,
        background_tasks() as nursery,
    ):
        agents = KnownAgents(gossip, identity)
        calls = CallScreen(gossip, agents)
        yield Membership(config, gossip, agents, network, home, remembered, calls, nursery)


def _metadata(
    config: AgentConfig, state: BootstrapState, features: Mapping[str, int]
) -> AgentMetadata:
    """Return the metadata that an agent publishes by gossip."""
    if not config.server:
        return AgentMetadata(Role.CLIENT, config.datacenter, config.meta, node_id=config.node_id)
    return AgentMetadata(
        Role.SERVER,
        config.datacenter,
        config.meta,
        expect=config.bootstrap_expect,
        digest=state.digest,
        agreed=state.agreed,
        wan=config.advertise_wan or "",
        node_id=config.node_id,
        features=features,
        access_control=config.acl.enabled,
    )


@cache  # it reads files, and clients ask regularly
def _version() -> str:
    try:
        return version("quorumkit")
    except PackageNotFoundError:
        return "unknown"
