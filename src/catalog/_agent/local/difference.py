"""Finds the registrations in which the catalog differs from an agent, as Consul's agents do.

Rewriting these registrations repairs any loss, whether from a dropped write, an operator's mistake
or the restore of an old backup.

The agent is not authoritative in two cases. The tags of a service with `enable_tag_override` may be
changed in the catalog, until the service is registered again. On a server's node, the leader
registers the service `consul` (`catalog._agent.reconcile`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from attrs import frozen

from catalog._agent.local.registrations import NODE, LocalState, Registration
from catalog._agent.reconcile import SERVERS
from catalog._cluster.agent_info import Role
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.values import CheckState, NodeView, Service


@frozen
class Stored:
    """A service with its checks, or the node with its own, as the catalog has it."""

    service: Service | None
    """`None` for the node."""
    checks: Iterable[CheckState]


def catalog_state_of(view: NodeView | None, role: Role) -> dict[str, Stored]:
    """Return the catalog's registrations of a node by their keys."""
    if view is None:
        return {}
    stored = {NODE: Stored(None, view.checks)}
    for instance in view.instances:
        if instance.service.id != SERVERS or role is not Role.SERVER:
            stored[instance.service.id] = Stored(instance.service, instance.checks)
    return stored


def difference(
    local: LocalState, stored: Mapping[str, Stored], *, outputs: bool = True
) -> list[str]:
    """Return the sorted keys of the registrations that differ from the catalog.

    Args:
        local: the agent's registrations.
        stored: the registrations in the catalog.
        outputs: false to ignore checks that differ only in their output, except for the first
            output, which explains why the service is not healthy yet. Outputs change often and
            matter little.

    """
    return [
        key
        for key in sorted(local.registrations.keys() | stored.keys())
        if _differs(local.in_raft(key), stored.get(key), outputs=outputs)
    ]


def _differs(ours: Registration | None, theirs: Stored | None, *, outputs: bool) -> bool:
    """Compare a local registration with the catalog's, optionally with the check outputs."""
    if ours is None or theirs is None:
        return ours is not None or theirs is not None
    service = ours.service and ours.service.without_credentials()
    if service and theirs.service and service.enable_tag_override and not ours.retagged:
        service = evolve_unchecked(service, tags=theirs.service.tags)
    states = ours.states
    known = {state.id: state for state in theirs.checks}
    if service != theirs.service or states.keys() != known.keys():
        return True
    for check_id, before in known.items():
        output = states[check_id].output if outputs or not before.output else before.output
        if before != evolve_unchecked(states[check_id], output=output):
            return True
    return False
