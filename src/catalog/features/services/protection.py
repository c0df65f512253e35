"""Protection against mass eviction: if many nodes fail at once, the network has probably failed.

Gossip declares a node failed if no member reaches it. When a switch fails, that can be half of the
cluster within seconds, although most services there work. Removing all of them from the results
would send all clients to the few remaining instances, and overload these as well. So the leader can
apply a rule like Eureka's self-preservation:

* If the instances on nodes that failed within one window exceed a share of all instances, evictions
  are *paused*: nodes that fail from then on stay in use, and their health says why.
* Meanwhile no node is deregistered because gossip has forgotten it. Nodes that leave are.
* When enough nodes are alive again or have left, evictions resume: nodes that are still failed
  become critical.

A single node never starts a pause. Nodes that were evicted before it stay evicted. A new leader
continues a pause, because it finds the nodes that were kept in the catalog. Failures that were
written before its term do not count.

This module is pure: the caller passes the time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from math import inf
from typing import Any, Final

from attrs import Factory, define

from catalog.cluster.requests import MemberHealth
from catalog.features.services.checks import GOSSIP_CHECK, KEPT_OUTPUT, Status
from catalog.features.services.commands import DeregisterNode, SetNodeHealth
from catalog.features.services.reconcile import FAILED, MemberView
from catalog.features.services.values import CheckState, NodeView
from catalog.store.command import Command

KEPT: Final = CheckState(GOSSIP_CHECK, Status.PASSING, KEPT_OUTPUT)
"""The health of a node that is failed and stays in use."""
NODES_MIN: Final = 2
"""Fewer failed nodes never start a pause."""


@define
class EvictionGuard:
    """Remembers recent failures, and decides whether evictions are paused."""

    share: float
    """The share of all instances whose failure within one window freezes evictions."""
    window: float
    """The length of the window in seconds."""
    eviction_paused: bool = False
    _since: dict[str, float] = Factory(dict)
    """The time of each node's failure; `-inf`: before this leader's term."""
    _begun: float = inf
    """While evictions are paused: failures since this time count."""

    def admit(
        self,
        operations: Iterable[Command[Any]],
        nodes: Mapping[str, NodeView],
        members: Mapping[str, MemberView],
        *,
        now: float,
    ) -> tuple[Command[Any], ...]:
        """Return the operations to write: those that were passed, except for paused evictions.

        Args:
            operations: the result of `reconcile`.
            nodes: the nodes in the catalog, by name.
            members: the members of the gossip pool, by name.
            now: the time, in seconds.

        """
        self._note(nodes, members, now)
        begun = self._begun if self.eviction_paused else now - self.window
        recent = {name for name, since in self._since.items() if since >= begun}
        incident = self._is_incident(recent, nodes)
        if incident != self.eviction_paused:
            self.eviction_paused, self._begun = incident, begun
        if not self.eviction_paused:
            return tuple(operations)
        return tuple(
            instead
            for operation in operations
            if (instead := _instead(operation, nodes, members)) is not None
        )

    def _note(
        self, nodes: Mapping[str, NodeView], members: Mapping[str, MemberView], now: float
    ) -> None:
        failed = {
            name: view
            for name, view in nodes.items()
            if name in members and members[name].health is MemberHealth.FAILED
        }
        self._since = {
            name: self._since.get(name, -inf if view.health == FAILED else now)
            for name, view in failed.items()
        }

    def _is_incident(self, recent: AbstractSet[str], nodes: Mapping[str, NodeView]) -> bool:
        watched = {
            name: len(view.instances) for name, view in nodes.items() if view.health is not None
        }
        lost = sum(watched.get(name, 0) for name in recent)
        return len(recent) >= NODES_MIN and lost > self.share * sum(watched.values())


def _instead(
    operation: Command[Any], nodes: Mapping[str, NodeView], members: Mapping[str, MemberView]
) -> Command[Any] | None:
    """Return the operation to write while evictions are paused; `None`: none."""
    match operation:
        case SetNodeHealth(name, Status.CRITICAL):
            if nodes[name].health == KEPT:
                return None
            return SetNodeHealth(name, KEPT.status, KEPT.output)
        case DeregisterNode(name) if name not in members:
            return None
    return operation
