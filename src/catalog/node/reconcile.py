"""Reconciliation: the commands that make the catalog agree with gossip about the nodes.

Gossip knows first which nodes are alive; the catalog is what clients read. So the leader writes
what gossip knows, after each gossip event and at intervals, by Consul's rules:

* alive: the node is registered with its metadata, and its health is passing; a server is also an
  instance of the service `consul`, by which Consul's tools find the servers;
* failed: the node's health is critical; its services stay, because it may come back;
* left, or forgotten by gossip: the node is deregistered with all its services;
* a node without gossip health was registered from outside, and is left alone;
* the leader never deregisters itself nor declares itself failed.

Nothing is written where the catalog is right already, so a quiet cluster causes no log entries. The
commands are sorted by name, so that a run can be reproduced.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, assert_never

from attrs import evolve, frozen

from catalog.members import MemberHealth, Role
from catalog.registry.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.commands import (
    DeregisterNode,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.registry.services.values import CheckState, Node, NodeView, Service
from catalog.store.command import Command

if TYPE_CHECKING:
    from catalog.cluster.metadata import KnownAgent


ALIVE = CheckState(GOSSIP_CHECK, Status.PASSING, "Agent alive and reachable")
FAILED = CheckState(GOSSIP_CHECK, Status.CRITICAL, "Agent not live or unreachable")
"""Consul's texts, because people search their logs for them."""

SERVERS: Final = "consul"
"""The name of the service whose instances are the servers, and the ID of each instance."""
RESTORED: Final = "restored"
"""The key of the gossip record by which a leader announces that it has restored a snapshot."""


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
    data, host = agent.metadata, agent.address[0]
    wan = data.wan.rpartition(":")[0].strip("[]")
    tagged = {} if wan in ("", host) else {"wan": wan}
    return Node(agent.name, host, data.meta, data.role, data.datacenter, data.node_id, tagged)


def reconcile(
    nodes: Mapping[str, NodeView], members: Mapping[str, MemberView], *, leader: str
) -> tuple[Command[Any], ...]:
    """Return the operations that are needed, in order.

    Args:
        nodes: the nodes in the leader's replica after a barrier, by name.
        members: all members that gossip knows, by name. Right after a start gossip may not know all
            of them yet: do not apply deregistrations then.
        leader: the name of the leader's node.

    """
    operations: list[Command[Any]] = []
    for name in sorted(nodes.keys() | members.keys()):
        view, member = nodes.get(name), members.get(name)
        if member is not None:
            if name == leader:
                member = evolve(member, health=MemberHealth.ALIVE)
            operations += _reconcile_member(member, view)
        elif name != leader and view is not None and view.health is not None:
            operations.append(DeregisterNode(name))
    return tuple(operations)


def _reconcile_member(member: MemberView, view: NodeView | None) -> Iterator[Command[Any]]:
    match member.health:
        case MemberHealth.ALIVE | MemberHealth.SUSPECT:
            if view is None or view.node != member.node:
                yield RegisterNode(member.node)
            if view is None or view.health != ALIVE:
                yield SetNodeHealth(member.node.name, ALIVE.status, ALIVE.output)
            service = member.service
            there = () if view is None else (one.service for one in view.instances)
            if service is not None and service not in there:
                yield RegisterService(member.node.name, service)
        case MemberHealth.FAILED:
            if view is not None and view.health != FAILED:  # an unknown node stays unregistered
                yield SetNodeHealth(member.node.name, FAILED.status, FAILED.output)
        case MemberHealth.LEFT:
            if view is not None:
                yield DeregisterNode(member.node.name)
        case _:
            assert_never(member.health)
