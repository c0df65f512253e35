"""The classes that every registry has, for asyncio. This module loads no feature."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import trio

import quorum.aio
from catalog.facades import KeptRowFacade, MemberFacade, R_co, SubscriptionFacade, ended
from catalog.node import client, remote, replicated, running, server
from catalog.node import open as opening
from catalog.node.leader_work import adapted_feature
from catalog.rpc.request import Consistency, Request
from catalog.store.changes import RowChange
from catalog.store.command import Command
from catalog.store.content import BaseTable
from catalog.store.query import Query
from catalog.store.table import Table
from catalog.watch.subscriptions import BaseSubscription
from quorum.facades import make_error
from quorumkit.bridge.callers import Facade, as_async, immediate
from quorumkit.bridge.from_asyncio import (
    AsyncioCallers,
    AsyncioWatch,
    awaited,
    context,
    opener,
    opener_with_functions,
)
from quorumkit.bridge.user_functions import Adapt

if TYPE_CHECKING:
    from catalog.features.services import subscription as services
    from catalog.features.services.values import Change, View

T = TypeVar("T")
V = TypeVar("V")
C = TypeVar("C")


class KeptRow(KeptRowFacade[AsyncioCallers, T]):
    """A row that this program holds; see `catalog.KeptRow`."""

    async def put(self, row: T) -> None:
        """See `catalog.KeptRow.put`."""
        await self.callers.run(lambda: self.inner.put(row))

    async def wait_lost(self) -> None:
        """See `catalog.KeptRow.wait_lost`."""
        await self.callers.run(self.inner.wait_lost, writes=False)


class Subscription(AsyncioWatch[V | C], SubscriptionFacade[V, C], Generic[V, C]):
    """An iterator over the updates of a subscription; see `catalog.Subscription`."""

    def __init__(self, callers: AsyncioCallers, inner: BaseSubscription[Any, V, C]) -> None:
        super().__init__(callers, inner)
        self._subscription = inner

    @property
    def view(self) -> Coroutine[Any, Any, V]:
        """The last known state (`await web.view`), which is updated in the background."""
        return self._callers.wait(immediate(lambda: self._subscription.view))

    @property
    def age(self) -> Coroutine[Any, Any, float]:
        """Seconds since `view` was last known to be current; `inf` before the first answer."""
        return self._callers.wait(immediate(lambda: self._subscription.age))

    async def lookup(
        self: Subscription[View, Change], *, healthy: bool = True, tag: str | None = None
    ) -> View:
        """See `catalog.Subscription.lookup`; only the subscription to a service has it."""
        service = cast("services.Subscription", self._subscription)
        return await self._callers.wait(immediate(lambda: service.lookup(healthy=healthy, tag=tag)))


open_subscription: Callable[..., AbstractAsyncContextManager[Subscription[Any, Any]]] = context(
    lambda registry, *what: registry.subscribe(*what), Subscription
)
_keep: Callable[..., AbstractAsyncContextManager[KeptRow[Any]]] = context(
    lambda registry, *what, **options: registry.keep(*what, **options), KeptRow
)


class Registry(Facade[AsyncioCallers, R_co]):
    """The methods of `catalog.Registry`; made by `connect_node`.

    They raise the same errors, and `NoServers` once the connection has ended.
    """

    async def ask(self, request: Request[T]) -> T:
        """See `catalog.Registry.ask`."""
        writes = not isinstance(request, Query)
        return await self.callers.run(lambda: self.inner.ask(request), writes=writes)

    async def do(self, command: Command[T]) -> T:
        """See `catalog.Registry.do`."""
        return await self.callers.run(lambda: self.inner.do(command))

    def keep(
        self, table: Table[T], row: T, *, exclusive: bool = False
    ) -> AbstractAsyncContextManager[KeptRow[T]]:
        """See `catalog.Registry.keep`."""
        return _keep(self, table, row, exclusive=exclusive)

    async def read(
        self,
        query: Query[T],
        *,
        consistency: Consistency | None = None,
        max_stale: float | None = None,
        datacenter: str | None = None,
    ) -> T:
        """See `catalog.Registry.read`."""
        return await self.callers.run(
            lambda: self.inner.read(
                query, consistency=consistency, max_stale=max_stale, datacenter=datacenter
            ),
            writes=False,
        )

    def watch(
        self,
        query: Query[T],
        *,
        consistency: Consistency | None = None,
        max_stale: float | None = None,
        datacenter: str | None = None,
    ) -> AsyncioWatch[T]:
        """See `catalog.Registry.watch`."""
        return AsyncioWatch(
            self.callers,
            self.inner.watch(
                query, consistency=consistency, max_stale=max_stale, datacenter=datacenter
            ),
        )

    def at(self, datacenter: str) -> Registry[Any]:
        """See `catalog.Registry.at`."""
        return Registry(self.callers, self.inner.at(datacenter))

    def with_token(self, secret: str) -> Registry[Any]:
        """See `catalog.Registry.with_token`."""
        return Registry(self.callers, self.inner.with_token(secret))

    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> AbstractAsyncContextManager[Subscription[tuple[T, ...], RowChange[T]]]:
        """See `catalog.Registry.subscribe`."""
        return open_subscription(self, table, index, value)

    renew = awaited(client.Registry.renew, writes=False)
    backup = awaited(client.Registry.backup, writes=False)
    restore = awaited(client.Registry.restore)
    members = awaited(client.Registry.members, writes=False)
    info = awaited(client.Registry.info, writes=False)


class Event(Facade[AsyncioCallers, trio.Event]):
    """An event of a node, such as `RunningNode.left`."""

    def is_set(self) -> bool:
        """Return whether it has happened."""
        return self.inner.is_set()

    wait = awaited(trio.Event.wait, writes=False)


class RunningServer(Facade[AsyncioCallers, server.RunningServer]):
    """A node's server, as `Feature.on_leader` gets it; see `catalog.RunningServer`."""

    @property
    def node(self) -> Registry[Any]:
        """The node of this server, through which requests reach the whole cluster."""
        return Registry(self.callers, self.inner.node)

    @property
    def raft(self) -> quorum.aio.Server:
        """The Raft server."""
        return quorum.aio.Server(self.callers, self.inner.raft)

    @property
    def knows_all_members(self) -> bool:
        """See `catalog.RunningServer.knows_all_members`."""
        return self.inner.knows_all_members

    async def do(self, command: Command[T]) -> T:
        """See `catalog.RunningServer.do`."""
        return await self.callers.run(lambda: self.inner.do(command))

    async def read(self, query: Query[T]) -> T:
        """See `catalog.RunningServer.read`."""
        return await self.callers.run(lambda: self.inner.read(query), writes=False)

    propose = awaited(server.RunningServer.propose)
    members = awaited(server.RunningServer.members, writes=False)
    barrier = awaited(server.RunningServer.barrier, writes=False)
    wait_leader = awaited(server.RunningServer.wait_leader, writes=False)
    check_leader = awaited(as_async(server.RunningServer.check_leader), writes=False)
    outage = awaited(as_async(server.RunningServer.outage), writes=False)


