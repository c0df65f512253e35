"""The reconciler, which runs on the leader and writes gossip's view of nodes to the catalog.

`catalog._agent.reconcile` decides what to write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from logging import INFO, WARNING
from typing import Final

import trio

import quorum
import rumor
from catalog._agent.reconcile import (
    RESTORED_RECORD_KEY,
    SERVERS,
    MemberView,
    Operation,
    node_of,
    reconcile,
)
from catalog._calls.servers import Servers
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.log import log_event
from catalog._cluster.members import KnownAgents
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.part import Services
from catalog._registry.services.values import NodeView
from catalog._registry.sessions.part import Sessions
from catalog.errors import QuorumError, Refused
from quorumkit._net.cluster_ids import split_id

RECONCILE_SECONDS: Final = 60.0
"""The time between two full comparisons of gossip with the catalog, as in Consul."""
WRITES_MAX: Final = 128
"""The number of commands that are sent at once, and so share log entries."""


class Reconciler:
    """Makes the catalog agree with gossip. The server calls `reconcile` while it leads."""

    def __init__(
        self,
        raft: quorum.Server,
        servers: Servers,
        gossip: rumor.Agent,
        agents: KnownAgents,
        knows_all_members: Callable[[], bool],
        *,
        has_sessions: bool,
    ) -> None:
        self._raft = raft
        self._servers = servers
        self._gossip = gossip
        self._agents = agents
        self._knows_all_members = knows_all_members
        self._has_sessions = has_sessions
        self._first_index = raft.statistics().last_index
        """The entries up to this one were in the log when the server started."""
        self._is_restored = False

    async def note_restore(self) -> None:
        """After a restore, distrust the backup's node health, and tell the agents to resync."""
        self._is_restored = True
        with suppress(rumor.AgentClosed):  # the intervals of the agents remain
            await self._gossip.publish(RESTORED_RECORD_KEY, str(self._raft.applied_index).encode())

    async def reconcile(self) -> float:
        """Write what differs; return the seconds until the next comparison."""
        nodes = await self._nodes()
        _, recovered_at = split_id(self._raft.statistics().cluster_id)
        if not self._is_restored and 0 < recovered_at >= self._first_index:
            await self.note_restore()
        members = self._members(nodes)
        if not self._knows_all_members():  # so a node that gossip does not know may be alive
            for name in nodes.keys() - members.keys():
                if self._is_restored and nodes[name].health is not None:
                    members[name] = MemberView(nodes[name].node, MemberHealth.FAILED)
                elif name not in self._agents.known:
                    del nodes[name]
        for name in sorted(nodes.keys() - members.keys()):
            if nodes[name].health is not None and await self._has_long_session(name):
                members[name] = MemberView(nodes[name].node, MemberHealth.FAILED)
        for operations in reconcile(nodes, members, leader=self._gossip.name):
            for start in range(0, len(operations), WRITES_MAX):
                await self._write_all(operations[start : start + WRITES_MAX])
        return RECONCILE_SECONDS

    async def _has_long_session(self, node: str) -> bool:
        """Return whether deregistering a node could free a lock that its holder still relies on.

        Gossip forgets a partitioned node when the servers restart, which a long TTL outlasts.
        """
        if not self._has_sessions:
            return False
        sessions = (await self._servers.read(Sessions.all, node)).value
        return any(
            not session.node_checks and (session.ttl or 0) > session.lock_delay
            for session in sessions
        )

    async def _nodes(self) -> dict[str, NodeView]:
        """Return the nodes, with only the instances of the `SERVERS` service."""
        views = (await self._servers.read(Services.nodes, instances=False)).value
        nodes = {view.node.name: view for view in views}
        for row in (await self._servers.read(Services.lookup, SERVERS)).value.instances:
            if (view := nodes.get(row.node.name)) is not None:
                nodes[row.node.name] = evolve_unchecked(view, instances=(*view.instances, row))
        return nodes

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

    async def _write_all(self, operations: list[Operation]) -> None:
        """Send commands at once. Raise the first error, so that the comparison is repeated."""
        errors: list[QuorumError] = []

        async def write(operation: Operation) -> None:
            command, *arguments = operation
            try:
                await self._servers.do(command, *arguments)
            except Refused as error:
                text = "reconciliation: %(error)s"
                log_event(INFO, "reconcile_refused", text, error=error.detail)
            except QuorumError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for operation in operations:
                nursery.start_soon(write, operation)
        if errors:
            raise errors[0]
