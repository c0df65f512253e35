"""Sends the network coordinate of this node to the leader.

The time between two updates grows with the number of agents, so that all of them together stay
below a rate, as in Consul. Small changes are not sent.
"""

from __future__ import annotations

from logging import DEBUG
from math import dist
from typing import TYPE_CHECKING, Final

import trio

from catalog.errors import CatalogError
from catalog.features.coordinates.batches import UPDATE_SECONDS, UpdateCoordinate
from catalog.registry.coordinates import Coordinate
from catalog.log import log_event
from catalog.node.part import Part

if TYPE_CHECKING:
    from catalog.node.running import RunningNode


RATE_MAX: Final = 64.0
"""Updates per second of all agents together."""
MOVED_SECONDS: Final = 0.0001
"""Smaller changes, in seconds, are not sent."""


class CoordinateUpdates(Part):
    """Sends the coordinate when it has changed."""

    def __init__(self, node: RunningNode, interval: float = UPDATE_SECONDS) -> None:
        self._interval = interval
        self._node = node
        self._sent: Coordinate | None = None

    async def run(self) -> None:
        """Send updates until cancelled."""
        node = self._node
        while not node.config.serverless:
            least = max(self._interval, len(node.gossip.members) / RATE_MAX)
            await trio.sleep(least * node.random.uniform(0.75, 1.25))
            here = Coordinate.of(node.name, node.gossip.coordinate)
            if self._sent is None or _has_moved(self._sent, here):
                try:
                    await node.ask_as_agent(UpdateCoordinate(here))
                except CatalogError as error:
                    text = "the coordinate of this node was not updated: %(error)s"
                    log_event(DEBUG, "coordinate_not_sent", text, error=str(error))
                else:
                    self._sent = here


def _has_moved(one: Coordinate, two: Coordinate) -> bool:
    distance = dist(one.vector, two.vector) + abs(one.height - two.height)
    return distance + abs(one.adjustment - two.adjustment) > MOVED_SECONDS
