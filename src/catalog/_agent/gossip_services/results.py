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
    """Return a service's gossip instances. The order (`near`) is left to `union`."""
    instances = view.by_name.get(name.lower(), {})
    rows = (instances[key] for key in sorted(instances))
    matching = tuple(row for row in rows if has_meta(row.node, node_meta))
    return View(index=0, name=name, instances=matching)  # the caller supplies the index


def _names(view: GossipView, node_meta: Pairs) -> Tags:
    """Return the tags of each gossip service, counting only instances on matching nodes."""
    rows = (row for by_key in view.by_name.values() for row in by_key.values())
    services = (row.service for row in rows if has_meta(row.node, node_meta))
    return tags_of((service.name, service.tags) for service in services)


def _nodes(
    view: GossipView, node_meta: Pairs, *, instances: bool, **_order: str
) -> tuple[NodeView, ...]:
    """Return the nodes that gossip knows. The order (`near`) is left to `union`."""
    nodes = (node for node in view.nodes() if has_meta(node.node, node_meta))
    if instances:
        return tuple(nodes)
    return tuple(evolve_unchecked(node, instances=()) for node in nodes)


def _checks(
    view: GossipView, node_meta: Pairs, status: Status | None, **_order: str
) -> tuple[NodeCheck, ...]:
    """Return the checks with a status, or all of them. The order (`near`) is left to `union`."""
    nodes = _nodes(view, node_meta, instances=True)
    checks = (check for node in nodes for check in _checks_of(node))
    if status is None:
        return tuple(checks)
    return tuple(check for check in checks if check.state.status == status)


def _checks_of(view: NodeView) -> Iterator[NodeCheck]:
    """Yield all checks on a node: its gossip health, its own checks, and those of its instances."""
    if view.health is not None:
        yield NodeCheck(view.node, None, view.health)
    for state in view.checks:
        yield NodeCheck(view.node, None, state)
    for instance in view.instances:
        for state in instance.checks:
            yield NodeCheck(view.node, instance.service, state)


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

    Rows are sorted by key, unless `near` names a node. Then that node's rows come first, followed
    by the servers' rows in their order, and then by gossip's.
    """
    if not raft:
        return gossip
    if not gossip:
        return raft
    match raft:
        case dict():  # tags by service name
            return tags_of((*raft.items(), *gossip.items()))
        case View() | NodeView():
            instances = union(raft.instances, gossip.instances, near=near)
            return evolve_unchecked(raft, instances=instances)
        case tuple():
            return _union_of_rows(raft, gossip, near)
        case _:
            return gossip  # an instance or a check: what its agent has published is newer


def _union_of_rows(raft: tuple[Any, ...], gossip: tuple[Any, ...], near: str) -> tuple[Any, ...]:
    """Merge two lists of instances, nodes or checks by their keys; see `union` for the order."""
    raft_rows = {_key(row): row for row in raft}
    rows = dict(raft_rows)
    for gossip_row in gossip:
        key = _key(gossip_row)
        rows[key] = union(raft_rows.get(key), gossip_row)
    if not near:
        return tuple(rows[key] for key in sorted(rows))
    # Move the rows of `near` to the front. The sort is stable, so the rest keep their order.
    return tuple(sorted(rows.values(), key=lambda row: row.node.name != near))


def _key(row: Instance | NodeView | NodeCheck) -> tuple[str, str]:
    """Return the name of a row's node, and the row's ID on that node, which is empty for a node."""
    if isinstance(row, Instance):
        return row.key
    if isinstance(row, NodeCheck):
        return row.node.name, row.state.id
    return row.node.name, ""
