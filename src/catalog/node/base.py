"""The side of a node that its server and the server's parts use.

`RunningNode` adds the server to this, and the routes along which requests travel.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from random import Random
from typing import Any, TypeVar

import trio

from catalog.cluster.membership import Membership
from catalog.node.client import Registry
from catalog.node.part import Guard, Part, find_part, require_part
from catalog.rpc.request import Request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.schema import Declarations
from catalog.wan.pool import Pool
from quorumkit.addresses import format_address

P = TypeVar("P", bound=Part)
T = TypeVar("T")


class BaseNode(Registry):
    """A member of the cluster in this process, with its parts; see `RunningServer.node`."""

    is_remote = False
    guard: Guard
    """Decides about the requests that this node answers. It exists once all parts do."""

    def __init__(
        self,
        membership: Membership,
        features: Sequence[Declarations],
        requests: Sequence[type[Request[Any]]],
        *,
        pool: Pool | None,
        nursery: trio.Nursery,
        exits: ExitStack,
        random: Random,
        wall_clock: Callable[[], float],
    ) -> None:
        self.config = membership.config
        self.gossip = membership.gossip
        """The gossip agent in the pool of this data centre."""
        self.agents = membership.agents
        """The members of that pool, with their decoded metadata."""
        self.connections = membership.network.connections
        """Sends requests to those members."""
        self.pool = pool
        """The WAN gossip pool; `None`: this node is not in it."""
        self.features = features
        self.requests = requests
        """The types of requests that this node knows."""
        self.nursery = nursery
        self.random = random
        self.wall_clock = wall_clock
        """Returns the time of day in seconds since 1970; a simulation has its own."""
        self._exits = exits
        self._parts: list[Part] = []

    @property
    def name(self) -> str:
        """The name of the node."""
        return self.config.name

    @property
    def address(self) -> str:
        """`host:port` at which other nodes and clients reach this one."""
        return format_address(self.gossip.address)

    @property
    def address_wan(self) -> str | None:
        """`host:port` at which servers of other data centres reach this one; `None`: nowhere."""
        return None if self.pool is None else format_address(self.pool.gossip.address)

    def part(self, kind: type[P]) -> P:
        """Return the node's part of a class; raise `ConfigError` if it has none."""
        return require_part(self._parts, kind)

    def find_part(self, kind: type[P]) -> P | None:
        """Return the node's part of a class, or `None`."""
        return find_part(self._parts, kind)

    def enter(self, manager: AbstractContextManager[T]) -> T:
        """Enter a context manager, such as an open file, until the node closes."""
        return self._exits.enter_context(manager)

    async def ask_as_agent(self, request: Request[T]) -> T:
        """Send a request of the node itself, with the agent's token unless it has another one."""
        return await self.relay(self._with_token(request, own=True))

    @abstractmethod
    async def relay(self, request: Request[T]) -> T:
        """Send a request on behalf of a caller; it gets none of this node's tokens."""

    def _with_token(self, request: Request[T], *, own: bool) -> Request[T]:
        secret = "" if request.acl_token else self.guard.token(own=own)
        return evolve_unchecked(request, acl_token=secret) if secret else request
