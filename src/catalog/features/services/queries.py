"""The queries about services, nodes and checks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, TypeVar

from attrs import field, frozen
from attrs.validators import in_, instance_of, optional

from catalog.errors import PermissionDenied
from catalog.features.services.checks import Status
from catalog.features.services.table import NODES, SERVICE_TABLE, has_meta
from catalog.features.services.values import (
    REPLICATIONS,
    Answer,
    Instance,
    NodeCheck,
    NodeView,
    View,
)
from catalog.limits import check_name, check_optional_name, mapping_field, seconds
from catalog.rpc.needs import FILTERED
from catalog.rpc.request import Answerer, request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.query import QueryRequest, Reply

if TYPE_CHECKING:
    from catalog.store.content import Store


OnNode = TypeVar("OnNode", Instance, NodeView, NodeCheck)


T_co = TypeVar("T_co", covariant=True)


@frozen
class ServiceQuery(QueryRequest[T_co]):
    """A query whose result can have instances of both kinds of replication."""

    replication: str = field(default="", kw_only=True, validator=in_(("", *REPLICATIONS)))
    """Read only the instances with this `Service.replication`; empty: those of both kinds."""


def _node_meta() -> Any:
    """Return a field that restricts the result to nodes that have all of this metadata."""
    return mapping_field(kw_only=True)


def _near() -> Any:
    """Return a field that names a node: the results nearest to it come first."""
    return field(default="", kw_only=True, validator=check_optional_name)


@request(needs=FILTERED)
@frozen
class Lookup(ServiceQuery[View]):
    """Return the instances of a service."""

    name: str = field(validator=check_name)
    healthy: bool = True
    tag: str | None = None
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()
    max_age: float | None = field(default=None, kw_only=True, converter=seconds)
    """The agent may answer from its cache if the cached instances are at most this old (seconds),
    or if no server answers. `None`: do not use the cache. The cache is also not used together with
    `near`, `node_meta` or `after`."""

    def run(self, db: Store) -> View:
        """See `Query.run`."""
        view = db[SERVICE_TABLE].view(self.name, healthy=self.healthy).select(tag=self.tag)
        if self.node_meta or self.near:
            return evolve_unchecked(
                view, instances=arranged(db, view.instances, self.node_meta, self.near)
            )
        return view


def answer_of(reply: Reply[View]) -> Answer:
    """Return the result of a lookup; raise `PermissionDenied` if all of it is hidden."""
    view = reply.value
    if reply.filtered and not view.instances:
        raise PermissionDenied(
            f"Permission denied: the token may not read the instances of {view.name!r}; it needs "
            f"'service:read' on this name, and 'node:read' on their nodes"
        )
    partial = reply.partial or reply.filtered
    return Answer(reply.index, view.name, view.instances, reply.age, reply.cached, partial)


@request(needs=FILTERED)
@frozen
class Services(ServiceQuery[dict[str, tuple[str, ...]]]):
    """Return the names of all services with their tags."""

    node_meta: Mapping[str, str] = _node_meta()

    def permitted(self, tags: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
        """Return the services that the caller may read."""
        if self.caller.reads_all("service"):
            return tags
        return {name: one for name, one in tags.items() if self.caller.may_read("service", name)}

    def run(self, db: Store) -> dict[str, tuple[str, ...]]:
        """See `Query.run`."""
        return self.permitted(db[SERVICE_TABLE].tags(self.node_meta))


@request(needs=FILTERED)
@frozen
class Nodes(ServiceQuery[tuple[NodeView, ...]]):
    """Return all nodes."""

    instances: bool = field(default=True, kw_only=True)
    """Include the instances on each node. Without them, their changes end no wait."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()

    def run(self, db: Store) -> tuple[NodeView, ...]:
        """See `Query.run`."""
        nodes = db[SERVICE_TABLE].nodes(instances=self.instances)
        return arranged(db, nodes, self.node_meta, self.near)


@request(needs=FILTERED)
@frozen
class GetNode(ServiceQuery[NodeView | None]):
    """Return a node with its instances."""

    name: str = field(validator=check_name)

    def run(self, db: Store) -> NodeView | None:
        """See `Query.run`."""
        return db[SERVICE_TABLE].node(self.name)


@request(needs=FILTERED)
@frozen
class Checks(ServiceQuery[tuple[NodeCheck, ...]]):
    """Return all checks with a status, by node and check id."""

    status: Status | None = field(default=None, validator=optional(instance_of(Status)))
    """`None`: any status."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()

    def run(self, db: Store) -> tuple[NodeCheck, ...]:
        """See `Query.run`."""
        table = db[SERVICE_TABLE]
        if self.node_meta:
            table.depend(*NODES)
        return arranged(db, table.checks(self.status), self.node_meta, self.near)


def arranged(
    db: Store, found: Iterable[OnNode], node_meta: Mapping[str, str], near: str
) -> tuple[OnNode, ...]:
    """Return the values on nodes with this metadata, sorted by their distance from `near`.

    Nodes without a position come last, in their order. The positions belong to an optional feature
    that builds on this one, so their table is found by its name.
    """
    if node_meta:
        found = (one for one in found if has_meta(one.node, node_meta))
    if not near or "coordinates" not in db.tables:
        return tuple(found)
    positions = db[db.tables["coordinates"]]

    def distance(here: Any, one: OnNode) -> float:
        there = positions.get(one.node.name)
        return inf if here is None or there is None else here.distance(there)

    with db.untracked():  # positions change all the time, and must not wake the readers
        return tuple(
            sorted(
                found, key=partial(distance, positions.get(db[SERVICE_TABLE].node_names.of(near)))
            )
        )


@request(Answerer.AGENT, any_datacenter=True, needs=FILTERED)
@frozen
class GossipServices(ServiceQuery[tuple[str, ...] | None]):
    """Return the services that have or had gossip instances, in lower case.

    `None` stands for all services: there are no servers.
    """
