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
    is_external,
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
        self._start_index = raft.statistics().last_index
        """The last index of the log when the server started."""
        self._is_restored = False

    async def note_restore(self) -> None:
        """After a restore, distrust the backup's node health, and tell the agents to resync."""
        self._is_restored = True
        record = str(self._raft.applied_index).encode()  # differs for each restore
        with suppress(rumor.AgentClosed):  # the agents still resync periodically
            await self._gossip.publish(RESTORED_RECORD_KEY, record)

    async def reconcile(self) -> float:
        """Update the catalog from gossip, and return the seconds until the next comparison."""
        nodes = await self._nodes()
        if not self._is_restored and self._was_recovered_since_start():
            await self.note_restore()
        members = self._members(nodes)
        if not self._knows_all_members():
            self._spare_unknown_nodes(nodes, members)
        await self._spare_nodes_with_long_sessions(nodes, members)
        for_departed, for_alive = reconcile(nodes, members, leader=self._gossip.name)
        await self._write_in_batches(for_departed)
        await self._write_in_batches(for_alive)
        return RECONCILE_SECONDS

    def _was_recovered_since_start(self) -> bool:
        """Return whether the cluster was recovered while this server ran, or as it started."""
        _, recovery_index = split_id(self._raft.statistics().cluster_id)
        was_ever_recovered = recovery_index > 0
        return was_ever_recovered and recovery_index >= self._start_index

    def _spare_unknown_nodes(
        self, nodes: dict[str, NodeView], members: dict[str, MemberView]
    ) -> None:
        """Edit both arguments so that no node is deregistered only because gossip lacks it.

        Soon after the server's start, such a node may be alive. It is left alone, or marked as
        failed if its health comes from a backup.
        """
        for name in nodes.keys() - members.keys():
            view = nodes[name]
            has_health_from_backup = self._is_restored and not is_external(view)
            if has_health_from_backup:
                members[name] = MemberView(view.node, MemberHealth.FAILED)
            elif name not in self._agents.known:
                del nodes[name]

    async def _spare_nodes_with_long_sessions(
        self, nodes: dict[str, NodeView], members: dict[str, MemberView]
    ) -> None:
        """Keep the nodes that gossip has forgotten, but whose sessions may still hold locks.

        They are added to `members` as failed, so that they are not deregistered.
        """
        for name in sorted(nodes.keys() - members.keys()):
            view = nodes[name]
            if not is_external(view) and await self._has_long_session(name):
                members[name] = MemberView(view.node, MemberHealth.FAILED)

    async def _has_long_session(self, node: str) -> bool:
        """Return whether deregistering a node could free a lock that its holder still relies on.

        Gossip forgets a partitioned node when the servers restart. If a session depends only on a
        TTL that exceeds its lock delay, its holder may not have noticed the partition by then.
        """
        if not self._has_sessions:
            return False
        reply = await self._servers.read(Sessions.all, node)
        ttl_only_sessions = (session for session in reply.value if not session.node_checks)
        return any(
            session.ttl is not None and session.ttl > session.lock_delay
            for session in ttl_only_sessions
        )

    async def _nodes(self) -> dict[str, NodeView]:
        """Return the nodes, with only the instances of the `SERVERS` service."""
        nodes_reply = await self._servers.read(Services.nodes, instances=False)
        nodes = {view.node.name: view for view in nodes_reply.value}
        servers_reply = await self._servers.read(Services.lookup, SERVERS)
        for instance in servers_reply.value.instances:
            name = instance.node.name
            view = nodes.get(name)
            if view is not None:
                instances = (*view.instances, instance)
                nodes[name] = evolve_unchecked(view, instances=instances)
        return nodes

    def _members(self, node_names: Iterable[str]) -> dict[str, MemberView]:
        """Return the members that are present in gossip, or have left but are in `node_names`.

        Servers of another cluster are left out, and so are members with invalid metadata.
        """
        members = {}
        for name in sorted({*self._agents.present, *node_names}):
            agent = self._agents.known.get(name)
            if agent is None or self._agents.is_foreign(agent):
                continue
            _, port = agent.address
            try:
                members[name] = MemberView(node_of(agent), agent.health, port)
            except (TypeError, ValueError) as error:
                text = "ignoring member %(member)r: its metadata is invalid: %(error)s"
                log_event(WARNING, "member_ignored", text, member=name, error=str(error))
        return members

    async def _write_in_batches(self, operations: list[Operation]) -> None:
        """Send commands in batches of `WRITES_MAX`, one batch after the other."""
        for start in range(0, len(operations), WRITES_MAX):
            await self._write_batch(operations[start : start + WRITES_MAX])

    async def _write_batch(self, operations: list[Operation]) -> None:
        """Send commands concurrently.

        A refusal is only logged. Any other error is raised once all commands have finished, so that
        the comparison is repeated.
        """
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
