"""The network coordinates of nodes (Vivaldi), which predict round trip times between them."""

from __future__ import annotations

from collections.abc import Iterable
from math import dist, inf
from typing import Final, TypeVar

from attrs import Factory, define, field, frozen

import quorum
import rumor
from catalog._cluster.callers import ANY_WRITE, READ, WRITE, Caller, Need, needs
from catalog._registry.calls import Reply, now, registry, reply
from catalog._registry.indexes import index_of, note_change
from catalog._registry.services.values import Instance, NodeCheck, NodeView
from catalog.limits import check_name, check_number, check_optional_name, each_of
from quorum.batteries import Table

OnNode = TypeVar("OnNode", Instance, NodeView, NodeCheck)

TOPIC: Final = "coordinates"
COORDINATES_MAX: Final = 128
"""The maximum number of coordinates in a command."""
COORDINATE_DIMENSIONS_MAX = 16
check_numbers = each_of(check_number, COORDINATE_DIMENSIONS_MAX, "dimensions")


def floats(value: Iterable[float]) -> tuple[float, ...]:
    """Return numbers as a tuple of floats. Other values are left for the validator to reject."""
    return tuple(_int_to_float(number) for number in value)


def _int_to_float(number: float) -> float:
    is_integer = isinstance(number, int) and not isinstance(number, bool)
    return float(number) if is_integer else number


@frozen
class Coordinate:
    """A node's Vivaldi network coordinate, in seconds, which predicts round-trip times."""

    node: str = field(validator=check_name)
    vector: tuple[float, ...] = field(converter=floats, validator=check_numbers)
    error: float = field(default=1.5, validator=check_number)
    adjustment: float = field(default=0.0, validator=check_number)
    height: float = field(default=1e-5, validator=check_number)
    segment: str = field(default="", validator=check_optional_name)

    @classmethod
    def of(cls, node: str, point: rumor.Coordinate) -> Coordinate:
        """Convert a gossip coordinate to a node coordinate."""
        return cls(node, point.vector, point.error, point.adjustment, point.height)

    def distance(self, other: Coordinate) -> float:
        """Estimate the round-trip time between two nodes in seconds.

        Returns `inf` if the coordinates have different segments or dimensions.
        """
        if self.node == other.node:
            return 0.0
        if self.segment != other.segment or len(self.vector) != len(other.vector):
            return inf
        unadjusted = dist(self.vector, other.vector) + self.height + other.height
        adjusted = unadjusted + self.adjustment + other.adjustment
        return adjusted if adjusted > 0 else unadjusted  # the adjustments may be negative

    def visible_to(self, caller: Caller) -> Coordinate | None:
        """See `Caller.visible`."""
        return self if caller.may_read("node", self.node) else None


@define
class Coordinates:
    """The registry part that stores node coordinates. Requires the `services` part."""

    rows: Table[str, Coordinate] = Factory(Table)

    def _permissions_to_find(self, node: str) -> list[Need]:
        """Require read access if the query names a node. A list of all nodes is filtered instead.

        Filtering a single node's result would wrongly suggest that the node has no coordinate.
        """
        if not node:
            return []
        return [Need("node", READ, _stored_node_name(node))]

    @needs(_permissions_to_find)
    def find(self, node: str = "") -> Reply[tuple[Coordinate, ...]]:
        """Return the coordinate of `node` or, by default, those of all nodes sorted by name."""
        if node:
            row = self.rows.get(_stored_node_name(node))
            rows: tuple[Coordinate, ...] = () if row is None else (row,)
        else:
            rows = tuple(self.rows.scan().values())
        return reply(rows, index_of(TOPIC))

    def _permissions_to_update(self, coordinates: tuple[Coordinate, ...]) -> list[Need]:
        if not coordinates:
            return [ANY_WRITE]  # otherwise anybody could fill the log with empty commands
        return [Need("node", WRITE, row.node) for row in coordinates]

    @needs(_permissions_to_update)
    @quorum.command
    def update(self, coordinates: tuple[Coordinate, ...]) -> int:
        """Store node coordinates, skipping unknown nodes. Return the log index.

        Raises `ValueError` if there are no coordinates, or more than `COORDINATES_MAX`.
        """
        count = len(coordinates)
        if not 0 < count <= COORDINATES_MAX:
            raise ValueError(f"a command has 1 to {COORDINATES_MAX} coordinates, not {count}")
        for row in coordinates:
            is_known_node = row.node in registry().services.node_rows
            if is_known_node and row != self.rows.get(row.node):
                self.rows.put(row.node, row)
                note_change(TOPIC)
        return now().index

    def _on_node_removed(self, name: str) -> None:
        removed = self.rows.pop(name)
        if removed is not None:
            note_change(TOPIC)


def _stored_node_name(node: str) -> str:
    """Return a node's name in the spelling that the `services` part has stored."""
    name: str = registry().services._stored_node_name(node)  # noqa: SLF001 - hidden from clients
    return name


def nearest_first(found: Iterable[OnNode], near: str) -> tuple[OnNode, ...]:
    """Sort values by the distance of their nodes from the node `near`, in a query or a command.

    Nodes without a coordinate come last, in their original order. Coordinates change constantly, so
    they should not advance a result's index. The order is unchanged if `near` is empty or has no
    coordinate.
    """
    origin = _coordinate_of(near) if near else None
    if origin is None:
        return tuple(found)
    coordinates: Table[str, Coordinate] = registry().coordinates.rows

    def distance(row: OnNode) -> float:
        coordinate = coordinates.get(row.node.name)
        return inf if coordinate is None else origin.distance(coordinate)

    return tuple(sorted(found, key=distance))


def _coordinate_of(node: str) -> Coordinate | None:
    """Return a node's coordinate; `None` if it has none, or the registry stores no coordinates."""
    part: Coordinates | None = getattr(registry(), "coordinates", None)
    return None if part is None else part.rows.get(node)
