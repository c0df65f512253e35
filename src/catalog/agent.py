"""An agent of the standard registry in this process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import datetime

import trio
from attrs import asdict, field, frozen

import quorum
from catalog.api import ScopedCatalog
from catalog.node.local.registrar import Registrar
from catalog.registry.services.checks import Status
from catalog.node.running import RunningNode
from catalog.statistics import NodeStatistics


@frozen
class AgentStatistics(NodeStatistics):
    """Numbers about a running agent."""

    services: int
    """Services that are registered with this agent."""
    checks: Mapping[Status, int] = field(hash=False)
    """The number of checks of this agent with each status."""


class Agent(ScopedCatalog):
    """A running agent, with the methods of `Catalog`; opened by `open_catalog`."""

    def __init__(self, node: RunningNode) -> None:
        super().__init__(node)
        self.node = node
        """The node that runs the standard features."""
        self._trio_token = trio.lowlevel.current_trio_token()

    @property
    def name(self) -> str:
        """The name of the agent and of its node."""
        return self.node.name

    @property
    def address(self) -> str:
        """See `RunningNode.address`."""
        return self.node.address

    @property
    def address_wan(self) -> str | None:
        """See `RunningNode.address_wan`."""
        return self.node.address_wan

    @property
    def left(self) -> trio.Event:
        """See `RunningNode.left`."""
        return self.node.left

    @property
    def server(self) -> quorum.Server | None:
        """The Raft server of this agent, once it runs."""
        return self.node.raft

    raft = server

    async def is_ready(self) -> bool:
        """See `RunningNode.is_ready`."""
        return await self.node.is_ready()

    async def wait_leader(self) -> str:
        """See `RunningNode.wait_leader`."""
        return await self.node.wait_leader()

    async def leave(self) -> None:
        """Deregister all services, and leave the cluster; see `RunningNode.leave`.

        An agent that stops without this looks like a crashed one: its node becomes critical, and
        its services stay in the catalog until it comes back.
        """
        await self.node.leave()

    async def hand_over(self) -> None:
        """See `RunningNode.hand_over`."""
        await self.node.hand_over()

    def renew_certificates(self) -> datetime | None:
        """See `RunningNode.renew_certificates`."""
        return self.node.renew_certificates()

    def statistics(self) -> AgentStatistics:
        """Return numbers for monitoring. Any thread may call this."""
        if not trio.lowlevel.in_trio_run():
            return trio.from_thread.run_sync(self.statistics, trio_token=self._trio_token)
        local = self.node.part(Registrar).local
        return AgentStatistics(
            **asdict(self.node.statistics(), recurse=False),
            services=len(local.services),
            checks=Counter(state.status for state in local.states.values()),
        )
