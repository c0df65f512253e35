"""Tests of network coordinates in the catalog."""

from __future__ import annotations

from math import inf

import pytest

from catalog.features.coordinates.table import CoordinateTable
from catalog.features.coordinates.values import Coordinate

A = Coordinate("a", (0.0, 0.0), height=0.0)
B = Coordinate("b", (0.003, 0.004), height=0.001, adjustment=0.002)


def test_distance_includes_heights_and_adjustments() -> None:
    """It is never negative, zero to the node itself, and unknown across segments."""
    assert pytest.approx(0.005 + 0.001 + 0.002) == A.distance(B)
    assert A.distance(Coordinate("c", (0.01, 0.0), adjustment=-9.0, height=0.0)) == 0.01
    assert B.distance(B) == 0.0
    assert A.distance(Coordinate("c", (0.0, 0.0), segment="other")) == inf
    assert A.distance(Coordinate("c", (0.0,))) == inf


def test_the_nearest_come_first() -> None:
    """Nodes without a coordinate come last, and keep their order."""
    table = CoordinateTable()
    for one in (A, B):
        table.set(one)
    things = [("x", 1), ("b", 2), ("y", 3), ("a", 4)]

    assert table.sorted_near("a", things) == [4, 2, 1, 3]
    assert table.sorted_near("nobody", things) == [1, 2, 3, 4]


def test_only_a_change_moves_the_index() -> None:
    """Setting the same value, or a rollback, leaves the index unchanged."""
    table = CoordinateTable()
    table.set(A)
    assert table.commit(3)
    table.set(A)
    assert not table.commit(4)
    table.forget("a")
    table.set(B)
    table.rollback()

    assert not table.commit(5)
    assert (3, (A,)) == (table.index, table.coordinates())
    assert table.image() == CoordinateTable.from_image(table.image()).image()
