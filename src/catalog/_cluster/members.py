"""The known agents: members of the gossip pool and their metadata.

Every request uses this list, so a member is decoded only when it changes. Members with invalid
metadata are ignored and logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from logging import WARNING

import trio

import rumor
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.log import log_event
from catalog._cluster.metadata import MEMBER_HEALTH, AgentMetadata, KnownAgent
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog.errors import ProtocolError
from quorumkit._net.addresses import Address
from quorumkit._net.cluster_ids import split_id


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
        self._members: Mapping[str, rumor.Member] = {}
        """The members that were decoded last."""
        self._gossip = gossip
        self._invalid_members: dict[str, int] = {}
        """Members with invalid metadata, with the incarnation that was logged."""
        self._wakeup = trio.Event()
        identity.on_change = self._classify_servers
        self.read()

    @property
    def bootstrapped(self) -> list[Address]:
        """The addresses of the other live servers that take part in Raft."""
        return [
            agent.address
            for name, agent in self.present.items()
            if name in self.servers and agent.metadata.in_raft and name != self._gossip.name
        ]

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
        rival = self._gossip.conflicts.get(agent.name)
        return rival if rival and agent.health is MemberHealth.SUSPECT else agent.address

    def is_foreign(self, agent: KnownAgent) -> bool:
        """Return true for a server with the data of another cluster."""
        return agent.metadata.in_raft and agent.metadata.cluster_id not in ("", self.identity.id)

    async def wait_change(self) -> None:
        """Wait until something changes from now on."""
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
        """Update the agents from gossip now."""
        if self._members is self._gossip.members:
            return
        before, self._members = self._members, self._gossip.members
        changed = {
            name: agent for name, agent in self._members.items() if before.get(name) is not agent
        }
        updates = {name: self._decode(agent) for name, agent in changed.items()}
        if len(before) + sum(name not in before for name in changed) > len(self._members):
            for name in before.keys() - self._members.keys():  # gossip has forgotten it
                updates[name] = None
                self._invalid_members.pop(name, None)
        updates = {name: agent for name, agent in updates.items() if agent != self.known.get(name)}
        if updates:
            self.known = _with_updates(self.known, updates)
            present = {
                name: agent if agent and _is_present(agent) else None
                for name, agent in updates.items()
            }
            self.present = _with_updates(self.present, present)
            if not self.identity.id:
                # Take only the part of the ID that a recovery keeps; see `recoveries` for the rest.
                # `split_id` would not do: it removes one suffix, and a forged ID may have two.
                for agent in sorted(self.known.values(), key=lambda it: (-it.alive, -it.server)):
                    self.identity.learn(agent.metadata.cluster_id.partition("-")[0])
            self._classify_servers()

    def _decode(self, member: rumor.Member) -> KnownAgent | None:
        """Return a member as an agent; `None` if its metadata is invalid."""
        try:
            metadata = AgentMetadata.from_meta(member.meta)
        except ProtocolError as error:
            if self._invalid_members.get(member.name) != member.incarnation:
                text = "ignoring member %(member)r: %(error)s"
                log_event(WARNING, "member_ignored", text, member=member.name, error=str(error))
            self._invalid_members[member.name] = member.incarnation
            return None
        return KnownAgent(member.name, member.address, MEMBER_HEALTH[member.health], metadata)

    def _classify_servers(self) -> None:
        """Update `servers` and `conflicting`, after the members or the cluster ID have changed."""
        # Gossip gets only the part of the ID that a recovery keeps. So the old servers stay in the
        # pool, and hear of the recovery.
        if self.identity.id:
            self._gossip.set_cluster_id(split_id(self.identity.id)[0])
        alive_servers = [agent for agent in self.present.values() if agent.server and agent.alive]
        # Until gossip notices that a server has failed, another agent may have taken over its
        # address. If that agent forwards requests itself, they would go round in circles. So such
        # addresses are left out.
        forwarding = {
            agent.address: agent.name
            for agent in self.present.values()
            if agent.alive and not agent.metadata.in_raft
        }
        self.servers = {
            server.name: server.address
            for server in alive_servers
            if not self.is_foreign(server)
            and forwarding.get(server.address, server.name) == server.name
        }
        self.conflicting = tuple(server.name for server in alive_servers if self.is_foreign(server))
        self.advertise_access_control = any(
            agent.metadata.access_control and agent.health is not MemberHealth.LEFT
            for agent in self.present.values()
            if agent.server or agent.alive
        )
        self.wake()


def _is_present(agent: KnownAgent) -> bool:
    return agent.server or agent.health is not MemberHealth.LEFT


def _with_updates(
    agents: Mapping[str, KnownAgent], updates: Mapping[str, KnownAgent | None]
) -> dict[str, KnownAgent]:
    """Return a sorted copy with some agents replaced, added or, for `None`, removed."""
    updated = dict(agents)
    for name, agent in updates.items():
        if agent is None:
            updated.pop(name, None)
        else:
            updated[name] = agent
    has_new_names = any(agent and name not in agents for name, agent in updates.items())
    return dict(sorted(updated.items())) if has_new_names else updated
