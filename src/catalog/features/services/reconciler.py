"""The reconciler: while this server leads, it writes to the catalog what gossip knows of the nodes.

`catalog.features.services.reconcile` decides what to write.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import trio

import rumor
from catalog.features.services.commands import DeregisterNode
from catalog.features.services.protection import EvictionGuard
from catalog.features.services.reconcile import RESTORED, SERVERS, MemberView, node_of, reconcile
from catalog.features.services.table import BY_SERVICE, SERVICE_TABLE
from catalog.features.services.values import NodeView
from catalog.node.part import Part
from catalog.store.command import Command
from catalog.store.transactions import batches

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


log = logging.getLogger("catalog")


class Reconciler(Part):
    """Makes the catalog agree with gossip while this server leads."""

    def __init__(self, server: RunningServer) -> None:
        config = server.node.config
        share, window = config.eviction_share, config.eviction_window
        self._server = server
        self._agents = server.node.agents
        self._guard = None if share is None else EvictionGuard(share, window)
        """The protection against mass eviction, if it is enabled."""
        self._term = 0
        """The term in which the guard was created."""

    async def run(self) -> None:
        """Reconcile after changes and at intervals, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._announce_restores)
            await self._server.while_leading(self._reconcile)

    async def _announce_restores(self) -> None:
        """Tell the agents of each restore: a backup lacks their latest registrations."""
        server, db = self._server, self._server.db
        while True:
            restored = db.restored
            while db.restored == restored:  # a restore wakes the readers of all topics
                await db.wait_change(SERVICE_TABLE.topic(BY_SERVICE, SERVERS))
            if server.raft.is_leader:
                with suppress(rumor.AgentClosed):  # the intervals remain
                    await server.node.gossip.publish(RESTORED, str(db.applied).encode())

    async def _reconcile(self) -> float:
        await self._server.barrier()
        members = self._members()
        nodes = {view.node.name: view for view in self._server.db[SERVICE_TABLE].nodes()}
        operations = reconcile(nodes, members, leader=self._server.node.name)
        if not self._server.knows_all_members:
            known = self._agents.known
            operations = tuple(
                one for one in operations if type(one) is not DeregisterNode or one.node in known
            )
        for command in batches(self._guarded(operations, nodes, members)):
            applied = await self._server.propose(command)
            if not applied.ok:
                log.info("reconciliation: %s", applied.detail)
        return self._server.node.config.reconcile_interval

    def _guarded(
        self,
        operations: Sequence[Command[Any]],
        nodes: dict[str, NodeView],
        members: dict[str, MemberView],
    ) -> Sequence[Command[Any]]:
        """Replace evictions if too many nodes failed at once."""
        if self._guard is None:
            return operations
        if self._term != self._server.raft.term:
            self._term = self._server.raft.term
            self._guard = EvictionGuard(self._guard.share, self._guard.window)
        paused = self._guard.eviction_paused
        admitted = self._guard.admit(operations, nodes, members, now=trio.current_time())
        if paused != self._guard.eviction_paused:
            log.warning(
                "%s", "evictions resume" if paused else "too many nodes failed: evictions pause"
            )
        return admitted

    def _members(self) -> dict[str, MemberView]:
        members = {}
        for name, known in self._agents.known.items():
            if self._agents.cluster.is_foreign(known):
                continue
            try:
                members[name] = MemberView(node_of(known), known.health, known.address[1])
            except (TypeError, ValueError) as error:
                log.warning("ignoring member %r: its metadata is invalid: %s", name, error)
        return members
