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
    """Return the catalog's registrations of a node by their keys.

    On a server, the instance of `SERVERS` is left out, because the leader manages it.
    """
    if view is None:
        return {}
    stored = {NODE: Stored(service=None, checks=view.checks)}
    for instance in view.instances:
        is_managed_by_leader = instance.service.id == SERVERS and role is Role.SERVER
        if not is_managed_by_leader:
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
    keys = sorted(local.registrations.keys() | stored.keys())
    return [key for key in keys if _differs(local.in_raft(key), stored.get(key), outputs=outputs)]


def _differs(ours: Registration | None, theirs: Stored | None, *, outputs: bool) -> bool:
    """Return whether a local registration differs from the catalog's. `None` means it is absent."""
    if ours is None or theirs is None:
        are_both_absent = ours is None and theirs is None
        return not are_both_absent
    if _expected_service(ours, theirs) != theirs.service:
        return True
    return _checks_differ(ours, theirs, outputs=outputs)


def _checks_differ(ours: Registration, theirs: Stored, *, outputs: bool) -> bool:
    """Return whether the catalog has other checks for a registration, or other states for them."""
    our_states = ours.states
    their_states = {state.id: state for state in theirs.checks}
    if our_states.keys() != their_states.keys():
        return True
    return any(
        _state_differs(state, their_states[check_id], outputs=outputs)
        for check_id, state in our_states.items()
    )


def _expected_service(ours: Registration, theirs: Stored) -> Service | None:
    """Return the definition that the catalog should have; `None` for the node."""
    if ours.service is None:
        return None
    service = ours.service.without_credentials()
    keeps_catalog_tags = service.enable_tag_override and not ours.retagged
    if keeps_catalog_tags and theirs.service is not None:
        return evolve_unchecked(service, tags=theirs.service.tags)
    return service


def _state_differs(ours: CheckState, theirs: CheckState, *, outputs: bool) -> bool:
    """Return whether two states of a check differ.

    If `outputs` is false, a different output counts only while the catalog has no output at all.
    """
    if not outputs and theirs.output:
        ours = evolve_unchecked(ours, output=theirs.output)
    return ours != theirs
