"""The interface between an agent and its network."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Protocol

import rumor
from catalog.port.connections import Connections
from catalog.rpc.request import Request
from catalog.port.serving import Dispatch

if TYPE_CHECKING:
    from quorum.net.link import Link


class Network(Protocol):
    """The transports of an agent in one gossip pool: sockets, or a model of them."""

    @property
    def connections(self) -> Connections:
        """Sends requests to the other agents of the pool."""

    @property
    def incoming(self) -> int:
        """The number of connections that others have opened to this agent."""

    @property
    def waiting(self) -> int:
        """The number of their requests that wait for a change (blocking queries)."""

    @property
    def expects_call(self) -> bool:
        """True while a former cluster of this server calls it, or has not had the time to."""

    def open_gossip(self, name: str, **settings: Any) -> AbstractAsyncContextManager[rumor.Agent]:
        """Open the gossip agent; the settings are those of `rumor.open_agent`."""

    def open_links(self) -> Link:
        """Return the links of the Raft server to the others of its cluster."""

    async def serve(self, answer: Dispatch, kinds: Iterable[type[Request[Any]]]) -> None:
        """Answer other agents' requests of these types until cancelled."""
