"""Applies the rule for restores (`quorumkit._net.restores`) to a server in gossip pools.

A restored server asks the other servers of its data centre, in the LAN and the WAN pool, before it
serves. A backup contains no addresses, so a server that starts alone may have nobody to ask. It
then serves programs, but withholds its cluster ID from agents until it has met one and asked.

After that, it may be a real recovery or a copy with agents of its own. So nothing stops it while it
runs, but it asks again before it joins new seeds, and before it answers other data centres.

`RestoreCheck` asks at these four moments. The functions after it run on the original's servers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from logging import ERROR
from typing import Final

import trio
from attrs import Factory, define, frozen

import quorum
import rumor
from catalog._cluster.members import KnownAgents
from catalog._cluster.operator import Operator
from catalog._cluster.status import AgentStatus
from catalog._config.agent import AgentConfig
from catalog._log import log_event
from catalog._members import Role
from catalog._rpc.network import Network
from catalog._rpc.offers import call_of
from catalog.errors import AgentFailed, CatalogError, StartError
from quorumkit._net.addresses import Address, format_address
from quorumkit._net.cluster_ids import split_id, succeeds
from quorumkit._net.restores import ANSWER_SECONDS_MAX, Answers, why_refused
from quorumkit._tasks.nursery import background_tasks

POLL_SECONDS: Final = 0.25
"""How often a lone server checks for other members. Those of its LAN pool also wake it."""


@frozen
class GossipPool:
    """A server's gossip agent and transports in one pool."""

    gossip: rumor.Agent
    network: Network
    seeds: Sequence[str] = ()
    """The seeds that the server may not have joined yet."""

    @property
    def others(self) -> dict[str, Address]:
        """The other live members, including one that has this server's name."""
        gossip = self.gossip
        return {
            name: member.address
            for name, member in gossip.members.items()
            if name != gossip.name and member.health in (rumor.Health.ALIVE, rumor.Health.SUSPECT)
        } | gossip.conflicts

    async def fetch_members(self) -> None:
        """Get the whole member list, of which gossip may have brought only a part so far."""
        with trio.move_on_after(ANSWER_SECONDS_MAX), suppress(rumor.JoinFailed, rumor.AgentClosed):
            await (self.gossip.rejoin(self.others) if self.others else self.gossip.join(self.seeds))


