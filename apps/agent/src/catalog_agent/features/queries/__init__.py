"""Prepared queries: lookups that are stored under a name, with failover to other data centres.

It needs the features for services, coordinates and sessions.
"""

from typing import Final

from catalog import Feature
from catalog_agent.features.queries.failover import QueryExecution, QueryPermissions
from catalog_agent.features.queries.requests import (
    ExecuteQuery,
    ExplainQuery,
    GetQuery,
    Queries,
    RunQuery,
)
from catalog_agent.features.queries.table import QUERY_TABLE, DeleteQuery, SetQuery
from catalog_agent.features.queries.values import (
    Failover,
    PreparedQuery,
    QueryResult,
    QueryService,
    Template,
)

QUERIES: Final[Feature] = Feature(
    "queries",
    [QUERY_TABLE],
    [SetQuery, DeleteQuery],
    [Queries, GetQuery, ExecuteQuery, ExplainQuery, RunQuery],
    on_agent=[QueryExecution],
    on_server=[QueryPermissions],
)

__all__ = [
    "QUERIES",
    "DeleteQuery",
    "ExecuteQuery",
    "ExplainQuery",
    "Failover",
    "GetQuery",
    "PreparedQuery",
    "Queries",
    "QueryResult",
    "QueryService",
    "SetQuery",
    "Template",
]
