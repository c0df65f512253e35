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
from catalog.client.held import HeldFacade, SessionFacade
from catalog.registry.services.values import Change, View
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
        """Return the catalog of another data centre, with the same methods.

        Methods that concern the agent itself, such as `register`, raise `ValueError`. All others
        raise `NoPath` if no server there is known or can be reached.
        """
        return Catalog(self.callers, self.inner.at(datacenter))

    def with_token(self, secret: str) -> Catalog:
        """Return the same catalog for the holder of an access token.

        See docs/registries/access-control.md.
        """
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
        """Follow a service: first all its instances, then each change.

        with catalog.subscribe("web") as web:
            for news in web:  # a View, then Changes
                print(web.view.select(healthy=True))

        After a lost connection the subscription continues with another server, without a gap. Until
        then `web.view` still answers, and `web.age` says how old it is. No block is needed for the
        changes alone: `for news in catalog.subscribe("web")`.

        With a table in place of the name, see `Registry.subscribe`.
        """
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
        """The Raft server of this agent, once it runs."""
        return self.raft

    def statistics(self) -> agent.AgentStatistics:
        """Return numbers for monitoring. Any thread may call this."""
        return self.callers.wait(immediate(self.inner.statistics))


connect = opener(api.connect, Catalog, ended)
open_catalog = opener_with_functions(standard.open_catalog, Agent, ended, adapt_argument)
