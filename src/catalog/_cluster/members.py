"""The known agents: members of the gossip pool and their metadata.

Every request uses this list, so a member is decoded only when it changes. Members with invalid
metadata are ignored and logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from logging import WARNING
from typing import Final

import trio

import rumor
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.log import log_event
from catalog._cluster.metadata import MEMBER_HEALTH, AgentMetadata, KnownAgent
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog.errors import ProtocolError
from quorumkit._bounded import LogOnce
from quorumkit._net.addresses import Address
from quorumkit._net.cluster_ids import split_id

INVALID_MEMBERS_MAX: Final = 1000
"""The number of members with invalid metadata that are remembered, to log each only once."""


class KnownAgents:
    """The known agents, sorted by name."""

    def __init__(self, gossip: rumor.Agent, identity: ClusterIdentity) -> None:
        self.identity = identity
        self.known: Mapping[str, KnownAgent] = {}
        """All agents, including those that failed or left."""
        self.present: Mapping[str, KnownAgent] = {}
        """All servers, and the client agents that have not left. Thousands may leave in a day."""
        self.servers: Mapping[str, Address] = {}
        """The live servers of this agent's Raft cluster, with their addresses."""
        self.conflicting: tuple[str, ...] = ()
        """The live servers with the data of another cluster, such as a pre-recovery one."""
        self.advertise_access_control: bool = False
        """True if a live agent or a failed server says that the cluster has access control."""
        self.missed_others = False
        """True if the agent knew of other members at its start, and reached none of them."""
        self._gossip = gossip
        self._members: Mapping[str, rumor.Member] = {}
        """Gossip's members at the time of the last `read`."""
        self._invalid_members = LogOnce(INVALID_MEMBERS_MAX)
        self._wakeup = trio.Event()
        identity.on_change = self._classify_servers
        self.read()

    @property
    def bootstrapped(self) -> list[Address]:
        """The addresses of the other live servers that take part in Raft."""
        servers = (agent for name, agent in self.present.items() if name in self.servers)
        others = (server for server in servers if server.name != self._gossip.name)
        return [server.address for server in others if server.metadata.in_raft]

    @property
    def failed_servers(self) -> list[Address]:
        """The addresses of servers that seem dead, perhaps only because this agent was cut off."""
        failed = (agent for agent in self.present.values() if agent.health is MemberHealth.FAILED)
        return [agent.address for agent in failed if agent.server and not self.is_foreign(agent)]

    @property
    def me(self) -> KnownAgent:
        """This agent."""
        return self.known[self._gossip.name]

    def likely_address(self, agent: KnownAgent) -> Address:
        """Return an agent's address, or the new one if it seems to have restarted elsewhere.

        Gossip lists the old address until the suspicion ends, which is too late for an election.
        It reports the new one as a conflict, unless the new process has a lower incarnation.
        """
        if agent.health is MemberHealth.SUSPECT:
            return self._gossip.conflicts.get(agent.name, agent.address)
        return agent.address

    def is_foreign(self, agent: KnownAgent) -> bool:
        """Return whether an agent is a server that has the data of another cluster."""
        metadata = agent.metadata
        has_data = metadata.in_raft and bool(metadata.cluster_id)
        return has_data and metadata.cluster_id != self.identity.id

    async def wait_change(self) -> None:
        """Wait for the next change of the known agents or of the cluster ID."""
        await self._wakeup.wait()

    def wake(self) -> None:
        """Wake all callers of `wait_change`."""
        self._wakeup.set()
        self._wakeup = trio.Event()

    async def run(self) -> None:
        """Follow gossip until cancelled."""
        async with self._gossip.subscribe(records=False) as events:
            async for event in events:
                self.read()
                if isinstance(event, rumor.Conflicted):
                    self.wake()  # `likely_address` may have changed

    def read(self) -> None:
        """Update the known agents from gossip's current member list."""
        if self._members is self._gossip.members:  # gossip replaces the mapping on every change
            return
        updates = self._decode_changes(self._members, self._gossip.members)
        self._members = self._gossip.members
        if not updates:
            return
        self.known = _with_updates(self.known, updates)
        present_updates = {name: _if_present(agent) for name, agent in updates.items()}
        self.present = _with_updates(self.present, present_updates)
        if not self.identity.id:
            self._learn_cluster_id()
        self._classify_servers()

    def _decode_changes(
        self, old: Mapping[str, rumor.Member], new: Mapping[str, rumor.Member]
    ) -> dict[str, KnownAgent | None]:
        """Return the agents that have changed; `None` for one that is gone or invalid."""
        updates = {
            name: self._decode(member)
            for name, member in new.items()
            if old.get(name) is not member
        }
        added_count = sum(name not in old for name in updates)
        some_are_gone = len(old) + added_count > len(new)  # faster than comparing the names
        if some_are_gone:
            for name in old.keys() - new.keys():
                updates[name] = None
        return {name: agent for name, agent in updates.items() if agent != self.known.get(name)}

    def _learn_cluster_id(self) -> None:
        """Adopt the cluster ID that the members publish, preferring live ones and then servers.

        A recovery appends a suffix to the ID. Gossip can be forged, so the suffix is dropped here,
        and is learned from a handshake instead; see `catalog._cluster.recoveries`.
        """
        agents = sorted(self.known.values(), key=lambda agent: (not agent.alive, not agent.server))
        for agent in agents:  # `learn` keeps the first ID that is not empty
            # `split_id` would not do: it removes one suffix, and a forged ID may have two.
            base_id, _, _ = agent.metadata.cluster_id.partition("-")
            self.identity.learn(base_id)

    def _decode(self, member: rumor.Member) -> KnownAgent | None:
        """Return a member as an agent; `None` if its metadata is invalid."""
        try:
            metadata = AgentMetadata.from_meta(member.meta)
        except ProtocolError as error:
            if self._invalid_members.is_new((member.name, member.incarnation)):
                text = "ignoring member %(member)r: %(error)s"
                log_event(WARNING, "member_ignored", text, member=member.name, error=str(error))
            return None
        return KnownAgent(member.name, member.address, MEMBER_HEALTH[member.health], metadata)

    def _classify_servers(self) -> None:
        """Recompute the attributes that depend on the members or the cluster ID; wake waiters."""
        # Gossip gets the ID without the suffix that a recovery appends. So the old servers stay in
        # the pool, and hear of the recovery.
        if self.identity.id:
            base_id, _ = split_id(self.identity.id)
            self._gossip.set_cluster_id(base_id)
        alive_servers = [agent for agent in self.present.values() if agent.server and agent.alive]
        self.servers = self._usable_addresses(alive_servers)
        self.conflicting = tuple(server.name for server in alive_servers if self.is_foreign(server))
        self.advertise_access_control = any(
            agent.metadata.access_control and _is_alive_or_failed_server(agent)
            for agent in self.present.values()
        )
        self.wake()

    def _usable_addresses(self, servers: list[KnownAgent]) -> dict[str, Address]:
        """Return the addresses by name of the servers in this list that can take our requests.

        Servers of another cluster are left out. So is a server whose address a forwarding agent has
        taken over before gossip noticed the failure, because requests would go round in circles.
        """
        forwarders = {
            agent.address: agent.name
            for agent in self.present.values()
            if agent.alive and not agent.metadata.in_raft
        }

        def has_lost_address(server: KnownAgent) -> bool:
            return server.address in forwarders and forwarders[server.address] != server.name

        return {
            server.name: server.address
            for server in servers
            if not self.is_foreign(server) and not has_lost_address(server)
        }


def _if_present(agent: KnownAgent | None) -> KnownAgent | None:
    """Return the agent if it belongs in `KnownAgents.present`, and `None` otherwise."""
    if agent is None:
        return None
    is_departed_client = not agent.server and agent.health is MemberHealth.LEFT
    return None if is_departed_client else agent


def _is_alive_or_failed_server(agent: KnownAgent) -> bool:
    """Return whether an agent is alive, or is a server that has failed without leaving."""
    return agent.alive or (agent.server and agent.health is MemberHealth.FAILED)


def _with_updates(
    agents: Mapping[str, KnownAgent], updates: Mapping[str, KnownAgent | None]
) -> dict[str, KnownAgent]:
    """Return a copy of `agents` with the updates, sorted by name. `None` removes an agent."""
    updated = dict(agents)
    for name, agent in updates.items():
        if agent is None:
            updated.pop(name, None)
        else:
            updated[name] = agent
    has_new_names = any(name in updated and name not in agents for name in updates)
    if has_new_names:  # otherwise the copy is still sorted
        return dict(sorted(updated.items()))
    return updated
