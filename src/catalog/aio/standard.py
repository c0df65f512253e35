"""The classes of the standard registry, for asyncio."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar, overload

import quorum.aio
from catalog import agent, api, standard
from catalog.aio.kernel import Member, Registry, Subscription, adapt_argument, open_subscription
from catalog.facades import ended
from catalog.features.kv import locks
from catalog.features.kv.held import HeldFacade, SessionFacade
from catalog.features.services.values import Change, View
from catalog.store.changes import RowChange
from catalog.store.content import BaseTable
from quorumkit.bridge.callers import immediate, no_facade
from quorumkit.bridge.from_asyncio import (
    AsyncioCallers,
    awaited,
    context,
    opener,
    opener_with_functions,
)

T = TypeVar("T")


class Held(HeldFacade[AsyncioCallers]):
    """A key that is held; see `catalog.Held`."""

    write = awaited(locks.Held.write)


class LiveSession(SessionFacade[AsyncioCallers]):
    """A session that is renewed; see `catalog.LiveSession`."""

    lock = context(locks.LiveSession.lock, Held)
    slot = context(locks.LiveSession.slot, Held)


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
        return open_subscription(self, name, index, value)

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


class Agent(Member, Catalog):
    """An agent in this process; see `catalog.Agent`. Made by `open_catalog`."""

    inner: agent.Agent

    @property
    def server(self) -> quorum.aio.Server | None:
        """See `catalog.Agent.server`."""
        return self.raft

    async def statistics(self) -> agent.AgentStatistics:
        """See `catalog.Agent.statistics`."""
        return await self.callers.wait(immediate(self.inner.statistics))


connect = opener(api.connect, Catalog, ended)
open_catalog = opener_with_functions(standard.open_catalog, Agent, ended, adapt_argument)
