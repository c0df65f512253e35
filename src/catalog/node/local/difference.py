"""Anti-entropy: the commands that make the catalog agree with an agent, as in Consul.

Whatever the catalog lacks, or has differently, is written again. Services and checks of this node
that are only in the catalog are removed. This repairs every loss: a write that never arrived, a
mistake of an operator, a catalog that was restored from an old snapshot.

Two things belong to others. The tags of a service with `enable_tag_override` may be changed in the
catalog, until the service is registered again. On a server's node, the leader registers the service
`consul` (`catalog.node.reconcile`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from attrs import frozen

from catalog.members import Role
from catalog.node.local.registrations import NODE, LocalState, Registration
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.node.reconcile import ALIVE, SERVERS
from catalog.registry.services.values import CheckState, NodeView, Service
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Command


@frozen
class Stored:
    """A service with its checks, or the node with its own, as the catalog has it."""

    service: Service | None
    """`None` for the node."""
    checks: Mapping[str, CheckState]
    """By check ID."""


Change: TypeAlias = tuple[str, Command[Any]]
"""A command, with the key of the registration that it is for."""


def stored_of(view: NodeView | None, role: Role) -> dict[str, Stored] | None:
    """Return the catalog's registrations of a node by service ID; `None` if it has no such node."""
    if view is None:
        return None
    stored = {NODE: Stored(None, {state.id: state for state in view.checks})}
    for one in view.instances:
        if one.service.id != SERVERS or role is not Role.SERVER:
            stored[one.service.id] = Stored(one.service, {state.id: state for state in one.checks})
    return stored


def stored_after(
    local: LocalState, stored: Mapping[str, Stored], keys: Iterable[str]
) -> dict[str, Stored]:
    """Return what the catalog has of these registrations after the difference was written."""
    found = {}
    for key in keys:
        ours = local.in_raft(key)
        if ours is not None:
            service = _for_catalog(ours, stored.get(key))
            found[key] = Stored(service, ours.states)
    return found


def difference(
    local: LocalState,
    stored: Mapping[str, Stored] | None,
    keys: Iterable[str],
    *,
    outputs: bool = True,
) -> list[Change]:
    """Return the commands to write, in order.

    Args:
        local: the agent's registrations.
        stored: the catalog's; `None` if it does not have the node.
        keys: the registrations to compare, see `LocalState.registrations`.
        outputs: false to ignore checks of which only the output differs, except for the first
            output, which explains why the service is not healthy yet. Outputs change often and
            matter little.

    """
    node, changes = local.node.name, list[Change]()
    if stored is None:
        # With its health: a node without is taken for an external one, and would never be removed.
        changes.append((NODE, RegisterNode(local.node)))
        changes.append((NODE, SetNodeHealth(node, ALIVE.status, ALIVE.output)))
        stored = {}
    pairs = [(key, local.in_raft(key), stored.get(key)) for key in sorted(keys)]
    # Removals come first: a check's ID may have moved from one service to another.
    for key, ours, theirs in pairs:
        if theirs is not None and ours is None:
            changes.append((key, DeregisterService(node, key)))
        elif theirs is not None and ours is not None:
            gone = theirs.checks.keys() - ours.states.keys()
            changes += [(key, DeregisterCheck(node, check_id)) for check_id in sorted(gone)]
    for key, ours, theirs in pairs:
        if ours is not None:
            found = _registered(node, key, ours, theirs, outputs=outputs)
            changes += [(key, operation) for operation in found]
    return changes


def _registered(
    node: str, key: str, ours: Registration, theirs: Stored | None, *, outputs: bool
) -> Iterator[Command[Any]]:
    """Yield the commands for one registration of the agent."""
    known = {} if theirs is None else theirs.checks
    service = _for_catalog(ours, theirs)
    defined = {} if service is None else service.named_checks()
    if service is not None and (
        theirs is None or theirs.service != service or defined.keys() - known.keys()
    ):
        yield RegisterService(node, service)
    for check_id, state in ours.states.items():
        before = known.get(check_id)
        if check_id in defined:
            # A new check starts in the state of its definition.
            status = before.status if before else defined[check_id].status
            output = before.output if before else ""
            if state.status != status or ((outputs or not output) and state.output != output):
                yield SetCheck(node, check_id, state.status, state.output)
        elif before is None or state != (
            before
            if outputs or not before.output
            else evolve_unchecked(before, output=state.output)
        ):
            yield RegisterCheck(node, state, key)


def _for_catalog(ours: Registration, theirs: Stored | None) -> Service | None:
    """Return a service without credentials, and with the catalog's tags if they may override."""
    service = ours.service and ours.service.without_credentials()
    if service is None or not service.enable_tag_override or ours.retagged:
        return service
    if theirs is None or theirs.service is None:
        return service
    return evolve_unchecked(service, tags=theirs.service.tags)
