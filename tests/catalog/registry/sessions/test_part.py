"""Tests of the table of sessions: its indexes, and the sessions that end with their checks."""

from __future__ import annotations

from copy import deepcopy

import pytest

from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState, Node, Service
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import (
    CreateSession,
    DeregisterService,
    DestroySession,
    RegisterCheck,
    RegisterNode,
    RegisterService,
)
from tests.catalog.registry.steps import undo, write
from tests.catalog.stores import Store

CRITICAL = RegisterCheck("n1", CheckState("web", Status.CRITICAL), "web")
WEB = Service("web", checks=[TtlCheck(5, id="web", status=Status.PASSING)])


@pytest.fixture
def full() -> Store:
    """Two sessions on one node and one on another, made by the entries 5 to 7."""
    registry = Store()
    for node in ("n1", "n2"):
        write(registry, RegisterNode(Node(node, "h")), RegisterService(node, WEB))
    for name, node in (("a", "n1"), ("b", "n1"), ("c", "n2")):
        write(
            registry,
            CreateSession(SessionRecord(name, node, node_checks=(), service_checks=["web"])),
        )
    return registry


def ids(registry: Store, node: str = "") -> list[str]:
    """Return the IDs of all sessions, or of those of a node."""
    return [session.id for session in registry.read(Sessions.all, node).value]


def indexes(registry: Store) -> list[int]:
    """Return the indexes of the sessions of each node, and of all sessions."""
    return [registry.read(Sessions.all, node).index for node in ("n1", "n2", "")]


def test_sessions_are_found_by_node(full: Store) -> None:
    """They are sorted, so that every replica ends them in the same order."""
    assert (["a", "b", "c"], ["a", "b"], []) == (ids(full), ids(full, "n1"), ids(full, "n3"))


@pytest.mark.parametrize(
    "loss", [CRITICAL, DeregisterService("n1", "web")], ids=["critical", "removed"]
)
def test_sessions_end_with_their_check(full: Store, loss) -> None:
    """A warning ends none, and neither does a check with the same ID on another node."""
    full.do(Services.set_check, "n1", "web", Status.WARNING)
    assert ["a", "b", "c"] == ids(full)

    write(full, loss)
    assert ["c"] == ids(full)


def test_each_node_has_its_index(full: Store) -> None:
    """A query for one node's sessions is not woken by those of another."""
    assert [6, 7, 7] == indexes(full)
    assert (
        full.read(Sessions.get, "a").value.create_index == 5 == full.read(Sessions.get, "a").index
    )

    write(full, DestroySession("c"))
    assert [6, 8, 8] == indexes(full)
    assert 8 == full.read(Sessions.get, "c").index


def test_removing_nothing_changes_nothing(full: Store) -> None:
    """There is no such session, and no index moves."""
    assert write(full, DestroySession("x"))[0].ok
    assert [6, 7, 7] == indexes(full)


def test_a_rollback_restores_the_table(full: Store) -> None:
    """An ended session returns with its dependencies, and a new one disappears."""
    before = deepcopy(full.state)
    undo(full, DestroySession("a"), CreateSession(SessionRecord("d", "n2", node_checks=())))

    assert before == full.state
    full.do(Services.set_check, "n1", "web", Status.CRITICAL)
    assert ["c"] == ids(full)


def test_the_table_round_trips_through_a_snapshot(full: Store) -> None:
    """A table from a snapshot answers, and goes on, as the one that made it."""
    write(full, DestroySession("b"))
    copy = full.copy()

    assert [8, 7, 8] == indexes(copy)
    copy.do(Services.set_check, "n1", "web", Status.CRITICAL)
    assert ["c"] == ids(copy)


def test_a_session_expires_two_ttls_after_its_renewal_which_wakes_no_reader(full: Store) -> None:
    """A session without a TTL stays."""
    write(full, CreateSession(SessionRecord("t", "n1", ttl=10, node_checks=())))
    full.pass_time(10)
    full.read(Sessions.all)
    assert full.do(Sessions.renew, "t").id == "t"
    assert not full.changed & full.depends

    for seconds in 10, 9.5:
        full.pass_time(seconds)
        assert "t" in ids(full)
    full.pass_time(0.5)
    assert (ids(full), full.do(Sessions.renew, "t")) == (["a", "b", "c"], None)
