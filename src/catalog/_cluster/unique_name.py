"""Detects two agents with the same node name, and stops the one that started later.

The two would remove each other's services from the catalog. This happens when a machine is copied
together with its configuration. Gossip reports when one name is used at two addresses. That alone
proves no conflict: after a restart with a new address, other members still know the old one. So
this agent asks whether an agent with its name really runs at the other address.
"""

from __future__ import annotations

from typing import Final

import trio
from attrs import frozen

import rumor
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.status import AgentStatus
from catalog.errors import AgentFailed, QuorumError, StartError
from quorumkit._net.addresses import Address, format_address
from quorumkit._net.cluster_ids import succeeds

ANSWER_SECONDS: Final = 3.0
"""The timeout for the other agent's answer."""


@frozen
class UniqueName:
    """Checks that no older agent has this agent's name."""

    gossip: rumor.Agent
    connections: Connections
    status: AgentStatus

    async def check(self) -> None:
        """Raise `StartError` if an agent that started earlier has the same name."""
        name = self.gossip.name
        address = self.gossip.conflicts.get(name)
        if address is not None and await self._has_older_namesake(address):
            raise StartError(
                f"an agent named {name!r} already runs at {format_address(address)}, so this one "
                f"stops: give it another name, or stop that one"
            )

    async def run(self) -> None:
        """Repeat `check` whenever gossip reports a conflict; raise `AgentFailed` if it fails."""
        async with self.gossip.subscribe(records=False) as events:
            async for event in events:
                is_our_conflict = (
                    isinstance(event, rumor.Conflicted) and event.member.name == self.gossip.name
                )
                if not is_our_conflict:
                    continue
                try:
                    await self.check()
                except StartError as error:
                    raise AgentFailed(str(error)) from error

    async def _has_older_namesake(self, address: Address) -> bool:
        """Return true if an agent with our name runs at this address, and started before us."""
        try:
            with trio.fail_after(ANSWER_SECONDS):
                info = await self.connections.call(address, AgentStatus.info)
        except (QuorumError, trio.TooSlowError):
            return False  # it is gone, or the address belongs to another cluster now
        is_namesake = info.name == self.gossip.name and info.instance != self.status.instance
        if not is_namesake:
            return False
        predates_recovery = info.epoch and succeeds(self.connections.identity.id, info.epoch)
        if predates_recovery:
            return False
        # The instance is a random string, which breaks a tie.
        return (info.uptime, info.instance) > (self.status.uptime, self.status.instance)
