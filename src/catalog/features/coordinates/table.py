"""The network coordinates of nodes (Vivaldi), which predict round trip times between them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from attrs import field, frozen

from catalog.features.coordinates.values import Coordinate
from catalog.features.services.table import SERVICE_TABLE
from catalog.features.services.values import Instance, NodeView
from catalog.limits import check_optional_name
from catalog.rpc.needs import FILTERED, WRITE, Need
from catalog.rpc.request import request
from catalog.store.command import Command
from catalog.store.query import QueryRequest
from catalog.store.table import Table

if TYPE_CHECKING:
    from catalog.store.content import Store


COORDINATES_MAX = 128
"""The number of coordinates in a command."""


COORDINATE_TABLE: Final = Table(
    "coordinates",
    Coordinate,
    "node",
    watch_needs=lambda _index, _value: (),  # each coordinate hides itself
)
"""The table with the coordinate of each node."""


@COORDINATE_TABLE.on_change_of(SERVICE_TABLE)
def _forget_with_node(db: Store, old: NodeView | Instance | None, new: object) -> None:
    if new is None and isinstance(old, NodeView):
        db[COORDINATE_TABLE].delete(old.node.name)


def _tuple(coordinates: Iterable[Coordinate]) -> tuple[Coordinate, ...]:
    return tuple(coordinates)


@frozen
class SetCoordinates(Command[None]):
    """Store the network coordinates of nodes; unknown nodes are left out."""

    coordinates: tuple[Coordinate, ...] = field(converter=_tuple)

    @coordinates.validator
    def _check_coordinates(self, _attribute: object, value: tuple[object, ...]) -> None:
        if not 0 < (count := len(value)) <= COORDINATES_MAX:
            raise ValueError(f"a command has 1 to {COORDINATES_MAX} coordinates, not {count}")
        for one in value:
            if not isinstance(one, Coordinate):
                raise TypeError(f"a command cannot contain {one!r}, only coordinates")

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        for coordinate in self.coordinates:
            if coordinate.node in db[SERVICE_TABLE].records:
                db[COORDINATE_TABLE].put(coordinate)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return [Need("node", WRITE, one.node) for one in self.coordinates]


@request(needs=FILTERED)
@frozen
class Coordinates(QueryRequest[tuple[Coordinate, ...]]):
    """Return the network coordinates of all nodes, or of one."""

    node: str = field(default="", validator=check_optional_name)

    def run(self, db: Store) -> tuple[Coordinate, ...]:
        """See `Query.run`."""
        table = db[COORDINATE_TABLE]
        return (
            table.where("key", db[SERVICE_TABLE].node_names.of(self.node))
            if self.node
            else table.all()
        )
