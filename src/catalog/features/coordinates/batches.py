"""Network coordinates of all nodes, which the leader writes in batches at a limited rate.

Each flush writes the latest coordinates of a limited number of nodes. The others wait for the next.
"""

from __future__ import annotations

from itertools import islice
from logging import INFO
from typing import TYPE_CHECKING, Final

import trio
from attrs import frozen

from catalog.errors import Overloaded
from catalog.features.coordinates.table import COORDINATES_MAX, SetCoordinates
from catalog.features.coordinates.values import Coordinate
from catalog.log import log_event
from catalog.node.part import Part
from catalog.rpc.needs import WRITE, need
from catalog.rpc.request import Answerer, Request, answers, request
from quorum import QuorumError

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


FLUSH_COMMANDS_MAX: Final = 5
"""Log entries in one flush, with `COORDINATES_MAX` nodes each, as in Consul."""
WAITING_MAX: Final = 65_536
"""Nodes whose coordinates can wait; more are refused."""
UPDATE_SECONDS: Final = 15.0
"""The least time between two updates of a node's coordinate, as in Consul."""


@request(Answerer.LEADER, needs=need("node", WRITE, "coordinate.node"))
@frozen
class UpdateCoordinate(Request[None]):
    """Record the network coordinate of a node within some seconds; sent by its agent."""

    coordinate: Coordinate


class CoordinateBatches(Part):
    """The coordinates that wait to be written."""

    def __init__(self, server: RunningServer, interval: float = UPDATE_SECONDS) -> None:
        self._server = server
        self._interval = interval / 3
        self._waiting: dict[str, Coordinate] = {}

    @answers(UpdateCoordinate)
    async def update(self, request: UpdateCoordinate) -> None:
        """Write a coordinate with the next batch; it is lost if the leader stops before that."""
        coordinate = request.coordinate
        self._server.check_leader()
        if len(self._waiting) >= WAITING_MAX and coordinate.node not in self._waiting:
            raise Overloaded(f"the coordinates of {WAITING_MAX} nodes wait to be written")
        self._waiting[coordinate.node] = coordinate

    async def run(self) -> None:
        """Write the waiting coordinates until cancelled."""
        while True:
            await trio.sleep(self._interval)
            if not self._server.raft.is_leader:
                self._waiting.clear()
            for _ in range(FLUSH_COMMANDS_MAX):
                names = list(islice(self._waiting, COORDINATES_MAX))
                if not names:
                    break
                batch = tuple(self._waiting.pop(name) for name in names)
                try:
                    await self._server.do(SetCoordinates(batch))
                except QuorumError as error:
                    text = "%(count)d coordinates were not written: %(error)s"
                    log_event(
                        INFO, "coordinates_not_written", text, count=len(batch), error=str(error)
                    )
                    break
