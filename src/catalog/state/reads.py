"""The results of the read requests of `catalog.requests`.

A reader that waits for news waits until one of the result's topics changes, reads again, and
compares the indexes. So the index must increase whenever the result changes, and a topic must
change whenever the index increases. Both should not happen for other reasons, because each time
wakes all readers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from catalog.features.acl.requests import Policies, Roles, Tokens
from catalog.features.coordinates.requests import Coordinates
from catalog.features.history.requests import History, InstancesAt
from catalog.features.kv.queries import Get, Items, Keys
from catalog.features.kv.values import KeyValue
from catalog.features.queries.requests import (
    ExecuteQuery,
    ExplainQuery,
    GetQuery,
    Queries,
    RunQuery,
)
from catalog.features.queries.table import chosen
from catalog.features.queries.values import QueryResult, QueryService
from catalog.features.services.queries import Checks, GetNode, Lookup, Nodes, Services
from catalog.features.services.table import has_meta
from catalog.features.services.values import Instance, NodeCheck, NodeView
from catalog.features.sessions.requests import GetSession, Sessions
from catalog.store.query import Read
from catalog.unchecked import replaced

if TYPE_CHECKING:
    from catalog.state.tables import Tables

Topic: TypeAlias = tuple[str, str]
"""A kind of value and its name; an empty name stands for all values of this kind."""

Found: TypeAlias = tuple[Any, int, tuple[Topic, ...]]
"""The result, its index, and the topics whose changes can change it."""

T = TypeVar("T", Instance, NodeView, NodeCheck)


def find(tables: Tables, read: Read[Any]) -> Found:
    """Return the result of a read request."""
    return FINDERS[type(read)](tables, read)


def _by_node(
    tables: Tables, found: Iterable[T], meta: Mapping[str, str], near: str
) -> tuple[T, ...]:
    """Return the values on nodes with this metadata, sorted by their distance from `near`."""
    if meta:
        found = (one for one in found if has_meta(one.node, meta))
    if near:
        found = tables.coordinates.sorted_near(near, ((one.node.name, one) for one in found))
    return tuple(found)


def _lookup(tables: Tables, read: Lookup) -> Found:
    view = tables.services.view(read.name, healthy=read.healthy).select(tag=read.tag)
    if read.node_meta or read.near:
        view = replaced(view, instances=_by_node(tables, view.instances, read.node_meta, read.near))
    return view, view.index, (("service", read.name),)


def _services(tables: Tables, read: Services) -> Found:
    index, topics = tables.services.services_index, [("services", "")]
    if read.node_meta:
        index = max(index, tables.services.nodes_index)
        topics.append(("nodes", ""))
    return read.permitted(tables.services.tags(read.node_meta)), index, tuple(topics)


def _nodes(tables: Tables, read: Nodes) -> Found:
    services = tables.services
    look = services.node if read.instances else services.bare_node
    views = [view for view in map(look, services.node_names()) if view is not None]
    found = _by_node(tables, views, read.node_meta, read.near)
    if read.instances:
        return found, services.index, (("everything", ""),)
    return found, services.nodes_index, (("nodes", ""),)


def _node(tables: Tables, read: GetNode) -> Found:
    view: NodeView | None = tables.services.node(read.name)
    return view, tables.services.node_index(read.name), (("node", read.name),)


def _checks(tables: Tables, read: Checks) -> Found:
    services = tables.services
    index = services.checks_index(read.status)
    topics = [("checks", read.status.value if read.status else "")]
    if read.node_meta:
        index = max(index, services.nodes_index)
        topics.append(("nodes", ""))
    found = _by_node(tables, services.checks(read.status), read.node_meta, read.near)
    return found, index, tuple(topics)


def _get(tables: Tables, read: Get) -> Found:
    entry: KeyValue | None = tables.keys.get(read.key)
    return entry, tables.keys.index(read.key), (("key", read.key),)


def _keys(tables: Tables, read: Keys) -> Found:
    keys = tables.keys.keys(read.prefix)
    return read.rolled_up(keys), *_prefix(tables, read.prefix, empty=not keys)


def _prefix(tables: Tables, prefix: str, *, empty: bool) -> tuple[int, tuple[Topic, ...]]:
    """Return the index and the topics of a read of a prefix.

    Where there is no key, a change to any key answers a reader that waits: Consul's clients poll
    several prefixes in turn, and would see changes late if an empty one took its full timeout.
    """
    if empty:
        return tables.keys.last_index, (("prefix", ""),)
    return tables.keys.prefix_index(prefix), (("prefix", prefix),)


def _items(tables: Tables, read: Items) -> Found:
    items = tables.keys.items(read.prefix)
    return items, *_prefix(tables, read.prefix, empty=not items)


def _sessions(tables: Tables, read: Sessions) -> Found:
    sessions = tables.sessions
    index = sessions.node_index(read.node) if read.node else sessions.index
    return sessions.sessions(read.node), index, (("sessions", read.node),)


def _session(tables: Tables, read: GetSession) -> Found:
    session = tables.sessions.get(read.session)
    return session, tables.sessions.session_index(read.session), (("session", read.session),)


def _queries(tables: Tables, read: Queries) -> Found:
    """Hide queries without a name from lists: knowing their ID is a permission."""
    found = tuple(
        one
        for one in tables.queries.queries()
        if one.name or one.is_template or read.caller.may_read("acl")
    )
    return found, tables.queries.index, (("queries", ""),)


def _query(tables: Tables, read: GetQuery) -> Found:
    return tables.queries.get(read.query), tables.queries.index, (("queries", ""),)


def _execute(tables: Tables, read: ExecuteQuery) -> Found:
    query = tables.queries.resolve(read.query)
    index = tables.queries.index
    if query is None:
        return None, index, (("queries", ""),)
    view = tables.services.view(query.service.service)
    near = _origin(tables, read, query.service)
    found = _by_node(tables, chosen(query.service, view.instances), {}, near)
    topics = (("queries", ""), ("service", view.name))
    return QueryResult(query, found, near), max(index, view.index), topics


def _origin(tables: Tables, read: ExecuteQuery, service: QueryService) -> str:
    """Return the node from which a query's result is sorted by distance; empty if it is not."""
    near = read.near or service.near
    if near == "_agent":
        near = read.agent
    elif near == "_ip":
        nodes = map(tables.services.bare_node, tables.services.node_names())
        here = (one.node.name for one in nodes if one and one.node.address == read.address)
        near = next(here, "")
    return near if near and tables.coordinates.coordinates(near) else ""


