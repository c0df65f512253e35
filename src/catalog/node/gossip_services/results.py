"""The gossip part of the result of each read, and its union with the servers' part."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

from catalog.node.gossip_services.view import GossipView
from catalog.features.services.queries import Checks, GetNode, Lookup, Nodes, ServiceQuery, Services
from catalog.features.services.table import has_meta, tags_of
from catalog.registry.services.values import Instance, NodeCheck, NodeView, View
from catalog.unchecked import evolve_unchecked

Tags: TypeAlias = dict[str, tuple[str, ...]]


def _lookup(view: GossipView, read: Lookup) -> View:
    known = view.by_name.get(read.name.lower(), {})
    found = tuple(known[key] for key in sorted(known) if has_meta(known[key].node, read.node_meta))
    return View(0, read.name, found).select(healthy=read.healthy, tag=read.tag)


def _services(view: GossipView, read: Services) -> Tags:
    instances = (one for named in view.by_name.values() for one in named.values())
    return read.permitted(tags_of(one for one in instances if has_meta(one.node, read.node_meta)))


def _nodes(view: GossipView, read: Nodes) -> tuple[NodeView, ...]:
    found = (one for one in view.nodes() if has_meta(one.node, read.node_meta))
    return tuple(one if read.instances else evolve_unchecked(one, instances=()) for one in found)


def _checks(view: GossipView, read: Checks) -> tuple[NodeCheck, ...]:
    nodes = (one for one in view.nodes() if has_meta(one.node, read.node_meta))
    found = (check for one in nodes for check in _checks_of(one))
    return tuple(check for check in found if read.status in (None, check.state.status))


def _checks_of(view: NodeView) -> Iterator[NodeCheck]:
    yield from (NodeCheck(view.node, None, state) for state in (view.health, *view.checks) if state)
    for one in view.instances:
        yield from (NodeCheck(view.node, one.service, state) for state in one.checks)


FINDERS: Final[Mapping[type[ServiceQuery[Any]], Callable[[GossipView, Any], Any]]] = {
    Lookup: _lookup,
    Services: _services,
    Nodes: _nodes,
    GetNode: lambda view, read: next(view.nodes(read.name), None),
    Checks: _checks,
}


def union(raft: Any, gossip: Any, *, near: str = "") -> Any:
    """Return the union of two results of the same read, or of two values with the same key.

    With `near` the order of the servers' part stays, and gossip's instances on other nodes follow.
    """
    if not raft or not gossip:
        return raft or gossip
    match raft:
        case dict():
            return _tags((*raft.items(), *gossip.items()))
        case View() | NodeView():
            return evolve_unchecked(
                raft, instances=union(raft.instances, gossip.instances, near=near)
            )
        case tuple():
            found = {_key(one): one for one in raft}
            found |= {_key(one): union(found.get(_key(one)), one) for one in gossip}
            keys = sorted(found, key=lambda key: key[0] != near) if near else sorted(found)
            return tuple(found[key] for key in keys)
        case _:
            return gossip  # the agent's own word about an instance or a check is the newer one


def _key(value: Instance | NodeView | NodeCheck) -> tuple[str, str]:
    if isinstance(value, Instance):
        return value.key
    return value.node.name, value.state.id if isinstance(value, NodeCheck) else ""


def _tags(pairs: Iterable[tuple[str, tuple[str, ...]]]) -> Tags:
    found: dict[str, set[str]] = {}
    for name, tags in pairs:
        found.setdefault(name, set()).update(tags)
    return {name: tuple(sorted(found[name])) for name in sorted(found)}
