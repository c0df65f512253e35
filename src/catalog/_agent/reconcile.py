"""Reconciliation: the commands that make the catalog agree with gossip about the nodes.

Gossip knows first which nodes are alive; the catalog is what clients read. The leader therefore
writes what gossip knows, after each gossip event and at intervals, by Consul's rules:

* alive: the node is registered with its metadata, and its health is passing; a server is also an
  instance of the service `consul`, by which Consul's tools find the servers;
* failed: the node's health is critical; its services stay, because it may come back;
* left, or forgotten by gossip: the node is deregistered with all its services;
* a node without gossip health was registered from outside, and is left alone;
* the leader never deregisters itself nor declares itself failed.

Nothing is written where the catalog is already correct, so a quiet cluster causes no log entries.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from attrs import frozen

from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.metadata import KnownAgent
from catalog._registry.services.part import Services
from catalog._registry.services.values import ALIVE, FAILED, Node, NodeView, Service

Operation: TypeAlias = tuple[Callable[..., int], *tuple[Any, ...]]
"""A command of `Services`, followed by its arguments."""

SERVERS: Final = "consul"
"""The name of the service whose instances are the servers, and the ID of each instance."""
RESTORED_RECORD_KEY: Final = "restored"
"""The key of the gossip record by which a leader announces that it has restored a backup."""


@frozen
class MemberView:
    """A member of the gossip pool, for reconciliation."""

    node: Node
    """The node that the catalog should have."""
    health: MemberHealth = MemberHealth.ALIVE
    port: int = 0
    """The port at which other agents reach it."""

    @property
    def service(self) -> Service | None:
        """The service that the catalog should have for a server; `None` for a client."""
        return Service(SERVERS, port=self.port) if self.node.role is Role.SERVER else None


def node_of(agent: KnownAgent) -> Node:
    """Return an agent's node in the catalog; raise `ValueError` for invalid metadata."""
    metadata = agent.metadata
    host, _ = agent.address
    wan_host = _host_of(metadata.wan)
    has_separate_wan_host = bool(wan_host) and wan_host != host
    tagged_addresses = {"wan": wan_host} if has_separate_wan_host else {}
    return Node(
        agent.name,
        host,
        metadata.meta,
        metadata.role,
        metadata.datacenter,
        metadata.node_id,
        tagged_addresses,
    )


def _host_of(address: str) -> str:
    """Return the host of a `host:port`, without IPv6 brackets; empty if the address is empty."""
    host, _, _ = address.rpartition(":")
    return host.strip("[]")


def is_external(view: NodeView) -> bool:
    """Return true for a node that was registered from outside, and so has no gossip health."""
    return view.health is None


def reconcile(
    nodes: Mapping[str, NodeView], members: Mapping[str, MemberView], *, leader: str
) -> tuple[list[Operation], list[Operation]]:
    """Return two lists of operations: for departed nodes, and for live nodes.

    Apply the two lists in order, because a live agent may conflict with a departed node: it may
    have the same ID, or a name that differs only in case. Order within a list does not matter.

    Args:
        nodes: the nodes in the leader's replica after a barrier, by name. Only server nodes need to
            include their instances.
        members: all members that gossip knows, by name.
        leader: the name of the leader's node.

    """
    for_departed: list[Operation] = []
    for_alive: list[Operation] = []
    for name in sorted(nodes.keys() | members.keys()):
        view = nodes.get(name)
        member = members.get(name)
        is_leader = name == leader  # the leader counts as alive, whatever gossip says
        if member is not None and (member.health.alive or is_leader):
            needs_registration = view is None or not _is_in_sync(view, member)
            if needs_registration:
                for_alive.append((Services.register_agent, member.node, member.service))
        elif view is not None and not is_leader:
            for_departed += _reconcile_departed(name, view, member)
    return for_departed, for_alive


def _reconcile_departed(name: str, view: NodeView, member: MemberView | None) -> list[Operation]:
    """Return the operation, if any, for a registered node that gossip does not consider alive."""
    is_unknown_to_gossip = member is None
    if is_unknown_to_gossip and is_external(view):
        return []
    may_return = member is not None and member.health is MemberHealth.FAILED
    if not may_return:
        return [(Services.deregister_node, name)]
    is_marked_failed = view.health == FAILED
    if not is_marked_failed:
        return [(Services.set_node_health, name, FAILED.status, FAILED.output)]
    return []


def _is_in_sync(view: NodeView, member: MemberView) -> bool:
    """Return whether the catalog already has a live member's node, health and service."""
    services = [instance.service for instance in view.instances]
    has_service = member.service is None or member.service in services
    return view.node == member.node and view.health == ALIVE and has_service
