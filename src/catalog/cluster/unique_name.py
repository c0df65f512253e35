"""Two agents with the same node name: the one that started later ends.

They would remove each other's services from the catalog. It happens when a machine is copied
together with its configuration. Gossip reports members that use one name at two addresses. That
alone is no conflict: after a restart with another address, others still know the old one. So the
agent at the other address is asked.
"""

from __future__ import annotations

from typing import Final

import trio
from attrs import field, frozen

import rumor
from catalog.cluster.requests import Info
from catalog.errors import AgentFailed, CatalogError, StartError
from catalog.rpc.connections import Connections
from quorumkit.addresses import Address, format_address
from quorumkit.cluster_ids import succeeds

ANSWER_SECONDS: Final = 3.0
"""The timeout for the other agent's answer."""


@frozen
class UniqueName:
    """The claim of this agent to its name."""

    gossip: rumor.Agent
    connections: Connections
    instance: str
    """See `AgentInfo.instance`."""
    _started: float = field(factory=trio.current_time)

    @property
    def uptime(self) -> float:
        """Seconds since this agent started."""
        return trio.current_time() - self._started

    async def check(self) -> None:
        """Raise `StartError` if an agent that started earlier has the same name."""
        name = self.gossip.name
        rival = self.gossip.conflicts.get(name)
        if rival is not None and await self._is_older(rival):
            raise StartError(
                f"an agent named {name!r} already runs at {format_address(rival)}; this one ends: "
                f"give it another name, or stop that one"
            )

    async def run(self) -> None:
        """Check again whenever gossip reports a conflict; raise `AgentFailed` if this one loses."""
        async with self.gossip.subscribe(records=False) as events:
            async for event in events:
                if isinstance(event, rumor.Conflicted) and event.member.name == self.gossip.name:
                    try:
                        await self.check()
                    except StartError as error:
                        raise AgentFailed(str(error)) from error

    async def _is_older(self, address: Address) -> bool:
        """Return true if an agent with our name runs at this address, and started before us."""
        try:
            info = await self.connections.call(address, Info(), timeout=ANSWER_SECONDS)
        except CatalogError:
            return False  # it is gone, or the address belongs to another cluster now
        if info.name != self.gossip.name or info.instance == self.instance:
            return False
        if info.epoch and succeeds(self.connections.identity.id, info.epoch):
            return False  # it is a server from before a recovery
        return (info.uptime, info.instance) > (self.uptime, self.instance)
