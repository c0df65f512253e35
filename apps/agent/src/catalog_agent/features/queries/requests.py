"""The requests that read and execute prepared queries."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from attrs import field, frozen
from attrs.validators import instance_of

from catalog import PermissionDenied, Reply
from catalog.extend import FILTERED, READ, Need, QueryRequest, request
from catalog.features.coordinates.table import COORDINATE_TABLE
from catalog.features.services.queries import arranged
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.services.values import Instance
from catalog.limits import check_name, check_optional_name, check_text
from catalog_agent.features.queries.table import QUERY_TABLE, chosen, resolve
from catalog_agent.features.queries.values import PreparedQuery, QueryResult, QueryService

if TYPE_CHECKING:
    from catalog import Store


@request(needs=FILTERED)
@frozen
class Queries(QueryRequest[tuple[PreparedQuery, ...]]):
    """Return all prepared queries."""

    def run(self, db: Store) -> tuple[PreparedQuery, ...]:
        """Hide queries without a name from lists: knowing their ID is a permission."""
        return tuple(
            one
            for one in db[QUERY_TABLE].all()
            if one.name or one.is_template or self.caller.may_read("acl")
        )


@frozen
class GetQuery(QueryRequest[PreparedQuery | None]):
    """Return a prepared query."""

    query: str = field(validator=check_name)

    def run(self, db: Store) -> PreparedQuery | None:
        """See `Query.run`."""
        return db[QUERY_TABLE].get(self.query)

    def needs(self, db: Store) -> Iterable[Need]:
        """Return the need to read the query; without a name, knowing its ID is enough."""
        query = db[QUERY_TABLE].get(self.query)
        return () if query is None or not query.name else (Need("query", READ, query.name),)


@request(needs=FILTERED)
@frozen
class ExecuteQuery(QueryRequest[QueryResult | None]):
    """Execute a prepared query; `None`: there is none with this id or name."""

    query: str = field(validator=check_name)
    """An id, a name, or a name that a template matches."""
    near: str = field(default="", kw_only=True, validator=check_optional_name)
    """A node that replaces the query's own `near`."""
    agent: str = field(default="", kw_only=True, validator=check_optional_name)
    """The node that `_agent` stands for; the agent that receives the request sets it."""
    address: str = field(default="", kw_only=True, validator=check_text)
    """The address of the node that `_ip` stands for."""

    def run(self, db: Store) -> QueryResult | None:
        """See `Query.run`."""
        query = resolve(db, self.query)
        if query is None:
            return None
        view = db[SERVICE_TABLE].view(query.service.service)
        with db.untracked():
            near = self._origin(db, query.service)
        return QueryResult(
            query, arranged(db, chosen(query.service, view.instances), {}, near), near
        )

    def _origin(self, db: Store, service: QueryService) -> str:
        """Return the node from which the result is sorted by distance; empty if it is not."""
        near = self.near or service.near
        if near == "_agent":
            near = self.agent
        elif near == "_ip":
            nodes = (view.node for view in db[SERVICE_TABLE].nodes(instances=False))
            near = next((node.name for node in nodes if node.address == self.address), "")
        return near if near and db[COORDINATE_TABLE].get(near) else ""


def result_of(reply: Reply[QueryResult | None]) -> QueryResult | None:
    """Return the result of a query; raise `PermissionDenied` if all instances are hidden."""
    result = reply.value
    if reply.filtered and result is not None and not result.instances:
        raise PermissionDenied(
            "Permission denied: the token may not read the instances of this query; it needs "
            "'service:read' on their name, and 'node:read' on their nodes"
        )
    return result


@request(needs=FILTERED)
@frozen
class ExplainQuery(QueryRequest[PreparedQuery | None]):
    """Return the prepared query that a name selects, with its template filled in."""

    query: str = field(validator=check_name)

    def run(self, db: Store) -> PreparedQuery | None:
        """See `Query.run`."""
        return resolve(db, self.query)


@request(needs=FILTERED)
@frozen
class RunQuery(QueryRequest[tuple[Instance, ...]]):
    """Return the instances that a query selects, unsorted; the query belongs to another cluster."""

    service: QueryService = field(validator=instance_of(QueryService))

    def run(self, db: Store) -> tuple[Instance, ...]:
        """See `Query.run`."""
        self.caller.disclose()
        return tuple(chosen(self.service, db[SERVICE_TABLE].view(self.service.service).instances))
