"""Writes the network coordinate of this node to the catalog.

The time between two updates grows with the number of agents, so that all of them together stay
below a rate, as in Consul. Small changes are not sent.
"""

from __future__ import annotations

from collections.abc import Callable
from logging import DEBUG
from math import dist
from random import Random
from typing import Final

import trio

import rumor
from catalog._log import log_event
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._servers.servers import Servers
from catalog.errors import CatalogError

UPDATE_SECONDS: Final = 15.0
"""The least time between two updates of a node's coordinate, as in Consul."""
RATE_MAX: Final = 64.0
"""Updates per second of all agents together."""
MOVED_SECONDS: Final = 0.0001
"""Smaller changes, in seconds, are not sent."""


async def send_coordinates(
    gossip: rumor.Agent, servers: Callable[[], Servers], random: Random
) -> None:
    """Send the coordinate when it has changed, until cancelled. `servers` has the agent's token."""
    sent: Coordinate | None = None
    while True:
        least = max(UPDATE_SECONDS, len(gossip.members) / RATE_MAX)
        await trio.sleep(least * random.uniform(0.75, 1.25))
        here = Coordinate.of(gossip.name, gossip.coordinate)
        if sent is None or _has_moved(sent, here):
            try:
                await servers().do(Coordinates.update, (here,))
            except CatalogError as error:
                text = "the coordinate of this node was not updated: %(error)s"
                log_event(DEBUG, "coordinate_not_sent", text, error=str(error))
            else:
                sent = here


def _has_moved(one: Coordinate, two: Coordinate) -> bool:
    distance = dist(one.vector, two.vector) + abs(one.height - two.height)
    return distance + abs(one.adjustment - two.adjustment) > MOVED_SECONDS
