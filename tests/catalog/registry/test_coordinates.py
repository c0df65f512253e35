"""Tests of network coordinates in the catalog."""

from __future__ import annotations

from math import inf

import pytest

from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node
from tests.catalog.registry.services.steps import Scripted, undone
from tests.catalog.stores import Store

A = Coordinate("a", (0.0, 0.0), height=0.0)
B = Coordinate("b", (0.003, 0.004), height=0.001, adjustment=0.002)


def test_distance_includes_heights_and_adjustments() -> None:
    """It is never negative, zero to the node itself, and unknown across segments."""
    assert pytest.approx(0.005 + 0.001 + 0.002) == A.distance(B)
    assert A.distance(Coordinate("c", (0.01, 0.0), adjustment=-9.0, height=0.0)) == 0.01
    assert B.distance(B) == 0.0
    assert A.distance(Coordinate("c", (0.0, 0.0), segment="other")) == inf
    assert A.distance(Coordinate("c", (0.0,))) == inf


def test_results_are_sorted_by_distance() -> None:
    """Nodes without a coordinate come last, and keep their order."""
    store = Store()
    for name in "abxy":
        store.do(Services.register_node, Node(name, "h"))
    store.do(Coordinates.update, (A, B))

    def order(near: str) -> str:
        return "".join(view.node.name for view in store.read(Services.nodes, near).value)

    assert ["abxy", "baxy", "abxy"] == [order(near) for near in ("a", "B", "nobody")]


def test_only_a_change_moves_the_index() -> None:
    """Setting the same value, or a rollback, leaves the index unchanged."""
    store = Store(Scripted())
    for name in "ab":
        store.do(Services.register_node, Node(name, "h"))
    for _ in range(2):
        store.do(Coordinates.update, (A,))
    undone(store, lambda it: (it.services.deregister_node("a"), it.coordinates.update((B,))))

    for reply in (store.read(Coordinates.find), store.copy().read(Coordinates.find, "A")):
        assert ((A,), 3) == (reply.value, reply.index)
