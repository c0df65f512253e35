"""The catalog for synchronous code: the same methods, each returns when it is done.

    with catalog.blocking.connect("127.0.0.1:8300") as registry:
        registry.put("greeting", b"hello")
        with registry.registered(Service("web", port=8080)):
            with within(30.0, registry.lock("jobs/nightly")) as held:
                work(held.token)
                held.check()

Any thread may call. One thread runs trio, for all connections of this process. It renews sessions
and updates subscriptions while the caller does other work.

Threads cannot be cancelled, so a block continues when its lock is lost. `held.lost` then gives the
reason, and both `held.check()` and the end of the block raise `SessionLost`. There are no default
timeouts: `within` limits entering a block, and `fail_after` limits all calls inside it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

import trio

import quorum.blocking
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
from quorumkit.bridge.from_threads import (
    ThreadCallers,
    ThreadIterator,
    ThreadWatch,
    blocking,
    context,
    fail_after,
    opener,
    opener_with_functions,
    within,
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
    "fail_after",
    "open_catalog",
    "open_node",
    "open_replica",
    "within",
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


class Held(HeldFacade[ThreadCallers]):
    """A key that is held; see `catalog.Held`."""

    write = blocking(locks.Held.write)


class LiveSession(SessionFacade[ThreadCallers]):
    """A session that is renewed; see `catalog.LiveSession`."""

    lock = context(locks.LiveSession.lock, Held)
    slot = context(locks.LiveSession.slot, Held)


class KeptRow(Facade[ThreadCallers, keeper.KeptRow[T]], Generic[T]):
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

    def put(self, row: T) -> None:
        """See `catalog.KeptRow.put`."""
        self.callers.run(lambda: self.inner.put(row))

    def wait_lost(self) -> None:
        """See `catalog.KeptRow.wait_lost`."""
        self.callers.run(self.inner.wait_lost, writes=False)


class Subscription(ThreadIterator[V | C], Generic[V, C]):
    """An iterator over the updates of a subscription; see `catalog.Subscription`."""

    def __init__(self, callers: ThreadCallers, inner: BaseSubscription[Any, V, C]) -> None:
        super().__init__(callers, inner)
        self._subscription = inner

    @property
    def view(self) -> V:
        """The last known state, which is updated in the background."""
        return self._callers.wait(immediate(lambda: self._subscription.view))

    @property
    def age(self) -> float:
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

    def lookup(
        self: Subscription[View, Change], *, healthy: bool = True, tag: str | None = None
    ) -> View:
        """See `catalog.Subscription.lookup`; only the subscription to a service has it."""
        service = cast("services.Subscription", self._subscription)
        return self._callers.wait(immediate(lambda: service.lookup(healthy=healthy, tag=tag)))


_subscribe: Callable[..., AbstractContextManager[Subscription[Any, Any]]] = context(
    lambda registry, *what: registry.subscribe(*what), Subscription
)
_keep: Callable[..., AbstractContextManager[KeptRow[Any]]] = context(
    lambda registry, *what, **options: registry.keep(*what, **options), KeptRow
)


class Registry(Facade[ThreadCallers, R_co]):
    """The methods of `catalog.Registry`; made by `connect_node`.

    They raise the same errors, and `NoServers` once the connection has ended.
    """

    def ask(self, request: Request[T]) -> T:
        """See `catalog.Registry.ask`."""
        writes = not isinstance(request, Query)
        return self.callers.run(lambda: self.inner.ask(request), writes=writes)

    def do(self, command: Command[T]) -> T:
        """See `catalog.Registry.do`."""
        return self.callers.run(lambda: self.inner.do(command))

    def keep(
        self, table: Table[T], row: T, *, exclusive: bool = False
    ) -> AbstractContextManager[KeptRow[T]]:
        """See `catalog.Registry.keep`."""
        return _keep(self, table, row, exclusive=exclusive)

    def renew(self, table: BaseTable[Any, Any], key: str = "") -> bool:
        """See `catalog.Registry.renew`."""
        return self.callers.run(lambda: self.inner.renew(table, key), writes=False)

    def read(
        self,
        query: Query[T],
        *,
        consistency: Consistency | None = None,
        max_stale: float | None = None,
        datacenter: str | None = None,
    ) -> T:
        """See `catalog.Registry.read`."""
        return self.callers.run(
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
    ) -> ThreadWatch[T]:
        """See `catalog.Registry.watch`."""
        return ThreadWatch(
            self.callers,
            self.inner.watch(
                query, consistency=consistency, max_stale=max_stale, datacenter=datacenter
            ),
        )

    def backup(self, path: str | Path) -> int:
        """See `catalog.Registry.backup`."""
        return self.callers.run(lambda: self.inner.backup(path), writes=False)

    def restore(self, path: str | Path) -> int:
        """See `catalog.Registry.restore`."""
        return self.callers.run(lambda: self.inner.restore(path))

    def at(self, datacenter: str) -> Registry[Any]:
        """See `catalog.Registry.at`."""
        return Registry(self.callers, self.inner.at(datacenter))

    def with_token(self, secret: str) -> Registry[Any]:
        """See `catalog.Registry.with_token`."""
        return Registry(self.callers, self.inner.with_token(secret))

    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> AbstractContextManager[Subscription[tuple[T, ...], RowChange[T]]]:
        """See `catalog.Registry.subscribe`."""
        return _subscribe(self, table, index, value)

    members = blocking(client.Registry.members, writes=False)
    info = blocking(client.Registry.info, writes=False)


class Event(Facade[ThreadCallers, trio.Event]):
    """An event of a node, such as `RunningNode.left`."""

    def is_set(self) -> bool:
        """Return whether it has happened."""
        return self.inner.is_set()

    wait = blocking(trio.Event.wait, writes=False)


class RunningServer(Facade[ThreadCallers, server.RunningServer]):
    """A node's server, as `Feature.on_leader` gets it; see `catalog.RunningServer`."""

    @property
    def node(self) -> Registry[Any]:
        """The node of this server, through which requests reach the whole cluster."""
        return Registry(self.callers, self.inner.node)

    @property
    def raft(self) -> quorum.blocking.Server:
        """The Raft server."""
        return quorum.blocking.Server(self.callers, self.inner.raft)

    @property
    def knows_all_members(self) -> bool:
        """See `catalog.RunningServer.knows_all_members`."""
        return self.inner.knows_all_members

    def do(self, command: Command[T]) -> T:
        """See `catalog.RunningServer.do`."""
        return self.callers.run(lambda: self.inner.do(command))

    def read(self, query: Query[T]) -> T:
        """See `catalog.RunningServer.read`."""
        return self.callers.run(lambda: self.inner.read(query), writes=False)

    propose = blocking(server.RunningServer.propose)
    members = blocking(server.RunningServer.members, writes=False)
    barrier = blocking(server.RunningServer.barrier, writes=False)
    wait_leader = blocking(server.RunningServer.wait_leader, writes=False)
    check_leader = blocking(as_async(server.RunningServer.check_leader), writes=False)
    outage = blocking(as_async(server.RunningServer.outage), writes=False)


