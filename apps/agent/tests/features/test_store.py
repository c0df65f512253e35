"""The agent's parts in snapshots and in transactions."""

from __future__ import annotations

import pytest

from catalog import Node
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import DestroySession, RegisterNode
from catalog_agent.features.history import History
from catalog_agent.features.history.part import Leader
from catalog_agent.features.queries import PreparedQuery, Queries, QueryService
from tests.catalog.registry.steps import undo
from tests.catalog.stores import Store


@pytest.fixture
def full(store: Store) -> Store:
    """A registry with a query and a history."""
    store.do(History.record_leader, Leader("s1", ("s1",), ()), 0)
    store.do(Services.register_agent, Node("n1", "10.0.0.1"))
    store.do(Sessions.create, SessionRecord("a", "n1"))
    store.do(Queries.set, PreparedQuery("q", QueryService("web"), "name", "a"))
    return store


def test_a_snapshot_has_the_queries_and_the_history(full: Store) -> None:
    """The copy is equal, byte for byte."""
    copy = full.copy()

    assert full.snapshot() == copy.snapshot()
    assert copy.read(Queries.get, "q").value
    assert copy.read(History.events).value


def test_a_failed_transaction_leaves_queries_and_history_as_they_were(full: Store) -> None:
    """Its steps are undone in these tables too."""
    before = full.copy()

    undo(full, DestroySession("a"), RegisterNode(Node("n2", "h")))

    assert before.state == full.state
