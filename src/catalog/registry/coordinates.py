"""The network coordinate of a node."""

from __future__ import annotations

from collections.abc import Iterable
from math import dist, inf

from attrs import field, frozen

import rumor.core.messages
from catalog.limits import check_name, check_number, check_optional_name, each_of
from catalog.needs import Caller

COORDINATE_DIMENSIONS_MAX = 16
check_numbers = each_of(check_number, COORDINATE_DIMENSIONS_MAX, "dimensions")


def floats(value: Iterable[float]) -> tuple[float, ...]:
    """Return several numbers as a tuple of floats."""
    return tuple(
        float(one) if isinstance(one, int) and not isinstance(one, bool) else one for one in value
    )


@frozen
class Coordinate:
    """The network coordinate of a node (Vivaldi), which predicts round trip times; in seconds."""

    node: str = field(validator=check_name)
    vector: tuple[float, ...] = field(converter=floats, validator=check_numbers)
    error: float = field(default=1.5, validator=check_number)
    adjustment: float = field(default=0.0, validator=check_number)
    height: float = field(default=1e-5, validator=check_number)
    segment: str = field(default="", validator=check_optional_name)

    @classmethod
    def of(cls, node: str, point: rumor.core.messages.Coordinate) -> Coordinate:
        """Return a coordinate of gossip as that of a node."""
        return cls(node, point.vector, point.error, point.adjustment, point.height)

    def distance(self, other: Coordinate) -> float:
        """Estimate the round-trip time between two nodes in seconds.

        `inf` if their coordinates cannot be compared: they have different segments or dimensions.
        """
        if self.node == other.node:
            return 0.0
        if self.segment != other.segment or len(self.vector) != len(other.vector):
            return inf
        raw = dist(self.vector, other.vector) + self.height + other.height
        adjusted = raw + self.adjustment + other.adjustment
        return adjusted if adjusted > 0 else raw

    def visible_to(self, caller: Caller) -> Coordinate | None:
        """See `Caller.visible`."""
        return self if caller.may_read("node", self.node) else None
