"""A prepared query can belong to a session."""

from __future__ import annotations

from catalog.features.sessions.table import (
    DestroySession,
)
from catalog_agent.features.queries.requests import GetQuery
from catalog_agent.features.queries.table import SetQuery
from catalog_agent.features.queries.values import PreparedQuery, QueryService
from tests.catalog.features.kv.test_locks import Write, held
from tests.catalog.stores import Registry

__all__ = ["held"]  # fixtures


def test_a_query_ends_with_its_session(held: Registry, write: Write) -> None:
    """A prepared query may be bound to a session."""
    write(held, SetQuery(PreparedQuery("q", QueryService("web"), session="a")))
    assert held.find(GetQuery("q"))[0] is not None
    write(held, DestroySession("a"))

    assert held.find(GetQuery("q"))[0] is None
