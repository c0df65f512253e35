"""Tests of the table of sessions: its indexes, and the sessions that end with their checks."""

from __future__ import annotations

import pytest

from catalog import Node, Service, Status, TtlCheck
from catalog.features.services.commands import (
    DeregisterService,
    RegisterNode,
    RegisterService,
    SetCheck,
)
from catalog.features.sessions.table import CreateSession, DestroySession, GetSession, Sessions
from catalog.registry.sessions.values import SessionRecord
from tests.catalog.stores import Registry, tables_of, undone, write

WEB = Service("web", checks=[TtlCheck(5, id="web", status=Status.PASSING)])


@pytest.fixture
def full(registry: Registry) -> Registry:
    """Two sessions on one node and one on another, made by the entries 5 to 7."""
    for node in ("n1", "n2"):
        write(registry, RegisterNode(Node(node, "h")), RegisterService(node, WEB))
    for name, node in (("a", "n1"), ("b", "n1"), ("c", "n2")):
        write(
            registry,
            CreateSession(SessionRecord(name, node, node_checks=(), service_checks=["web"])),
        )
    return registry


def ids(registry: Registry, node: str = "") -> list[str]:
    """Return the IDs of all sessions, or of those of a node."""
    return [one.id for one in registry.find(Sessions(node))[0]]


def indexes(registry: Registry) -> list[int]:
    """Return the indexes of the sessions of each node, and of all sessions."""
    return [registry.find(Sessions(node))[1] for node in ("n1", "n2", "")]


def test_sessions_are_found_by_node(full: Registry) -> None:
    """They are sorted, so that every replica ends them in the same order."""
    assert (["a", "b", "c"], ["a", "b"], []) == (ids(full), ids(full, "n1"), ids(full, "n3"))


@pytest.mark.parametrize(
    "loss", [SetCheck("n1", "web", Status.CRITICAL), DeregisterService("n1", "web")], ids=repr
)
def test_sessions_end_with_their_check(full: Registry, loss) -> None:
    """A warning ends none, and neither does a check with the same ID on another node."""
    write(full, SetCheck("n1", "web", Status.WARNING))
    assert ["a", "b", "c"] == ids(full)

    write(full, loss)
    assert ["c"] == ids(full)


def test_each_node_has_its_index(full: Registry) -> None:
    """A query for one node's sessions is not woken by those of another."""
    assert [6, 7, 7] == indexes(full)
    assert full.session("a").create_index == 5 == full.find(GetSession("a"))[1]

    write(full, DestroySession("c"))
    assert [6, 8, 8] == indexes(full)
    assert 8 == full.find(GetSession("c"))[1]


def test_removing_nothing_changes_nothing(full: Registry) -> None:
    """There is no such session, and no index moves."""
    assert write(full, DestroySession("x"))[0].ok
    assert [6, 7, 7] == indexes(full)


def test_a_rollback_restores_the_table(full: Registry) -> None:
    """An ended session returns with its dependencies, and a new one disappears."""
    before = tables_of(full)
    write(
        full, undone(DestroySession("a"), CreateSession(SessionRecord("d", "n2", node_checks=())))
    )

    assert before == tables_of(full)
    write(full, SetCheck("n1", "web", Status.CRITICAL))
    assert ["c"] == ids(full)


def test_a_snapshot_brings_the_table_back(full: Registry) -> None:
    """A table from a snapshot answers, and goes on, as the one that made it."""
    write(full, DestroySession("b"))
    copy = full.copy()

    assert [8, 7, 8] == indexes(copy)
    write(copy, SetCheck("n1", "web", Status.CRITICAL))
    assert ["c"] == ids(copy)
