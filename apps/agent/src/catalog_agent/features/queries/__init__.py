"""Prepared queries: lookups that are stored under a name, with failover to other data centres."""

from catalog_agent.features.queries.failover import QueryExecution, result_of
from catalog_agent.features.queries.part import Queries
from catalog_agent.features.queries.values import (
    Failover,
    PreparedQuery,
    QueryResult,
    QueryService,
    Template,
)

__all__ = [
    "Failover",
    "PreparedQuery",
    "Queries",
    "QueryExecution",
    "QueryResult",
    "QueryService",
    "Template",
    "result_of",
]
