"""A server's work for providers without an agent; see `catalog._registry.kept_services`.

A TTL alone would notice a killed provider late, and would expire living ones that reconnect slowly
after an outage. So a server shortens the TTL when a provider's connection closes, and the leader
extends all TTLs after an election, and when a server seems to have failed.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import trio

from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.callers import Caller
from catalog._cluster.rpc.offers import offered
from catalog._registry.kept import Holder
from catalog._registry.kept_services import KeptServices
from catalog.errors import QuorumError

if TYPE_CHECKING:  # a client names `Providers.hold`, and should not load a server for that
    from catalog._cluster.members import KnownAgents
    from catalog._node.raft_server import RunningServer

GRACE_SECONDS: Final = 2.0
"""The time that a provider has to reconnect, because a proxy may have cut its connection."""
RECONNECT_SECONDS: Final = 0.01
"""The additional time for each provider that must reconnect at the same moment."""
RESTART_SECONDS: Final = 0.1
"""Replaces `RECONNECT_SECONDS` if the leader has just started, because all servers may have."""
EXTENSION_SECONDS_MAX: Final = 120.0
BATCH_SECONDS: Final = 0.25
"""Connections that close within this time are reported together."""
CLOSED_MAX: Final = 10_000
"""The most closed connections in one report. For any others, the whole TTL applies."""


class Providers:
    """Watches the connections of the providers that have chosen this server."""

    def __init__(self, agents: KnownAgents) -> None:
        self._agents = agents
        self._term, self._servers = 0, set[str]()
        """The term and the unsuspected servers at the last call of `extend_claims`."""
        self._closed: list[Holder] = []
        self._has_closed = trio.Event()

    @offered(to_anyone=True, repeatable=False)
    async def hold(self, _caller: Caller, holder: Holder) -> None:
        """Signal that a block's process is alive, by blocking until the caller disconnects.

        It needs no token, because the holder's ID is a secret.
        """
        try:
            await trio.sleep_forever()
        finally:
            if len(self._closed) < CLOSED_MAX:
                self._closed.append(holder)
            self._has_closed.set()

    async def extend_claims(self, server: RunningServer) -> None:
        """Give providers time to reconnect, if they may have lost their server.

        The leader calls this after its election, and after each change of the members.
        """
        term, known = server.raft.statistics().term, self._agents.known
        servers = {
            name for name in self._agents.servers if known[name].health is MemberHealth.ALIVE
        }
        if term != self._term or self._servers - servers:
            count = await server.replica.read(lambda registry: len(registry.kept_services.claims))
            if count:
                seconds = RECONNECT_SECONDS if server.knows_all_members else RESTART_SECONDS
                seconds = min(seconds * count, EXTENSION_SECONDS_MAX)
                await server.servers.do(KeptServices.extend, seconds)
        self._term, self._servers = term, servers

    async def report_closed(self, server: RunningServer) -> None:
        """Shorten the TTL of each provider whose connection closes, until cancelled."""
        while True:
            await self._has_closed.wait()
            await trio.sleep(BATCH_SECONDS)
            closed, self._closed, self._has_closed = self._closed, [], trio.Event()
            with suppress(QuorumError):  # the whole TTL applies then
                await _suspect(server, closed)


async def _suspect(server: RunningServer, closed: list[Holder]) -> None:
    def still_held(registry: Any) -> tuple[Holder, ...]:
        return tuple(filter(registry.kept_services._is_current, closed))  # noqa: SLF001 - hidden from clients

    # Most blocks have exited or reconnected by now, and a stranger must not cause log entries.
    if holders := await server.replica.read(still_held):
        seconds = GRACE_SECONDS + RECONNECT_SECONDS * len(closed)
        await server.servers.do(KeptServices.suspect, holders, seconds)
