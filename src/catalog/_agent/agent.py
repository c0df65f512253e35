"""An in-process agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, TypeAlias

import trio

import quorum
from catalog._agent.running import RunningNode
from catalog._agent.statistics import NodeStatistics
from catalog._calls.servers import Servers
from catalog._client.api import Catalog
from catalog.errors import NoLeader
from quorumkit._net.addresses import format_address

LeaderWork: TypeAlias = Callable[[Any], Any]
"""See `on_leader` of `open_catalog`. With `catalog.aio` or `catalog.blocking` it gets their
`Agent`, and runs in the user's loop, or in a thread."""


class Agent(Catalog):
    """A running agent, with the methods of `Catalog`; opened by `open_catalog`."""

    def __init__(self, node: RunningNode) -> None:
        super().__init__(node)
        self.node = node
        """The agent's components, for applications that extend them."""
        self.name: str = node.name
        self.left: trio.Event = node.left
        """Set once the agent has left its cluster; the program should then close it."""

    @property
    def address(self) -> str:
        """The `host:port` that this agent advertises to other agents and clients."""
        return self.node.address

    @property
    def address_wan(self) -> str | None:
        """The `host:port` advertised to servers in other data centres, or `None`."""
        pool = self.node.pool
        return None if pool is None else format_address(pool.gossip.address)

    @property
    def server(self) -> quorum.Server | None:
        """This agent's Raft server, or `None` if it is not running one."""
        return self.node.raft

    raft = server

    @property
    def knows_all_members(self) -> bool:
        """True once a server has run for a minute. Until then, `members` may omit live members."""
        return self.node.server is not None and self.node.server.knows_all_members

    async def is_ready(self) -> bool:
        """Return whether this agent is ready to serve. Use this for readiness probes.

        In a rolling restart, stop the next server only when this one is ready.
        """
        await trio.lowlevel.checkpoint()
        reason_not_ready = self.node.membership.status.why_not_ready()
        return not reason_not_ready

    async def wait_leader(self) -> str:
        """Wait indefinitely for a leader to respond, and return its name."""
        return await self.node.membership.operator.wait_leader()

    async def leave(self) -> None:
        """Leave gracefully: deregister all services, transfer leadership and notify the cluster.

        An agent that stops without leaving appears to have crashed: its node becomes critical, and
        its services stay in the catalog until it returns. A server that leaves is removed from the
        voters, but may rejoin with its data.
        """
        await self.node.leave_cluster()
        self.left.set()

    async def hand_over(self) -> None:
        """Transfer leadership if this server is the leader, as it does when it stops."""
        await self.node.hand_over()

    def renew_certificates(self) -> datetime | None:
        """Validate the TLS files for new connections, and return the certificate's expiry time.

        Raises:
            ConfigError: the files do not match, or peers would reject the certificate.

        """
        return self.node.renew_certificates()

    def statistics(self) -> NodeStatistics:
        """Return monitoring statistics. This method is thread-safe."""
        return self.node.statistics()


class _LeadingAgent(Agent):
    """The agent that an `on_leader` function receives."""

    @property
    def _servers(self) -> Servers:
        """The handle for commands and queries, which by default need no token.

        They go to the local replica with the server's own authority, unless the caller has chosen a
        token or a data centre.
        """
        if self._token or self._datacenter:
            return super()._servers
        if self.node.server is None:
            raise NoLeader("this server has stopped")
        return self.node.server.servers


def for_node(work: LeaderWork) -> Callable[[RunningNode], Awaitable[float | None]]:
    """Adapt an application's `on_leader` function to the signature that a node calls."""
    return lambda node: work(_LeadingAgent(node))
