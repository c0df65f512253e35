"""A shortcut to the leader for client agents that write a lot."""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import Final

import trio

from catalog.cluster.operator import Peers
from catalog.errors import CatalogError
from catalog.rpc.connections import Connections
from catalog.rpc.forward import MARGIN_SECONDS
from catalog.rpc.request import Consistency
from quorumkit.addresses import Address, parse_address

HINT_SECONDS: Final = 1.0
HINT_WRITES_MIN: Final = 6
"""An agent writes directly to the leader while it makes this many writes per `HINT_SECONDS`."""


class LeaderHint:
    """The leader's address for an agent that writes a lot, which saves its writes one hop.

    Quiet agents stay with their server, so that the leader needs no connection to each of them. A
    wrong hint does no harm, because every server forwards to the leader.
    """

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._leader: Address | None = None
        self._writes = 0
        self._until = -inf

    async def for_write(self, server: Address) -> Address | None:
        """Count a write, and return the leader if it is known; `server` may be asked for it."""
        now = trio.current_time()
        if now >= self._until:
            if self._writes < HINT_WRITES_MIN or now >= self._until + HINT_SECONDS:
                self._leader = None
            self._writes, self._until = 0, now + HINT_SECONDS
        self._writes += 1
        if self._writes == HINT_WRITES_MIN:
            with trio.move_on_at(self._until), suppress(CatalogError):
                peers = Peers(Consistency.STALE)
                report = await self._connections.call(server, peers, timeout=MARGIN_SECONDS)
                found = (one.address for one in report.peers if one.leader and one.address)
                self._leader = next(map(parse_address, found), None)
        return self._leader
