"""An agent in this process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, TypeAlias

import trio

import quorum
from catalog._api import Catalog
from catalog._node.running import RunningNode
from catalog._servers.servers import Servers
from catalog._statistics import NodeStatistics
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
        """Its components, for applications that add to them."""
        self.name, self.left = node.name, node.left
        """`left` is set once the agent has left its cluster; the program should then close it."""

    @property
    def address(self) -> str:
        """`host:port` at which other agents and clients reach this one."""
        return self.node.address

    @property
    def address_wan(self) -> str | None:
        """`host:port` at which servers of other data centres reach this one; `None`: nowhere."""
        pool = self.node.pool
        return None if pool is None else format_address(pool.gossip.address)

    @property
    def server(self) -> quorum.Server | None:
        """The Raft server of this agent, once it runs."""
        return self.node.raft

    raft = server

    @property
    def knows_all_members(self) -> bool:
        """True for a server after its first minute, in which `members` may lack living ones."""
        return self.node.server is not None and self.node.server.knows_all_members

    async def is_ready(self) -> bool:
        """Return whether this agent does its part; answer a readiness probe with this.

        In a rolling restart, stop the next server only when this one is ready.
        """
        await trio.lowlevel.checkpoint()
        return not self.node.membership.status.why_not_ready()

    async def wait_leader(self) -> str:
        """Wait until a leader answers, however long that takes, and return its name."""
        return await self.node.membership.operator.wait_leader()

    async def leave(self) -> None:
        """Deregister all services, transfer the leadership, and tell the others.

        An agent that stops without this looks like a crashed one: its node becomes critical, and
        its services stay in the catalog until it comes back. A server that leaves is removed from
        the voters; it may return with its data.
        """
        await self.node.leave_cluster()
        self.left.set()

    async def hand_over(self) -> None:
        """Transfer leadership to another server if this one leads; call it before a restart."""
        await self.node.hand_over()

    def renew_certificates(self) -> datetime | None:
        """Check the TLS files, which new connections use; return when the certificate expires.

        Raises:
            ConfigError: the files do not fit each other, or others would refuse the certificate.

        """
        return self.node.renew_certificates()

    def statistics(self) -> NodeStatistics:
        """Return numbers for monitoring. Any thread may call this."""
        return self.node.statistics()


class _LeadingAgent(Agent):
    """Calls its own replica with the server's authority, unless it is given a token."""

    @property
    def _servers(self) -> Servers:
        if self._token or self._datacenter:
            return super()._servers
        if self.node.server is None:
            raise NoLeader("this server has stopped")
        return self.node.server.servers


def for_node(work: LeaderWork) -> Callable[[RunningNode], Awaitable[float | None]]:
    """Return an application's work for the leader in the form that a node takes."""
    return lambda node: work(_LeadingAgent(node))
