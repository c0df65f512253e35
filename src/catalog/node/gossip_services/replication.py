"""The part that publishes this agent's gossip instances, and adds those of all agents to reads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from catalog.node.gossip_services.publisher import RecordPublisher
from catalog.features.gossip_services.reads import READS, MergedReads
from catalog.node.gossip_services.view import GossipView
from catalog.node.local.registrar import Publishing
from catalog.node.local.registrations import LocalState
from catalog.rpc.request import Handler, Request

if TYPE_CHECKING:
    from catalog.node.running import RunningNode


class GossipReplication(Publishing):
    """The instances with gossip replication, as this agent knows them."""

    def __init__(self, node: RunningNode, *, bytes_max: int) -> None:
        self._node = node
        self._bytes_max = bytes_max
        self.view = GossipView(node.config, node.gossip, node.agents)
        """The instances of all living agents."""

    def publisher_for(self, local: LocalState) -> RecordPublisher:
        """See `Publishing.publisher_for`."""
        node = self._node
        return RecordPublisher(
            local,
            node.gossip,
            self.view,
            bytes_max=self._bytes_max,
            serverless=node.config.serverless,
        )

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:
        """Merge the gossip instances into the reads of this data centre."""
        if kind not in READS:
            return route
        node = self._node
        merged = MergedReads(self.view, route, node).read
        return lambda one: route(one) if one.datacenter and node.is_elsewhere(one) else merged(one)

    async def run(self) -> None:
        """Follow the records of all agents."""
        await self.view.run()
