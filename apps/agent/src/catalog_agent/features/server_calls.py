"""Forwards a call that only a server can answer from any agent to one of its servers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from catalog import Caller, NoLeader
from catalog.lowlevel import RunningNode, call_of
from quorumkit import Address, parse_address


class ServerCalls:
    """The calls of an agent that is no running server. They have the argument `forward=False`."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._leaderless_server: Address | None = None
        """The server that found no leader. Perhaps it alone is cut off."""

    async def ask(
        self, caller: Caller, method: Callable[..., Any], *args: Any, forward: bool, **kwargs: Any
    ) -> Any:
        """Return a server's response. Without `forward`, the call was passed on already."""
        if not forward:
            raise NoLeader(self._node.membership.status.activity())
        connections = self._node.connections
        call = call_of(method, args, {**kwargs, "forward": False}, caller.token)
        try:
            return await connections.send_to_any(self._addresses, call, self._node.config.timeout)
        except NoLeader:
            self._leaderless_server = await connections.reach(self._addresses())
            raise

    def _addresses(self) -> list[Address]:
        found = self._node.agents.bootstrapped or [
            parse_address(address) for address in self._node.server_addresses()
        ]
        return [address for address in found if address != self._leaderless_server] or found
