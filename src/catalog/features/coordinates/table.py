"""The network coordinates of nodes (Vivaldi), which predict round trip times between them."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import TypeVar

from catalog.features.coordinates.values import Coordinate
from catalog.state.rows import Rows, Table
from catalog.store.snapshot import CoordinatesImage

T = TypeVar("T")


class CoordinateTable(Table[Coordinate]):
    """Coordinates by node."""

    def set(self, coordinate: Coordinate) -> None:
        """Store the coordinate of a node."""
        if self._rows.get(coordinate.node) != coordinate:
            self._rows.set(coordinate.node, coordinate)

    def forget(self, node: str) -> None:
        """Delete the coordinate of a node."""
        self._rows.delete(node)

    def coordinates(self, node: str = "") -> tuple[Coordinate, ...]:
        """Return the coordinates of all nodes, sorted by name, or of one."""
        return tuple(filter(None, [self.get(node)])) if node else self._rows.ordered()

    def sorted_near(self, origin: str, things: Iterable[tuple[str, T]]) -> list[T]:
        """Return values, each given with its node, sorted by the distance from `origin`.

        Nodes without a coordinate come last, in their order.
        """
        here = self._rows.get(origin)

        def how_far(thing: tuple[str, T]) -> float:
            there = self._rows.get(thing[0])
            return inf if here is None or there is None else here.distance(there)

        return [thing for _, thing in sorted(things, key=how_far)]

    def image(self) -> CoordinatesImage:
        """Return the content of this table in canonical order."""
        return CoordinatesImage(self.coordinates(), self.index)

    @classmethod
    def from_image(cls, image: CoordinatesImage) -> CoordinateTable:
        """Return the table with this content."""
        return cls(image.index, Rows({one.node: one for one in image.coordinates}))