def _explain(tables: Tables, read: ExplainQuery) -> Found:
    return tables.queries.resolve(read.query), tables.queries.index, (("queries", ""),)


def _run(tables: Tables, read: RunQuery) -> Found:
    view = tables.services.view(read.service.service)
    return tuple(chosen(read.service, view.instances)), view.index, (("service", view.name),)


def _coordinates(tables: Tables, read: Coordinates) -> Found:
    found = tables.coordinates.coordinates(read.node)
    return found, tables.coordinates.index, (("coordinates", ""),)


def _tokens(tables: Tables, read: Tokens) -> Found:
    return tables.access.tokens(read.accessor), tables.access.index, (("access", ""),)


def _policies(tables: Tables, read: Policies) -> Found:
    return tables.access.policies(read.policy), tables.access.index, (("access", ""),)


def _roles(tables: Tables, read: Roles) -> Found:
    return tables.access.roles(read.role), tables.access.index, (("access", ""),)


def _history(tables: Tables, _read: History | InstancesAt) -> Found:
    """Return only the index: `catalog.features.history.server` selects what the caller may read."""
    return (), tables.timeline.index, (("history", ""),)


FINDERS: Final[Mapping[type[Read[Any]], Callable[[Tables, Any], Found]]] = {
    Lookup: _lookup,
    Services: _services,
    Nodes: _nodes,
    GetNode: _node,
    Checks: _checks,
    Get: _get,
    Keys: _keys,
    Items: _items,
    Sessions: _sessions,
    GetSession: _session,
    Queries: _queries,
    GetQuery: _query,
    ExecuteQuery: _execute,
    ExplainQuery: _explain,
    RunQuery: _run,
    Coordinates: _coordinates,
    Tokens: _tokens,
    Policies: _policies,
    Roles: _roles,
    History: _history,
    InstancesAt: _history,
}
