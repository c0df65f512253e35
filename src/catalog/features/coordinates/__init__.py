"""Network coordinates of nodes, which predict round trip times.

It needs the feature for services, which has the nodes.
"""

from typing import Final

from catalog.features.coordinates.batches import CoordinateBatches, UpdateCoordinate
from catalog.features.coordinates.table import COORDINATE_TABLE, Coordinates, SetCoordinates
from catalog.features.coordinates.updates import CoordinateUpdates
from catalog.features.coordinates.values import Coordinate
from catalog.node.feature import Feature

COORDINATES: Final[Feature] = Feature(
    "coordinates",
    tables=[COORDINATE_TABLE],
    commands=[SetCoordinates],
    queries=[Coordinates],
    requests=[UpdateCoordinate],
    on_agent=[CoordinateUpdates],
    on_server=[CoordinateBatches],
)
"""The feature of network coordinates."""

__all__ = [
    "COORDINATES",
    "COORDINATE_TABLE",
    "Coordinate",
    "Coordinates",
    "SetCoordinates",
    "UpdateCoordinate",
]
