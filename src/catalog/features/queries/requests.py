"""The requests that read and execute prepared queries."""

from __future__ import annotations

from typing import Any

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.features.queries.values import PreparedQuery, QueryResult, QueryService
from catalog.features.services.values import (
    Instance,
)
from catalog.limits import (
    check_name,
    check_optional_name,
    check_text,
)
from catalog.rpc.needs import FILTERED, READ, Need
from catalog.rpc.request import request
from catalog.store.query import Read


@request(needs=FILTERED)
@frozen
class Queries(Read[tuple[PreparedQuery, ...]]):
    """Return all prepared queries."""


def _needs_of_query(request: GetQuery, facts: Any) -> tuple[Need, ...]:
    """Return the need to read a query; without a name, knowing its ID is enough."""
    query = facts.query(request.query)
    return () if query is None or not query.name else (Need("query", READ, query.name),)


@request(needs=_needs_of_query)
@frozen
class GetQuery(Read[PreparedQuery | None]):
    """Return a prepared query."""

    query: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class ExecuteQuery(Read[QueryResult | None]):
    """Execute a prepared query; `None`: there is none with this id or name."""

    query: str = field(validator=check_name)
    """An id, a name, or a name that a template matches."""
    near: str = field(default="", kw_only=True, validator=check_optional_name)
    """A node that replaces the query's own `near`."""
    agent: str = field(default="", kw_only=True, validator=check_optional_name)
    """The node that `_agent` stands for; the agent that receives the request sets it."""
    address: str = field(default="", kw_only=True, validator=check_text)
    """The address of the node that `_ip` stands for."""


@request(needs=FILTERED)
@frozen
class ExplainQuery(Read[PreparedQuery | None]):
    """Return the prepared query that a name selects, with its template filled in."""

    query: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class RunQuery(Read[tuple[Instance, ...]]):
    """Return the instances that a query selects, unsorted; the query belongs to another cluster."""

    service: QueryService = field(validator=instance_of(QueryService))
