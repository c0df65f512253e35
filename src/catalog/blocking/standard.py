"""The classes of the standard registry, for threads."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, TypeVar, overload

import quorum.blocking
from catalog import agent, api, standard
from catalog.blocking.kernel import (
    Member,
    Registry,
    Subscription,
    adapt_argument,
    open_subscription,
)
from catalog.facades import ended
from catalog.features.kv import locks
from catalog.features.kv.held import HeldFacade, SessionFacade
from catalog.features.services.values import Change, View
from catalog.store.changes import RowChange
from catalog.store.content import BaseTable
from quorumkit.bridge.callers import immediate, no_facade
from quorumkit.bridge.from_threads import (
    ThreadCallers,
    blocking,
    context,
    opener,
    opener_with_functions,
)

T = TypeVar("T")


class Held(HeldFacade[ThreadCallers]):
    """A key that is held; see `catalog.Held`."""

    write = blocking(locks.Held.write)


class LiveSession(SessionFacade[ThreadCallers]):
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
    def subscribe(self, name: str) -> AbstractContextManager[Subscription[View, Change]]: ...
    @overload
    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> AbstractContextManager[Subscription[tuple[T, ...], RowChange[T]]]: ...
    def subscribe(
        self, name: str | BaseTable[Any, Any], index: str = "", value: str = ""
    ) -> AbstractContextManager[Subscription[Any, Any]]:
        """See `catalog.Catalog.subscribe`."""
        return open_subscription(self, name, index, value)

    register = blocking(api.Catalog.register)
    deregister = blocking(api.Catalog.deregister)
    drain = blocking(api.Catalog.drain)
    maintain = blocking(api.Catalog.maintain)
    register_check = blocking(api.Catalog.register_check)
    deregister_check = blocking(api.Catalog.deregister_check)
    heartbeat = blocking(api.Catalog.heartbeat)
    lookup = blocking(api.Catalog.lookup, writes=False)
    wait_change = blocking(api.Catalog.wait_change, writes=False)
    services = blocking(api.Catalog.services, writes=False)
    nodes = blocking(api.Catalog.nodes, writes=False)
    get = blocking(api.Catalog.get, writes=False)
    keys = blocking(api.Catalog.keys, writes=False)
    items = blocking(api.Catalog.items, writes=False)
    put = blocking(api.Catalog.put)
    delete = blocking(api.Catalog.delete)
    transact = blocking(api.Catalog.transact)
    create_session = blocking(api.Catalog.create_session)
    renew_session = blocking(api.Catalog.renew_session)
    destroy_session = blocking(api.Catalog.destroy_session)
    sessions = blocking(api.Catalog.sessions, writes=False)
    acquire = blocking(api.Catalog.acquire)
    release = blocking(api.Catalog.release)
    leader = blocking(api.Catalog.leader, writes=False)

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
    def server(self) -> quorum.blocking.Server | None:
        """See `catalog.Agent.server`."""
        return self.raft

    def statistics(self) -> agent.AgentStatistics:
        """See `catalog.Agent.statistics`."""
        return self.callers.wait(immediate(self.inner.statistics))


connect = opener(api.connect, Catalog, ended)
open_catalog = opener_with_functions(standard.open_catalog, Agent, ended, adapt_argument)
