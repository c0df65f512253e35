"""The tables of the agent's features in snapshots, transactions and restored backups."""

from __future__ import annotations

import pytest

from catalog.features.kv.commands import PutKey
from catalog.features.services.commands import RegisterNode
from catalog.registry.services.values import Node
from catalog_agent.features.history.timeline import TIMELINE
from catalog_agent.features.queries.requests import GetQuery
from catalog_agent.features.queries.table import DeleteQuery, SetQuery
from catalog_agent.features.queries.values import PreparedQuery, QueryService
from tests.catalog.store.test_restore import chunks_of
from tests.catalog.stores import Registry, tables_of, undone, write


@pytest.fixture
def full(registry: Registry) -> Registry:
    """A registry with a query and a history."""
    query = PreparedQuery("q", QueryService("web"), "name")
    write(registry, RegisterNode(Node("n1", "10.0.0.1")), SetQuery(query))
    return registry


def test_a_snapshot_has_the_queries_and_the_history(full: Registry) -> None:
    """The copy is equal, byte for byte."""
    copy = full.copy()

    assert full.to_bytes() == copy.to_bytes()
    assert "name" == copy.find(GetQuery("q"))[0].name
    assert list(copy[TIMELINE].latest())


def test_a_failed_transaction_leaves_queries_and_history_as_they_were(full: Registry) -> None:
    """Its steps are undone in these tables too."""
    before, other = tables_of(full), PreparedQuery("q2", QueryService("web"), "other")

    write(full, undone(SetQuery(other), DeleteQuery("q"), RegisterNode(Node("n2", "h"))))

    assert before == tables_of(full)


def test_the_history_lies_no_further_ahead_after_a_restore(full: Registry) -> None:
    """The backup's clock was ahead of the clock of the cluster that restores it."""
    new = full.copy()
    write(full, PutKey("x", b""), stamp=90_000)

    write(new, *chunks_of(full.to_bytes()), stamp=2_000)

    assert 2_000 == max(event.time_ms for event in new[TIMELINE].latest())
