"""The cluster ID and member list that an agent persists.

After a restart, the agent contacts the saved members if no seed responds. Each request carries the
member's name and the cluster ID, so a different agent that has taken over the address ignores it.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Final

import trio
from attrs import frozen

import rumor
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.config.addresses import parse_address
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog._cluster.join import try_to_rejoin
from catalog._cluster.members import KnownAgents
from catalog.errors import StartError
from quorumkit._net.addresses import format_address

FILE: Final = "members.json"
MEMBERS_MAX: Final = 32
"""The maximum number of saved members. One that answers is enough, as it knows all the others."""
REJOIN_SECONDS: Final = 2.0
"""The pause between attempts to reach the saved members, and how long startup awaits the first."""


@frozen
class Saved:
    """The content of the file."""

    pool: str
    """The name of the gossip pool."""
    addresses: dict[str, str]
    """`host:port` by the name of the member."""
    cluster_id: str = ""


class SavedMembers:
    """Some other members of this agent's pool; none if it has no data directory."""

    def __init__(self, config: AgentConfig) -> None:
        self.addresses: dict[str, rumor.Address] = {}
        self.cluster_id: str = ""
        self._config = config
        self._file = SavedFile(config.data_dir, FILE, Saved, "move it aside")
        # An unreadable file is only a lost cache, so start without it.
        with suppress(StartError, ValueError):
            self._load()

    def _load(self) -> None:
        """Read the file, but ignore it if it was written for another gossip pool."""
        saved = self._file.load()
        if saved is not None and saved.pool == self._config.pool:
            self.addresses = {name: parse_address(text) for name, text in saved.addresses.items()}
            self.cluster_id = saved.cluster_id

    async def run(
        self,
        gossip: rumor.Agent,
        agents: KnownAgents,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Contact the saved members until another member is known, then keep the file current."""
        await self._rejoin_if_alone(gossip)
        task_status.started()
        while self._should_rejoin(gossip):
            await trio.sleep(REJOIN_SECONDS)
            await self._rejoin_if_alone(gossip)
        if self._file.directory is not None:
            await self._keep_saving(agents)

    async def _keep_saving(self, agents: KnownAgents) -> None:
        """Save the chosen members and the cluster ID whenever they change."""
        while True:
            agents.read()
            chosen = self._choose(agents)
            has_changed = chosen != self.addresses or agents.identity.id != self.cluster_id
            if has_changed:
                self.addresses = chosen
                self.cluster_id = agents.identity.id
                await self._save()
            else:
                await agents.wait_change()

    async def _save(self) -> None:
        """Write the addresses and the cluster ID to the file. A failure is only logged."""
        addresses = {name: format_address(address) for name, address in self.addresses.items()}
        saved = Saved(self._config.pool, addresses, self.cluster_id)
        await self._file.try_to_save(saved)

    def _should_rejoin(self, gossip: rumor.Agent) -> bool:
        """Return whether this agent is alone, and has saved members to call."""
        is_alone = len(gossip.members) == 1
        return is_alone and bool(self.addresses)

    async def _rejoin_if_alone(self, gossip: rumor.Agent) -> None:
        if self._should_rejoin(gossip):
            await try_to_rejoin(gossip, self.addresses, timeout=REJOIN_SECONDS)

    def _choose(self, agents: KnownAgents) -> dict[str, rumor.Address]:
        """Return the addresses of the members to save.

        Servers and live members are preferred. Members that are already saved come next, so that
        the file rarely changes.
        """
        others = [
            agent
            for agent in agents.present.values()
            if agent.name != self._config.name and agent.health is not MemberHealth.LEFT
        ]
        others.sort(
            key=lambda agent: (not agent.server, not agent.alive, agent.name not in self.addresses)
        )
        return {agent.name: agent.address for agent in islice(others, MEMBERS_MAX)}