class Member(MemberFacade):
    """What `RunningNode` and `Agent` have in common."""

    callers: AsyncioCallers

    @property
    def left(self) -> Event:
        """Set once the node has left the cluster; the program should then close it."""
        return Event(self.callers, self._node.left)

    @property
    def raft(self) -> quorum.aio.Server | None:
        """See `catalog.RunningNode.raft`."""
        raft = self._node.raft
        return None if raft is None else quorum.aio.Server(self.callers, raft)

    async def is_ready(self) -> bool:
        """See `catalog.RunningNode.is_ready`."""
        return await self.callers.run(self._node.is_ready, writes=False)

    async def wait_leader(self) -> str:
        """See `catalog.RunningNode.wait_leader`."""
        return await self.callers.run(self._node.wait_leader, writes=False)

    async def hand_over(self) -> None:
        """See `catalog.RunningNode.hand_over`."""
        await self.callers.run(self._node.hand_over)

    async def leave(self) -> None:
        """See `catalog.RunningNode.leave`."""
        await self.callers.run(self._node.leave)

    async def renew_certificates(self) -> datetime | None:
        """See `catalog.RunningNode.renew_certificates`."""
        return await self.callers.wait(immediate(self._node.renew_certificates))


class RunningNode(Member, Registry[running.RunningNode]):
    """A node in this process; see `catalog.RunningNode`. Made by `open_node`."""

    inner: running.RunningNode

    @property
    def server(self) -> RunningServer | None:
        """See `catalog.RunningNode.server`."""
        inner = self.inner.server
        return None if inner is None else RunningServer(self.callers, inner)

    statistics = awaited(as_async(running.RunningNode.statistics), writes=False)


def adapt_argument(argument: Any, adapt: Adapt) -> Any:
    """Prepare an argument of `open_node`, so that the leader's work gets our `RunningServer`."""
    return adapted_feature(
        argument, adapt, lambda portal, inner: RunningServer(AsyncioCallers(portal, ended), inner)
    )


connect_node = opener(remote.connect_node, Registry, ended)
open_node = opener_with_functions(opening.open_node, RunningNode, ended, adapt_argument)
open_replica = opener(replicated.open_replica, quorum.aio.Replica, make_error)
