"""The requests about network coordinates."""

from __future__ import annotations

from attrs import field, frozen

from catalog.features.coordinates.values import Coordinate
from catalog.limits import (
    check_optional_name,
)
from catalog.rpc.needs import FILTERED
from catalog.rpc.request import request
from catalog.store.query import Read


@request(needs=FILTERED)
@frozen
class Coordinates(Read[tuple[Coordinate, ...]]):
    """Return the network coordinates of all nodes, or of one."""

    node: str = field(default="", validator=check_optional_name)
