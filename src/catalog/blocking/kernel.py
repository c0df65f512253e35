"""The classes that every registry has, for threads. This module loads no feature."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import trio

import quorum.blocking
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
from quorumkit.bridge.from_threads import (
    ThreadCallers,
    ThreadWatch,
    blocking,
    context,
    opener,
    opener_with_functions,
)
from quorumkit.bridge.user_functions import Adapt

if TYPE_CHECKING:
    from catalog.features.services import subscription as services
    from catalog.registry.services.values import Change, View

T = TypeVar("T")
V = TypeVar("V")
C = TypeVar("C")


class KeptRow(KeptRowFacade[ThreadCallers, T]):
    """A row that this program holds; see `catalog.KeptRow`."""

    def put(self, row: T) -> None:
        """Replace the row, with the table's `on_keep` command. Raises the errors of `Registry.do`.

        Raises:
            RowLost: the row is `lost` at present, and was not changed.
            ValueError: the new row has another key.

        """
        self.callers.run(lambda: self.inner.put(row))

    def wait_lost(self) -> None:
        """Wait until the row is lost for good. This suits a block that has nothing else to do."""
        self.callers.run(self.inner.wait_lost, writes=False)


class Subscription(ThreadWatch[V | C], SubscriptionFacade[V, C], Generic[V, C]):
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

    def lookup(
        self: Subscription[View, Change], *, healthy: bool = True, tag: str | None = None
    ) -> View:
        """Return the instances of `view` that are healthy, or have a tag; the result is cached."""
        service = cast("services.Subscription", self._subscription)
        return self._callers.wait(immediate(lambda: service.lookup(healthy=healthy, tag=tag)))


open_subscription: Callable[..., AbstractContextManager[Subscription[Any, Any]]] = context(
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
        """Send a request, and return the result. That of a query is a `Reply`, with its age."""
        writes = not isinstance(request, Query)
        return self.callers.run(lambda: self.inner.ask(request), writes=writes)

    def do(self, command: Command[T]) -> T:
        """Apply a command exactly once, also if the leader changes, and return its result.

        If the caller is cancelled, the command is applied at most once, possibly later.

        Raises:
            Refused: the command refused to run, and nothing changed.
            Unavailable: no leader was reached, and nothing was written.
            Indeterminate: it was sent, and no leader told its outcome in three times `hold`.
            AppliedWithoutResult: it was applied, but its result is too large or unreadable.

        """
        return self.callers.run(lambda: self.inner.do(command))

    def keep(
        self, table: Table[T], row: T, *, exclusive: bool = False
    ) -> AbstractContextManager[KeptRow[T]]:
        """Write a row that expires, renew it while the block runs, and remove it at the end.

        with registry.keep(WORKERS, Worker("w1", "h100")) as kept:
            serve()

        The block begins when the table's `on_keep` command has written the row; until then it
        waits, and logs why. It outlasts any outage, and writes the row again if that is gone;
        `kept.lost` says whether it may be. Blocks with the same key share the row, as the workers
        of a web server do: each writes it at its start, and the last one removes it.

        With `exclusive`, the block waits until no other has the key, and ends if the row is lost.

        Raises:
            Refused: the command has refused the row.
            RowLost: an exclusive block was cancelled, because its row may be gone.

        """
        return _keep(self, table, row, exclusive=exclusive)

    def read(
        self,
        query: Query[T],
        *,
        consistency: Consistency | None = None,
        max_stale: float | None = None,
        datacenter: str | None = None,
    ) -> T:
        """Return the result of a query. By default it sees all earlier writes.

        Args:
            query: what to read.
            consistency: with `Consistency.STALE` any server answers at once, also without a leader.
            max_stale: the age in seconds that such a result may have at most.
            datacenter: the data centre that answers, if it is not this one.

        """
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
        """Return an iterator over the result of a query: the present one, then each new one.

        Results between two steps of the iterator are skipped. While no server answers, it waits,
        and its `connected` is false. The options are those of `read`; `consistency` concerns only
        the first result.
        """
        return ThreadWatch(
            self.callers,
            self.inner.watch(
                query, consistency=consistency, max_stale=max_stale, datacenter=datacenter
            ),
        )

    def at(self, datacenter: str) -> Registry[Any]:
        """Return the registry of another data centre, with the same methods.

        They raise `NoPath` if no server there is known or can be reached, and `ValueError` if they
        concern the node itself. A subscription logs a warning instead, and waits for a server.
        """
        return Registry(self.callers, self.inner.at(datacenter))

    def with_token(self, secret: str) -> Registry[Any]:
        """Return the same registry for the holder of a token.

        See docs/registries/access-control.md.
        """
        return Registry(self.callers, self.inner.with_token(secret))

    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> AbstractContextManager[Subscription[tuple[T, ...], RowChange[T]]]:
        """Follow the rows of a table, or those with a value in an index: all, then each change.

        with registry.subscribe(WORKERS, "model", "h100") as workers:
            for update in workers:  # a tuple of rows, then RowChanges
                print(workers.view)

        Unlike `watch`, it transfers only the changes. The index `"key"` selects one row. After a
        lost connection it continues with another server, without a gap; until then `view` still
        answers, and `age` says how old it is. No block is needed for the changes alone.

        The iterator raises each error that is not an outage: `PermissionDenied`, `ValueError` if
        the servers have no such table or index, or `ProtocolError` if the rows are too large for a
        message. The subscription keeps trying after them.
        """
        return open_subscription(self, table, index, value)

    renew = blocking(client.Registry.renew, writes=False)
    backup = blocking(client.Registry.backup, writes=False)
    restore = blocking(client.Registry.restore)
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
        """False in the server's first minute, in which `members` may lack some that are alive."""
        return self.inner.knows_all_members

    def do(self, command: Command[T]) -> T:
        """Append a command to the log; return its result once it is applied.

        Raises:
            Refused: the command refused to run, and nothing changed.

        """
        return self.callers.run(lambda: self.inner.do(command))

    def read(self, query: Query[T]) -> T:
        """Return the result of a query. It sees all earlier writes."""
        return self.callers.run(lambda: self.inner.read(query), writes=False)

    propose = blocking(server.RunningServer.propose)
    members = blocking(server.RunningServer.members, writes=False)
    barrier = blocking(server.RunningServer.barrier, writes=False)
    wait_leader = blocking(server.RunningServer.wait_leader, writes=False)
    check_leader = blocking(as_async(server.RunningServer.check_leader), writes=False)
    outage = blocking(as_async(server.RunningServer.outage), writes=False)


