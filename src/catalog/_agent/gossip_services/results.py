"""The gossip part of each read's result, and how it is merged with the servers' part."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from catalog._agent.gossip_services.view import GossipView
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import Status
from catalog._registry.services.part import Pairs, Services, Tags, has_meta, tags_of
from catalog._registry.services.values import Instance, NodeCheck, NodeView, View


def _lookup(view: GossipView, name: str, node_meta: Pairs, **_order: str) -> View:
    known = view.by_name.get(name.lower(), {})
    matches = (known[key] for key in sorted(known))
    return View(0, name, tuple(row for row in matches if has_meta(row.node, node_meta)))


def _names(view: GossipView, node_meta: Pairs) -> Tags:
    matches = (row for by_key in view.by_name.values() for row in by_key.values())
    services = (row.service for row in matches if has_meta(row.node, node_meta))
    return tags_of((service.name, service.tags) for service in services)


def _nodes(
    view: GossipView, node_meta: Pairs, *, instances: bool, **_order: str
) -> tuple[NodeView, ...]:
    matches = (found for found in view.nodes() if has_meta(found.node, node_meta))
    return tuple(found if instances else evolve_unchecked(found, instances=()) for found in matches)


def _checks(
    view: GossipView, node_meta: Pairs, status: Status | None, **_order: str
) -> tuple[NodeCheck, ...]:
    matches = (
        check for found in _nodes(view, node_meta, instances=True) for check in _checks_of(found)
    )
    return tuple(check for check in matches if status in (None, check.state.status))


def _checks_of(view: NodeView) -> Iterator[NodeCheck]:
    yield from (NodeCheck(view.node, None, state) for state in (view.health, *view.checks) if state)
    for instance in view.instances:
        yield from (NodeCheck(view.node, instance.service, state) for state in instance.checks)


GOSSIP_QUERIES: Final[Mapping[object, Callable[..., Any]]] = {
    Services.lookup: _lookup,
    Services.names: _names,
    Services.nodes: _nodes,
    Services.node: lambda view, name: next(view.nodes(name), None),
    Services.checks: _checks,
}
"""For each query of the servers, the function with the same arguments for gossip's instances."""


def union(raft: Any, gossip: Any, *, near: str = "") -> Any:
    """Return the union of two results of the same read, or of two values with the same key.

    With `near` the order of the servers' part stays, and gossip's instances on other nodes follow.
    """
    if not raft or not gossip:
        return raft or gossip
    match raft:
        case dict():
            return tags_of((*raft.items(), *gossip.items()))
        case View() | NodeView():
            return evolve_unchecked(
                raft, instances=union(raft.instances, gossip.instances, near=near)
            )
        case tuple():
            found = {_key(row): row for row in raft}
            found |= {_key(row): union(found.get(_key(row)), row) for row in gossip}
            keys = sorted(found, key=lambda key: key[0] != near) if near else sorted(found)
            return tuple(found[key] for key in keys)
        case _:
            return gossip  # the agent's own word about an instance or a check is the newer one


def _key(value: Instance | NodeView | NodeCheck) -> tuple[str, str]:
    if isinstance(value, Instance):
        return value.key
    return value.node.name, value.state.id if isinstance(value, NodeCheck) else ""