@define(eq=False)
class RestoreCheck:
    """Stops a restored server whose original still has a leader."""

    _config: AgentConfig
    _agents: KnownAgents
    _pools: Sequence[GossipPool]
    """The LAN pool, and then the WAN pool if there is one."""
    _voters: set[str] = Factory(set)
    """The voters that the other servers have reported."""

    async def before_serving(self, cluster_id: str, *, was_member: bool) -> None:
        """Check the ID in a server's log, if it is restored and has never been announced.

        Raise `StartError` if the original has a leader. If there was nobody to ask, withhold the
        ID, unless this server `was_member` of the original, and has tried the members it remembers.
        """
        identity, (origin, _) = self._agents.identity, split_id(cluster_id)
        if not succeeds(cluster_id, identity.id or origin):
            return
        identity.is_withheld = True
        identity.learn(origin)  # until then, gossip ignores the original's calls to this address
        while self._is_alone and self._pools[0].network.awaits_former_cluster:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        was_alone = self._is_alone
        if refusal := await self._why_refused(cluster_id, self._config.raft.election_timeout):
            raise StartError(refusal)
        identity.is_withheld = was_alone and not was_member

    async def before_announcing(self, restored_id: str) -> None:
        """If the ID is withheld, wait for another member and ask; may raise `AgentFailed`."""
        if not self._agents.identity.is_withheld:
            return
        while self._is_alone:
            with trio.move_on_after(POLL_SECONDS):
                await self._agents.wait_change()
        # This server has taken writes, so old servers that return get no time for an election.
        if refusal := await self._why_refused(restored_id, election_timeout=0):
            raise AgentFailed(refusal)
        self._agents.identity.is_withheld = False

    async def why_not_join(self, seeds: Iterable[str]) -> str:
        """Return a refusal if these agents and this one include a copy and its running original."""
        agents: list[tuple[Network, Address]] = []
        for seed in seeds:
            with suppress(rumor.ResolveError, ValueError):  # the join reports it
                agents += [(self._pools[0].network, one) for one in await rumor.resolve(seed)]
        ids = {cluster_id for cluster_id, _ in (await self._ask(agents)).values()}
        newest = max([self._agents.identity.announced_id, *ids], key=lambda one: split_id(one)[1])
        if not any(succeeds(newest, one) for one in ids):
            return ""
        return await why_refused(newest, partial(self._ask, agents, newest))

    async def guard_wan(self, wan: GossipPool) -> None:
        """In a restored cluster, answer other data centres only after asking in their pool."""
        agents, wan_identity = self._agents, wan.network.connections.identity
        while not split_id(restored_id := agents.identity.id)[1]:
            await agents.wait_change()
        wan_identity.is_withheld = True
        while all(map(self._is_local, wan.others)):  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        await wan.fetch_members()
        in_lan = {one.metadata.wan for one in agents.present.values()}  # they hear of the recovery
        strangers = [
            (wan.network, address)
            for name, address in wan.others.items()
            if self._is_local(name) and format_address(address) not in in_lan
        ]
        if refusal := await why_refused(restored_id, partial(self._ask, strangers)):
            text = "this server does not answer other data centres: %(reason)s"
            log_event(ERROR, "restore_refused", text, reason=refusal)
        wan_identity.is_withheld = bool(refusal)

    @property
    def _is_alone(self) -> bool:
        return not any(pool.others for pool in self._pools)

    def _is_local(self, wan_name: str) -> bool:
        return wan_name.endswith(f".{self._config.datacenter}")

    async def _why_refused(self, restored_id: str, election_timeout: float) -> str:
        """Apply the rule. A refused server leaves, so that the original lists no failed member."""
        for pool in self._pools:
            await pool.fetch_members()
        refusal = await why_refused(
            restored_id,
            lambda: self._ask(self._servers(), restored_id),
            election_timeout,
            self._config.data_dir,
        )
        # Leaving under the name of a voter would remove that voter from the original.
        if refusal and self._voters and self._config.name not in self._voters:
            for pool in self._pools:
                await pool.gossip.leave()
        return refusal

    async def _ask(
        self, agents: Iterable[tuple[Network, Address]], restored_id: str = ""
    ) -> Answers:
        """Ask each agent once. Those of the original of `restored_id` also report its voters."""
        datacenter = self._config.datacenter
        get_info = call_of(AgentStatus.info, (), {}, datacenter=datacenter)
        get_peers = call_of(Operator.peers, (), {"stale": True}, "", datacenter)
        answers: dict[Address, tuple[str, str | None]] = {}

        async def ask(network: Network, address: Address) -> None:
            with trio.move_on_after(ANSWER_SECONDS_MAX), suppress(CatalogError):
                async with background_tasks() as tasks:
                    connections = network.connections.without_cluster_id(tasks)
                    info = await connections.send(address, get_info)
                    cluster_id = info.epoch or ""
                    answers[address] = cluster_id, info.leader
                    has_peers = info.leader or info.agent == Role.CLIENT  # which asks a server
                    if has_peers and succeeds(restored_id, cluster_id):
                        peers = (await connections.send(address, get_peers)).peers
                        self._voters.update(peer.name for peer in peers if peer.voter)
                        leader = next((peer.name for peer in peers if peer.leader), info.leader)
                        answers[address] = cluster_id, leader

        async with trio.open_nursery() as nursery:
            for network, address in agents:
                nursery.start_soon(ask, network, address)
        return answers

    def _servers(self) -> Iterator[tuple[Network, Address]]:
        """Yield the other servers of this data centre, which have its name as a WAN suffix."""
        self._agents.read()
        for pool in self._pools:
            for name, address in pool.others.items():
                known = self._agents.known.get(name)
                if known.server if known else self._is_local(name):
                    yield pool.network, address


async def wait_until_asked(agents: KnownAgents) -> None:
    """Delay a restart of Raft while another server withholds its ID, and so is about to ask.

    Otherwise old servers that return could elect a leader first, and stop their successor.
    """
    with trio.move_on_after(2 * ANSWER_SECONDS_MAX):
        while _withholding_servers(agents):
            await agents.wait_change()


async def contact_withholding_servers(gossip: rumor.Agent, agents: KnownAgents) -> None:
    """Send the member list to each server that withholds its ID, so that it can ask.

    At a former address, it may have refuted its failure without learning of any other member.
    """
    while True:
        if servers := _withholding_servers(agents):
            with suppress(rumor.JoinFailed, rumor.AgentClosed):
                await gossip.rejoin(servers)
        while servers == _withholding_servers(agents):
            await agents.wait_change()


def is_copy(agents: KnownAgents, server: quorum.Server, recovered_id: str) -> bool:
    """Return whether `server` has a leader, and none of its voters is in the recovered cluster.

    A copy with agents of its own cannot ask if gossip merges the pools, as after a partition.
    """
    ours = server.statistics()
    voters = map(agents.present.get, ours.members.voters)
    ids = [one.metadata.cluster_id for one in voters if one and one.alive]
    return ours.leader is not None and not ours.stopped and recovered_id not in ids


def _withholding_servers(agents: KnownAgents) -> dict[str, Address]:
    in_raft = (agents.known[name] for name in agents.servers if agents.known[name].metadata.in_raft)
    return {one.name: one.address for one in in_raft if not one.metadata.cluster_id}