class Member(MemberFacade):
    """What `RunningNode` and `Agent` have in common."""

    callers: ThreadCallers

    @property
    def left(self) -> Event:
        """Set once the node has left the cluster; the program should then close it."""
        return Event(self.callers, self._node.left)

    @property
    def raft(self) -> quorum.blocking.Server | None:
        """The Raft server of this node, once it runs."""
        raft = self._node.raft
        return None if raft is None else quorum.blocking.Server(self.callers, raft)

    def is_ready(self) -> bool:
        """Return whether this node does its part; answer a readiness probe with this.

        In a rolling restart, stop the next server only when this one is ready.
        """
        return self.callers.run(self._node.is_ready, writes=False)

    def wait_leader(self) -> str:
        """Wait until a leader answers, however long that takes, and return its name."""
        return self.callers.run(self._node.wait_leader, writes=False)

    def hand_over(self) -> None:
        """Transfer leadership to another server if this one leads; call it before a restart."""
        self.callers.run(self._node.hand_over)

    def leave(self) -> None:
        """Leave the cluster: let the parts clean up, transfer leadership, and tell the others.

        A node that stops without this looks like a crashed one. A server that leaves is removed
        from the voters; it may return with its data.
        """
        self.callers.run(self._node.leave)

    def renew_certificates(self) -> datetime | None:
        """Check the TLS files, which new connections use; return when the certificate expires.

        Raises:
            ConfigError: the files do not fit each other, or others would refuse the certificate.

        """
        return self.callers.wait(immediate(self._node.renew_certificates))


class RunningNode(Member, Registry[running.RunningNode]):
    """A node in this process; see `catalog.RunningNode`. Made by `open_node`."""

    inner: running.RunningNode

    @property
    def server(self) -> RunningServer | None:
        """The server of this node, once it takes part in Raft."""
        inner = self.inner.server
        return None if inner is None else RunningServer(self.callers, inner)

    statistics = blocking(as_async(running.RunningNode.statistics), writes=False)


def adapt_argument(argument: Any, adapt: Adapt) -> Any:
    """Prepare an argument of `open_node`, so that the leader's work gets our `RunningServer`."""
    return adapted_feature(
        argument, adapt, lambda portal, inner: RunningServer(ThreadCallers(portal, ended), inner)
    )


connect_node = opener(remote.connect_node, Registry, ended)
open_node = opener_with_functions(opening.open_node, RunningNode, ended, adapt_argument)
open_replica = opener(replicated.open_replica, quorum.blocking.Replica, make_error)
