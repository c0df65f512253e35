"""A node is known by its ID as well as by its name."""

from __future__ import annotations

import pytest

from catalog.registry.services.checks import Status
from catalog.features.services.commands import RegisterNode, RegisterService, SetNodeHealth
from catalog.registry.services.values import Node, Service
from catalog.store.command import Refusal
from tests.catalog.stores import Registry, tables_of, undone, write

ID, OTHER = (f"{letter * 8}-2222-4333-8444-555555555555" for letter in "ab")


def register(name: str, node_id: str = ID, **options: bool) -> RegisterNode:
    return RegisterNode(Node(name, "10.0.0.1", id=node_id), **options)


def names(registry: Registry) -> list[str]:
    return [view.node.name for view in registry.nodes()]


@pytest.fixture
def before(registry: Registry) -> Registry:
    """A registry with the external node `before`, which has a service."""
    write(registry, register("before"), RegisterService("before", Service("printer")))
    return registry


@pytest.mark.parametrize("node_id", [ID, ID.upper()])
def test_a_new_name_for_an_id_removes_the_former_node(before, node_id):
    """Its services go with it, also on a replica that was restored from a snapshot."""
    for replica in (before.copy(), before):
        write(replica, register("after", node_id))
        assert (["after"], ()) == (names(replica), replica.lookup("printer").instances)


def test_a_known_node_that_takes_an_id_removes_its_former_node(before):
    """That does not happen if the known node is to stay as it is."""
    write(before, register("after", ""), register("after", update=False))
    assert ["after", "before"] == names(before)
    write(before, register("after"))
    assert ["after"] == names(before)


def test_nodes_without_an_id_or_with_another_one_stay(before):
    """An ID that a node has given up no longer leads to it."""
    write(before, register("a", ""), register("b", ""), register("before", OTHER), register("c"))
    assert ["a", "b", "before", "c"] == names(before)


@pytest.mark.parametrize(
    ("status", "left"), [(Status.PASSING, ["after", "before"]), (Status.CRITICAL, ["after"])]
)
def test_the_node_of_an_agent_is_removed_only_if_that_has_failed(before, status, left):
    """Two living agents with one ID would otherwise remove each other for ever."""
    write(before, SetNodeHealth("before", status), register("after"))
    assert left == names(before)


def test_a_rename_in_a_failed_transaction_is_undone(before):
    """The ID leads to the former node again."""
    tables = tables_of(before)
    write(before, undone(register("after")))
    assert tables == tables_of(before)
    write(before, register("third"))
    assert ["third"] == names(before)


def test_a_rename_needs_the_permission_for_both_names(before):
    """Anyone who may read a node knows its ID."""
    assert ["after", "before"] == [need.name for need in register("after").needs(before)]


def test_the_name_of_a_living_agent_is_reserved_for_its_id(before):
    """An external registration can have it with the same ID or none, or after a failure."""
    write(before, SetNodeHealth("before", Status.PASSING))
    tries = [register("before", node_id, keep_identity=True) for node_id in (OTHER, "", ID)]

    assert [Refusal.ID_TAKEN, None, None] == [one.refusal for one in write(before, *tries)]
    assert write(before, SetNodeHealth("before", Status.CRITICAL), tries[0])[1].ok
