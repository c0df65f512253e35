"""Writes the network coordinate of this node to the catalog.

As in Consul, the update interval grows with the number of agents to cap the cluster-wide rate.
Every measurement moves a coordinate slightly, and every update costs each server an fsync. Only
large moves are therefore sent immediately; small ones back off exponentially.
"""

from __future__ import annotations

from collections.abc import Callable
from logging import DEBUG
from math import dist
from random import Random
from typing import Final

import trio

import rumor
from catalog._calls.servers import Servers
from catalog._cluster.log import log_event
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog.errors import QuorumError

UPDATE_SECONDS: Final = 15.0
"""The minimum interval between two updates of a node's coordinate, as in Consul."""
RATE_MAX: Final = 64.0
"""The maximum number of updates per second from all agents together."""
MOVED_SECONDS: Final = 0.0001
"""Smaller changes, in seconds, are not sent."""
JUMPED_SECONDS: Final = 0.005
"""Larger changes, in seconds, are sent at once."""
PAUSE_SECONDS_MAX: Final = 3600.0
"""The longest delay of a change that is between `MOVED_SECONDS` and `JUMPED_SECONDS`."""


async def send_coordinates(
    gossip: rumor.Agent, servers: Callable[[], Servers], random: Random
) -> None:
    """Send this node's coordinate whenever it has changed enough, until cancelled.

    `servers` returns a handle that uses the agent's current token.
    """
    last_sent: Coordinate | None = None
    small_move_pause = UPDATE_SECONDS
    small_move_due_at = trio.current_time()
    while True:
        await trio.sleep(_update_interval(len(gossip.members), random))
        current = Coordinate.of(gossip.name, gossip.coordinate)
        is_small_move_due = trio.current_time() >= small_move_due_at
        threshold = MOVED_SECONDS if is_small_move_due else JUMPED_SECONDS
        should_send = last_sent is None or _distance_moved(last_sent, current) > threshold
        if not should_send:
            continue
        try:
            await servers().do(Coordinates.update, (current,))
        except QuorumError as error:
            text = "the coordinate of this node was not updated: %(error)s"
            log_event(DEBUG, "coordinate_not_sent", text, error=str(error))
        else:
            last_sent = current
            small_move_due_at = trio.current_time() + small_move_pause
            small_move_pause = min(2 * small_move_pause, PAUSE_SECONDS_MAX)


def _update_interval(member_count: int, random: Random) -> float:
    """Return a jittered interval in seconds that keeps the whole cluster within `RATE_MAX`."""
    interval = max(UPDATE_SECONDS, member_count / RATE_MAX)
    jitter = random.uniform(0.75, 1.25)
    return interval * jitter


def _distance_moved(first: Coordinate, second: Coordinate) -> float:
    """Return how far a coordinate has moved, in seconds of round-trip time."""
    vector_change = dist(first.vector, second.vector)
    height_change = abs(first.height - second.height)
    adjustment_change = abs(first.adjustment - second.adjustment)
    return vector_change + height_change + adjustment_change
