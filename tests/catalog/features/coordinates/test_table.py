"""Tests of network coordinates in the catalog."""

from __future__ import annotations

from math import inf

import pytest

from catalog import Node
from catalog.features.coordinates.table import Coordinates, SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.services.commands import DeregisterNode, RegisterNode
from catalog.features.services.queries import Nodes
from tests.catalog.stores import undone, write

A = Coordinate("a", (0.0, 0.0), height=0.0)
B = Coordinate("b", (0.003, 0.004), height=0.001, adjustment=0.002)


def test_distance_includes_heights_and_adjustments() -> None:
    """It is never negative, zero to the node itself, and unknown across segments."""
    assert pytest.approx(0.005 + 0.001 + 0.002) == A.distance(B)
    assert A.distance(Coordinate("c", (0.01, 0.0), adjustment=-9.0, height=0.0)) == 0.01
    assert B.distance(B) == 0.0
    assert A.distance(Coordinate("c", (0.0, 0.0), segment="other")) == inf
    assert A.distance(Coordinate("c", (0.0,))) == inf


def test_the_nearest_come_first(registry) -> None:
    """Nodes without a coordinate come last, and keep their order."""
    write(registry, *(RegisterNode(Node(name, "h")) for name in "abxy"), SetCoordinates([A, B]))

    def order(near: str) -> str:
        return "".join(view.node.name for view in registry.find(Nodes(near=near))[0])

    assert ["abxy", "baxy", "abxy"] == [order(near) for near in ("a", "b", "nobody")]


def test_only_a_change_moves_the_index(registry) -> None:
    """Setting the same value, or a rollback, leaves the index unchanged."""
    write(registry, RegisterNode(Node("a", "h")), RegisterNode(Node("b", "h")), SetCoordinates([A]))
    write(registry, SetCoordinates([A]), undone(DeregisterNode("a"), SetCoordinates([B])))

    assert ((A,), 3) == registry.find(Coordinates())[:2] == registry.copy().find(Coordinates())[:2]
