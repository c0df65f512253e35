"""The reconciler: while this server leads, it writes to the catalog what gossip knows of the nodes.

`catalog.node.reconcile` decides what to write.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from logging import INFO, WARNING
from typing import TYPE_CHECKING, Final

import trio

import rumor
from catalog.members import MemberHealth
from catalog.features.services.commands import DeregisterNode
from catalog.node.reconcile import RESTORED, SERVERS, MemberView, node_of, reconcile
from catalog.features.services.table import BY_SERVICE, SERVICE_TABLE
from catalog.log import log_event
from catalog.node.part import Part
from catalog.registry.transactions import batches

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


RECONCILE_SECONDS: Final = 60.0
"""The time between two full comparisons of gossip with the catalog, as in Consul."""


class Reconciler(Part):
    """Makes the catalog agree with gossip while this server leads."""

    def __init__(self, server: RunningServer, interval: float = RECONCILE_SECONDS) -> None:
        self._server = server
        self._agents = server.node.agents
        self._interval = interval
        self._first_index = server.raft.statistics().last_index
        """The entries up to this one were in the log when the server started."""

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
        nodes = {view.node.name: view for view in self._server.db[SERVICE_TABLE].nodes()}
        members = self._members(nodes)
        if not self._server.knows_all_members and self._server.db.replaced_at > self._first_index:
            # The health in a backup proves nothing: a node is critical until gossip knows it.
            for name, view in nodes.items():
                if view.health is not None:
                    members.setdefault(name, MemberView(view.node, MemberHealth.FAILED))
        operations = reconcile(nodes, members, leader=self._server.node.name)
        if not self._server.knows_all_members:
            known = self._agents.known
            operations = tuple(
                one for one in operations if type(one) is not DeregisterNode or one.node in known
            )
        for command in batches(operations):
            applied = await self._server.propose(command)
            if not applied.ok:
                text = "reconciliation: %(error)s"
                log_event(INFO, "reconcile_refused", text, error=applied.detail)
        return self._interval

    def _members(self, nodes: Iterable[str]) -> dict[str, MemberView]:
        """Return the members, except those that have left and whose node is already removed."""
        members = {}
        for name in sorted({*self._agents.present, *nodes}):
            known = self._agents.known.get(name)
            if known is None or self._agents.is_foreign(known):
                continue
            try:
                members[name] = MemberView(node_of(known), known.health, known.address[1])
            except (TypeError, ValueError) as error:
                text = "ignoring member %(member)r: its metadata is invalid: %(error)s"
                log_event(WARNING, "member_ignored", text, member=name, error=str(error))
        return members
