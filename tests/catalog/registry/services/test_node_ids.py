"""A node is known by its ID as well as by its name."""

from __future__ import annotations

import pytest

from catalog._cluster.callers import needs_of
from catalog._registry.services.checks import Status
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service
from catalog.errors import Refusal
from tests.catalog.registry.services.steps import Scripted, instances, node_names, refusal, undone
from tests.catalog.stores import Store

ID, OTHER = (f"{letter * 8}-2222-4333-8444-555555555555" for letter in "ab")


def register(store: Store, name: str, node_id: str = ID, **options: bool) -> str | None:
    """Register a node, and return the code of the refusal."""
    return refusal(store, Services.register_node, Node(name, "10.0.0.1", id=node_id), **options)


@pytest.fixture
def before() -> Store:
    """A registry with the external node `before`, which has a service."""
    store = Store(Scripted())
    register(store, "before")
    store.do(Services.register_service, "before", Service("printer"))
    return store


@pytest.mark.parametrize("node_id", [ID, ID.upper()])
def test_a_new_name_for_an_id_removes_the_former_node(before, node_id):
    """Its services go with it, also on a replica that was restored from a snapshot."""
    for replica in (before.copy(), before):
        register(replica, "after", node_id)
        assert (["after"], ()) == (node_names(replica), instances(replica, "printer"))


def test_a_known_node_that_takes_an_id_removes_its_former_node(before):
    """Nothing is removed if the known node is to stay unchanged."""
    register(before, "after", "")
    register(before, "after", update=False)
    assert ["after", "before"] == node_names(before)
    register(before, "after")
    assert ["after"] == node_names(before)


def test_nodes_without_an_id_or_with_another_one_stay(before):
    """An ID that a node has given up no longer leads to it."""
    for name, node_id in (("a", ""), ("b", ""), ("before", OTHER), ("c", ID)):
        register(before, name, node_id)
    assert ["a", "b", "before", "c"] == node_names(before)


@pytest.mark.parametrize(
    ("status", "left"), [(Status.PASSING, ["after", "before"]), (Status.CRITICAL, ["after"])]
)
def test_the_node_of_an_agent_is_removed_only_if_that_has_failed(before, status, left):
    """Two live agents with one ID would otherwise remove each other for ever."""
    before.do(Services.set_node_health, "before", status)
    register(before, "after")
    assert left == node_names(before)


def test_a_rename_in_a_failed_transaction_is_undone(before):
    """The ID leads to the former node again."""
    nodes = before.read(Services.nodes)
    undone(before, lambda it: it.services.register_node(Node("after", "", id=ID)))
    assert nodes == before.read(Services.nodes)
    register(before, "third")
    assert ["third"] == node_names(before)


def test_a_rename_needs_the_permission_for_both_names(before):
    """Anyone who may read a node knows its ID."""
    arguments = {"node": Node("after", "", id=ID), "update": True, "keep_identity": False}
    wanted = needs_of(Services.register_node, before.state.services, arguments | {"cas": None})

    assert ["after", "before"] == [need.name for need in wanted]


def test_the_name_of_a_living_agent_is_reserved_for_its_id(before):
    """An external registration can have it with the same ID or none, or after a failure."""
    before.do(Services.set_node_health, "before", Status.PASSING)
    codes = [register(before, "before", node_id, keep_identity=True) for node_id in (OTHER, "", ID)]
    assert [Refusal.ID_TAKEN, None, None] == codes

    before.do(Services.set_node_health, "before", Status.CRITICAL)
    assert register(before, "before", OTHER, keep_identity=True) is None