class _Member:
    """What `RunningNode` and `Agent` have in common."""

    callers: ThreadCallers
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
    def raft(self) -> quorum.blocking.Server | None:
        """See `catalog.RunningNode.raft`."""
        raft = self._node.raft
        return None if raft is None else quorum.blocking.Server(self.callers, raft)

    @property
    def _node(self) -> running.RunningNode | agent.Agent:
        return self.inner  # type: ignore[no-any-return]

    def is_ready(self) -> bool:
        """See `catalog.RunningNode.is_ready`."""
        return self.callers.run(self._node.is_ready, writes=False)

    def wait_leader(self) -> str:
        """See `catalog.RunningNode.wait_leader`."""
        return self.callers.run(self._node.wait_leader, writes=False)

    def hand_over(self) -> None:
        """See `catalog.RunningNode.hand_over`."""
        self.callers.run(self._node.hand_over)

    def leave(self) -> None:
        """See `catalog.RunningNode.leave`."""
        self.callers.run(self._node.leave)

    def renew_certificates(self) -> datetime | None:
        """See `catalog.RunningNode.renew_certificates`."""
        return self.callers.wait(immediate(self._node.renew_certificates))


class RunningNode(_Member, Registry[running.RunningNode]):
    """A node in this process; see `catalog.RunningNode`. Made by `open_node`."""

    inner: running.RunningNode

    @property
    def server(self) -> RunningServer | None:
        """See `catalog.RunningNode.server`."""
        inner = self.inner.server
        return None if inner is None else RunningServer(self.callers, inner)

    statistics = blocking(as_async(running.RunningNode.statistics), writes=False)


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
        return _subscribe(self, name, index, value)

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


class Agent(_Member, Catalog):
    """An agent in this process; see `catalog.Agent`. Made by `open_catalog`."""

    inner: agent.Agent

    @property
    def server(self) -> quorum.blocking.Server | None:
        """See `catalog.Agent.server`."""
        return self.raft

    def statistics(self) -> agent.AgentStatistics:
        """See `catalog.Agent.statistics`."""
        return self.callers.wait(immediate(self.inner.statistics))


def _adapted(argument: Any, adapt: Adapt) -> Any:
    """Prepare an argument of `open_node`, so that the leader's work gets our `RunningServer`."""
    return adapted_feature(
        argument, adapt, lambda portal, inner: RunningServer(ThreadCallers(portal, ended), inner)
    )


connect_node = opener(remote.connect_node, Registry, ended)
open_node = opener_with_functions(opening.open_node, RunningNode, ended, _adapted)
connect = opener(api.connect, Catalog, ended)
open_catalog = opener_with_functions(standard.open_catalog, Agent, ended, _adapted)
open_replica = opener(replicated.open_replica, quorum.blocking.Replica, make_error)
