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
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

import quorum.aio
from catalog import agent, api, standard
from catalog.features.kv import locks
from catalog.features.kv.held import HeldFacade, SessionFacade, ended
from catalog.features.services.values import Change, View
from catalog.node import client, remote, replicated
from catalog.node import open as opening
from catalog.node import running as node
from catalog.rpc.request import Request
from catalog.store.changes import RowChange
from catalog.store.command import Command
from catalog.store.content import BaseTable
from catalog.store.query import Query
from catalog.watch.subscriptions import BaseSubscription
from quorum.facades import make_error
from quorumkit.bridge.callers import Facade, immediate, no_facade
from quorumkit.bridge.from_asyncio import AsyncioCallers, AsyncioIterator, awaited, context, opener

__all__ = [
    "Agent",
    "Catalog",
    "Held",
    "LiveSession",
    "Registry",
    "RunningNode",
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

    R = typing_extensions.TypeVar("R", bound=client.Registry, default=client.Registry)
else:
    R = TypeVar("R", bound=client.Registry)


class Held(HeldFacade[AsyncioCallers]):
    """A key that is held; see `catalog.Held`."""

    write = awaited(locks.Held.write)


class LiveSession(SessionFacade[AsyncioCallers]):
    """A session that is renewed; see `catalog.LiveSession`."""

    lock = context(locks.LiveSession.lock, Held)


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


_subscribe: Callable[..., AbstractAsyncContextManager[Subscription[Any, Any]]] = context(
    lambda registry, *what: registry.subscribe(*what), Subscription
)


class Registry(Facade[AsyncioCallers, R]):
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

    async def renew(self, table: BaseTable[Any, Any], key: str = "") -> bool:
        """See `catalog.Registry.renew`."""
        return await self.callers.run(lambda: self.inner.renew(table, key), writes=False)

    async def read(self, query: Query[T]) -> T:
        """See `catalog.Registry.read`."""
        return await self.callers.run(lambda: self.inner.read(query), writes=False)

    def watch(self, query: Query[T]) -> AsyncioIterator[T]:
        """See `catalog.Registry.watch`."""
        return AsyncioIterator(self.callers, self.inner.watch(query))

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


class RunningNode(Registry[node.RunningNode]):
    """A node in this process; see `catalog.RunningNode`. Made by `open_node`."""

    @property
    def name(self) -> str:
        """See `catalog.RunningNode.name`."""
        return self.inner.name

    @property
    def address(self) -> str:
        """See `catalog.RunningNode.address`."""
        return self.inner.address

    wait_leader = awaited(node.RunningNode.wait_leader, writes=False)
    leave = awaited(node.RunningNode.leave)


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


class Agent(Catalog):
    """An agent in this process; see `catalog.Agent`. Made by `open_catalog`."""

    inner: agent.Agent

    @property
    def name(self) -> str:
        """See `catalog.Agent.name`."""
        return self.inner.name

    @property
    def address(self) -> str:
        """See `catalog.Agent.address`."""
        return self.inner.address

    async def wait_leader(self) -> str:
        """See `catalog.Agent.wait_leader`."""
        return await self.callers.run(self.inner.wait_leader, writes=False)

    async def leave(self) -> None:
        """See `catalog.Agent.leave`."""
        await self.callers.run(self.inner.leave)


connect_node = opener(remote.connect_node, Registry, ended)
open_node = opener(opening.open_node, RunningNode, ended)
connect = opener(api.connect, Catalog, ended)
open_catalog = opener(standard.open_catalog, Agent, ended)
open_replica = opener(replicated.open_replica, quorum.aio.Replica, make_error)
