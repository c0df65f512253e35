"""Ends requests that wait for a server which is cut off from the rest of its cluster.

A machine that loses its network closes no connection. The other servers elect a new leader within a
second or two, but the connection would take ten seconds to time out. So when an answer is late,
this agent asks the servers who leads, and gives the request up if another server does.

A request that waits for a change, such as a subscription, is late once its server misses a ping.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final

import trio

from catalog.cluster.requests import AgentInfo, Info, Role
from catalog.errors import CatalogError
from catalog.rpc.codec import Packed
from catalog.rpc.connections import DOUBT_SECONDS, PING_SECONDS, Connections
from catalog.rpc.errors import ConnectionLost, Unreachable
from catalog.rpc.request import Answerer, Request
from quorumkit.addresses import Address, format_address

LATE_SECONDS: Final = 0.5
"""After this time an answer is late. It is also the interval at which the servers are asked."""
SILENT_SECONDS: Final = 1.0
"""A server that has not said by then who leads counts as knowing no leader."""
REDIAL_SECONDS: Final = 0.1
"""The timeout for asking a silent server again, on a new connection.

If it answers, only the old connection was broken.
"""


class LeaderWatch(Connections):
    """Connections on which no request waits for a server that is cut off from a working cluster.

    Such a request raises `ConnectionLost`, so its sender repeats it at another server if it may.
    """

    def __init__(self, connections: Connections, servers: Callable[[], Iterable[Address]]) -> None:
        self._connections = connections
        self._servers = servers
        self._waiting: dict[trio.CancelScope, tuple[Address, float, bool]] = {}
        """The requests under way: each one's address, when it becomes late, and if it is
        repeatable.
        """
        self._in_use = trio.Event()
        self._abandoned: tuple[Address | None, float] = None, -inf
        """The last server that was found to be cut off, and until when others are preferred."""

    async def fetch(
        self,
        address: Address,
        request: Request[Any],
        *,
        no_forward: bool = False,
        timeout: float,  # noqa: ASYNC109 - see the base class
    ) -> Packed:
        """See `Connections.fetch`."""
        fetch = self._connections.fetch
        if request.datacenter or request.ANSWERER is Answerer.AGENT:
            return await fetch(address, request, no_forward=no_forward, timeout=timeout)
        is_connected = False
        with trio.CancelScope() as scope:
            late = inf if request.wait_seconds else trio.current_time() + LATE_SECONDS
            self._waiting[scope] = address, late, request.REPEATABLE
            self._in_use.set()
            try:
                await self._connections.reach((address,))
                is_connected = True
                return await fetch(address, request, no_forward=no_forward, timeout=timeout)
            finally:
                del self._waiting[scope]
        if not is_connected:
            raise Unreachable(f"the server at {format_address(address)} does not answer")
        raise ConnectionLost(
            f"the server at {format_address(address)} has lost contact with the others before it "
            f"answered"
        )

    async def reach(self, addresses: Sequence[Address]) -> Address:
        """See `Connections.reach`."""
        return await self._connections.reach(addresses)

    def is_connected(self, address: Address) -> bool:
        """See `Connections.is_connected`."""
        return self._connections.is_connected(address)

    def in_doubt(self, address: Address) -> bool:
        """See `Connections.in_doubt`."""
        abandoned, until = self._abandoned
        is_recent = address == abandoned and trio.current_time() < until
        return is_recent or self._connections.in_doubt(address)

    async def run(self) -> None:
        """Check the servers of late requests, until cancelled."""
        while True:
            if not self._waiting:
                self._in_use = trio.Event()
                await self._in_use.wait()
            await trio.sleep(LATE_SECONDS)
            for address in self._late_servers():
                await self._look_after(address)

    def _late_servers(self) -> list[Address]:
        now, silence = trio.current_time(), self._connections.silence
        in_use = {to for to, _, _ in self._waiting.values()}
        silent = {to for to in in_use if silence(to) > PING_SECONDS + LATE_SECONDS}
        return sorted(silent | {to for to, late, _ in self._waiting.values() if late <= now})

    async def _look_after(self, address: Address) -> None:
        info = await self._ask(address)
        if self._connections.is_transferring(address):
            return  # the server only seems silent: our question waited behind a large transfer
        if info is None and (info := await self._ask(address, REDIAL_SECONDS)):
            # The server answers on a new connection. The old one lost data in a partition, and may
            # stay silent long after that, so give up the requests that can be repeated.
            for scope, (to, _, is_repeatable) in self._waiting.items():
                if to == address and is_repeatable:
                    scope.cancel()
        if await self._is_left_behind(address, info):
            self._abandon(address)

    def _abandon(self, address: Address) -> None:
        self._abandoned = address, trio.current_time() + DOUBT_SECONDS
        for scope, (to, *_) in self._waiting.items():
            if to == address:
                scope.cancel()

    async def _is_left_behind(self, address: Address, info: AgentInfo | None) -> bool:
        """Return true if a server knows no leader or is silent, while another server leads."""
        if info is not None and (info.leader or info.agent is not Role.SERVER):
            return False
        for other in [one for one in self._servers() if one != address]:
            if (info := await self._ask(other)) is not None and info.leader:
                return info.peers.get(info.leader) != format_address(address)
        return False

    async def _ask(self, address: Address, seconds: float = SILENT_SECONDS) -> AgentInfo | None:
        """Ask a server who leads; return `None` if it does not answer in time.

        The outer timeout is a little longer, because only the call's own timeout closes the silent
        connection to new requests.
        """
        with trio.move_on_after(1.1 * seconds), suppress(CatalogError):
            return await self._connections.call(address, Info(), timeout=seconds)
        return None
