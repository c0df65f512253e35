"""The catalog for asyncio: the same methods, each awaited as in trio.

    async with catalog.aio.connect("127.0.0.1:8300") as registry:
        await registry.put("greeting", b"hello")
        async with registry.registered(Service("web", port=8080)):
            async with registry.lock("jobs/nightly") as held:
                await work(held.token)

One thread runs trio, for all connections of this process. A block that loses its lock is cancelled,
and `SessionLost` raised at its end, as in trio. See `docs/guides/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

import trio

import quorum.aio
from catalog import agent, api, standard
from catalog.features.kv import locks
from catalog.features.kv.held import HeldFacade, SessionFacade, ended
from catalog.features.services import subscription as services
from catalog.features.services.values import Change, View
from catalog.node import client, keeper, remote, replicated, running, server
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
from quorumkit.bridge.callers import Facade, as_async, immediate, no_facade
from quorumkit.bridge.from_asyncio import (
    AsyncioCallers,
    AsyncioIterator,
    AsyncioWatch,
    awaited,
    context,
    opener,
    opener_with_functions,
)
from quorumkit.bridge.user_functions import Adapt

__all__ = [
    "Agent",
    "Catalog",
    "Held",
    "KeptRow",
    "LiveSession",
    "Registry",
    "RunningNode",
    "RunningServer",
    "Subscription",
    "connect",
    "connect_node",
    "open_catalog",
    "open_node",
    "open_replica",
]

T = TypeVar("T")
V = TypeVar("V")
C = TypeVar("C")
if TYPE_CHECKING:  # with the default, users can write `Registry` without an argument
    import typing_extensions

    R_co = typing_extensions.TypeVar(
        "R_co", bound=client.Registry, default=client.Registry, covariant=True
    )
else:
    R_co = TypeVar("R_co", bound=client.Registry, covariant=True)


class Held(HeldFacade[AsyncioCallers]):
    """A key that is held; see `catalog.Held`."""

    write = awaited(locks.Held.write)


class LiveSession(SessionFacade[AsyncioCallers]):
    """A session that is renewed; see `catalog.LiveSession`."""

    lock = context(locks.LiveSession.lock, Held)
    slot = context(locks.LiveSession.slot, Held)


class KeptRow(Facade[AsyncioCallers, keeper.KeptRow[T]], Generic[T]):
    """A row that this program holds; see `catalog.KeptRow`."""

    @property
    def lost(self) -> str:
        """The reason why others may have the row by now; empty as long as it is ours."""
        return self.inner.lost

    def check(self) -> None:
        """Raise `RowLost` after a loss. Call it before each step that needs the row."""
        self.inner.check()

    def seconds_left(self) -> float:
        """Return the time for which the row is certainly ours, even without another renewal."""
        return self.inner.seconds_left()

    async def put(self, row: T) -> None:
        """See `catalog.KeptRow.put`."""
        await self.callers.run(lambda: self.inner.put(row))

    async def wait_lost(self) -> None:
        """See `catalog.KeptRow.wait_lost`."""
        await self.callers.run(self.inner.wait_lost, writes=False)


class Subscription(AsyncioIterator[V | C], Generic[V, C]):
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

    @property
    def connected(self) -> bool:
        """True if the last request was answered."""
        return self._subscription.connected

    @property
    def known(self) -> bool:
        """True once the first state has been received."""
        return self._subscription.known

    @property
    def index(self) -> int:
        """The log index up to which `view` has all changes; 0 before the first answer."""
        return self._subscription.index

    async def lookup(
        self: Subscription[View, Change], *, healthy: bool = True, tag: str | None = None
    ) -> View:
        """See `catalog.Subscription.lookup`; only the subscription to a service has it."""
        service = cast("services.Subscription", self._subscription)
        return await self._callers.wait(immediate(lambda: service.lookup(healthy=healthy, tag=tag)))


_subscribe: Callable[..., AbstractAsyncContextManager[Subscription[Any, Any]]] = context(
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

    async def renew(self, table: BaseTable[Any, Any], key: str = "") -> bool:
        """See `catalog.Registry.renew`."""
        return await self.callers.run(lambda: self.inner.renew(table, key), writes=False)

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

    async def backup(self, path: str | Path) -> int:
        """See `catalog.Registry.backup`."""
        return await self.callers.run(lambda: self.inner.backup(path), writes=False)

    async def restore(self, path: str | Path) -> int:
        """See `catalog.Registry.restore`."""
        return await self.callers.run(lambda: self.inner.restore(path))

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
        return _subscribe(self, table, index, value)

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


class _Member:
    """What `RunningNode` and `Agent` have in common."""

    callers: AsyncioCallers
    inner: Any

    @property
    def name(self) -> str:
        """See `catalog.RunningNode.name`."""
        return self._node.name

    @property
    def address(self) -> str:
        """See `catalog.RunningNode.address`."""
        return self._node.address

    @property
    def address_wan(self) -> str | None:
        """See `catalog.RunningNode.address_wan`."""
        return self._node.address_wan

    @property
    def left(self) -> Event:
        """Set once the node has left the cluster; the program should then close it."""
        return Event(self.callers, self._node.left)

    @property
    def raft(self) -> quorum.aio.Server | None:
        """See `catalog.RunningNode.raft`."""
        raft = self._node.raft
        return None if raft is None else quorum.aio.Server(self.callers, raft)

    @property
    def _node(self) -> running.RunningNode | agent.Agent:
        return self.inner  # type: ignore[no-any-return]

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


class RunningNode(_Member, Registry[running.RunningNode]):
    """A node in this process; see `catalog.RunningNode`. Made by `open_node`."""

    inner: running.RunningNode

    @property
    def server(self) -> RunningServer | None:
        """See `catalog.RunningNode.server`."""
        inner = self.inner.server
        return None if inner is None else RunningServer(self.callers, inner)

    statistics = awaited(as_async(running.RunningNode.statistics), writes=False)


class Catalog(Registry[api.Catalog]):
    """The methods of `catalog.Catalog`; made by `connect`."""

    def at(self, datacenter: str) -> Catalog:
        """See `catalog.Catalog.at`."""
        return Catalog(self.callers, self.inner.at(datacenter))

    def with_token(self, secret: str) -> Catalog:
        """See `catalog.Catalog.with_token`."""
        return Catalog(self.callers, self.inner.with_token(secret))

    @overload
    def subscribe(self, name: str) -> AbstractAsyncContextManager[Subscription[View, Change]]: ...
    @overload
    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> AbstractAsyncContextManager[Subscription[tuple[T, ...], RowChange[T]]]: ...
    def subscribe(
        self, name: str | BaseTable[Any, Any], index: str = "", value: str = ""
    ) -> AbstractAsyncContextManager[Subscription[Any, Any]]:
        """See `catalog.Catalog.subscribe`."""
        return _subscribe(self, name, index, value)

    register = awaited(api.Catalog.register)
    deregister = awaited(api.Catalog.deregister)
    drain = awaited(api.Catalog.drain)
    maintain = awaited(api.Catalog.maintain)
    register_check = awaited(api.Catalog.register_check)
    deregister_check = awaited(api.Catalog.deregister_check)
    heartbeat = awaited(api.Catalog.heartbeat)
    lookup = awaited(api.Catalog.lookup, writes=False)
    wait_change = awaited(api.Catalog.wait_change, writes=False)
    services = awaited(api.Catalog.services, writes=False)
    nodes = awaited(api.Catalog.nodes, writes=False)
    get = awaited(api.Catalog.get, writes=False)
    keys = awaited(api.Catalog.keys, writes=False)
    items = awaited(api.Catalog.items, writes=False)
    put = awaited(api.Catalog.put)
    delete = awaited(api.Catalog.delete)
    transact = awaited(api.Catalog.transact)
    create_session = awaited(api.Catalog.create_session)
    renew_session = awaited(api.Catalog.renew_session)
    destroy_session = awaited(api.Catalog.destroy_session)
    sessions = awaited(api.Catalog.sessions, writes=False)
    acquire = awaited(api.Catalog.acquire)
    release = awaited(api.Catalog.release)
    leader = awaited(api.Catalog.leader, writes=False)

    registered = context(api.Catalog.registered, no_facade)
    session = context(api.Catalog.session, LiveSession)
    lock = context(api.Catalog.lock, Held)
    semaphore = context(api.Catalog.semaphore, Held)
    elected = context(api.Catalog.elected, Held)
    subscribe_keys = context(api.Catalog.subscribe_keys, Subscription)


class Agent(_Member, Catalog):
    """An agent in this process; see `catalog.Agent`. Made by `open_catalog`."""

    inner: agent.Agent

    @property
    def server(self) -> quorum.aio.Server | None:
        """See `catalog.Agent.server`."""
        return self.raft

    async def statistics(self) -> agent.AgentStatistics:
        """See `catalog.Agent.statistics`."""
        return await self.callers.wait(immediate(self.inner.statistics))


def _adapted(argument: Any, adapt: Adapt) -> Any:
    """Prepare an argument of `open_node`, so that the leader's work gets our `RunningServer`."""
    return adapted_feature(
        argument, adapt, lambda portal, inner: RunningServer(AsyncioCallers(portal, ended), inner)
    )


connect_node = opener(remote.connect_node, Registry, ended)
open_node = opener_with_functions(opening.open_node, RunningNode, ended, _adapted)
connect = opener(api.connect, Catalog, ended)
open_catalog = opener_with_functions(standard.open_catalog, Agent, ended, _adapted)
open_replica = opener(replicated.open_replica, quorum.aio.Replica, make_error)
