"""The methods of every registry, for a node in this process and for one in another process.

    worker = await registry.do(Claim("h100", job="train"))
    workers = await registry.read(Workers())
    async for free in registry.watch(Workers(free="h100")): ...

Each method sends requests with `ask`, which brings them to a node that can answer them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from random import Random
from typing import Any, Final, Generic, TypeVar

import attrs
import trio

from catalog.cluster import backup_file
from catalog.cluster.requests import Info, Member, Members
from catalog.errors import Indeterminate, NoLeader, ServersNeeded, Unavailable
from catalog.node.keeper import Keeper, KeptRow
from catalog.rpc.forward import STALE_POLL_SECONDS
from catalog.rpc.request import Consistency, Request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.command import Command
from catalog.store.content import BaseTable
from catalog.store.leases import RenewRow
from catalog.store.query import Query, QueryRequest, Reply, as_request, request_for
from catalog.store.table import Table
from catalog.store.write import Write
from catalog.watch.multiplexer import Direct, Multiplexer, Transport
from catalog.watch.subscriptions import Subscribing, TableSubscription
from quorumkit.backoff import pauses
from quorumkit.caching import cached_property
from quorumkit.errors import reason_of

T = TypeVar("T")

WATCH_PAUSE_SECONDS: Final = (0.1, 5.0)
"""The first and the longest pause of a watch while no server answers."""
WATCH_SECONDS_MAX: Final = 30.0
"""A watch compares its result at least so often. An index does not show that the cluster was
rebuilt, or that the reader's permissions have changed."""


class Registry(ABC):
    """A registry as its users see it; `open_node` and `connect_node` return one.

    Methods raise `Unavailable`, or a subclass of it, when nothing was done and a retry is safe, and
    `Indeterminate` when a write may or may not have happened; see `catalog.errors`.
    """

    nursery: trio.Nursery
    """The nursery for background tasks, which end with the node or the connection."""
    random: Random
    """The source of all random decisions."""
    is_remote: bool = True
    """True if this process can go on while its node is restarted."""
    multiplexed: bool = True
    """True if all subscriptions can share one request."""

    @abstractmethod
    async def ask(self, request: Request[T]) -> T:
        """Send a request, and return the result. That of a query is a `Reply`, with its age."""

    def at(self, datacenter: str) -> Registry:
        """Return the registry of another data centre, with the same methods.

        They raise `NoPath` if no server there is known or can be reached, and `ValueError` if they
        concern the node itself. A subscription logs a warning instead, and waits for a server.
        """
        return Scoped(self, datacenter=datacenter)

    def with_token(self, secret: str) -> Registry:
        """Return the same registry for the holder of a token.

        See docs/registries/access-control.md.
        """
        return Scoped(self, acl_token=secret)

    async def do(self, command: Command[T]) -> T:
        """Apply a command exactly once, also if the leader changes, and return its result.

        If the caller is cancelled, the command is applied at most once, possibly later.

        Raises:
            Refused: the command refused to run, and nothing changed.
            Unavailable: no leader was reached, and nothing was written.
            Indeterminate: it was sent, and no leader told its outcome in three times `hold`.
            AppliedWithoutResult: it was applied, but its result is too large or unreadable.

        """
        result: T = (await self.ask(Write(command))).result()
        return result

    def keep(
        self, table: Table[T], row: T, *, exclusive: bool = False
    ) -> AbstractAsyncContextManager[KeptRow[T]]:
        """Write a row that expires, renew it while the block runs, and remove it at the end.

        async with registry.keep(WORKERS, Worker("w1", "h100")) as kept:
            await serve()

        The block begins when the table's `on_keep` command has written the row; until then it
        waits, and logs why. It outlasts any outage, and writes the row again if that is gone;
        `kept.lost` says whether it may be. Blocks with the same key share the row, as the workers
        of a web server do: each writes it at its start, and the last one removes it.

        With `exclusive`, the block waits until no other has the key, and ends if the row is lost.

        Raises:
            Refused: the command has refused the row.
            RowLost: an exclusive block was cancelled, because its row may be gone.

        """
        return (self._keeper.keep_exclusively if exclusive else self._keeper.keep)(table, row)

    @cached_property
    def _keeper(self) -> Keeper:
        return Keeper(self.ask, self.nursery, self.random)

    async def renew(self, table: BaseTable[Any, Any], key: str = "") -> bool:
        """Give a row of a table with `ttl` its full time to live again, without a log entry.

        Return false if the row does not exist, has expired, or belongs to a `keep` block. For a row
        that stands for a process, use `keep`: a restarted process would renew its old row here.

        Raises:
            ValueError: the servers have no such table, or it has no `ttl`.
            Unavailable: no leader was reached. Nothing expires while there is none.

        """
        if table.ttl is None:
            raise ValueError(
                f"the rows of table {table.name!r} do not expire: declare it with `ttl`"
            )
        try:
            return await self.ask(RenewRow(table.name, key))
        except Indeterminate as error:  # a renewal writes nothing
            raise NoLeader(f"the renewal was not confirmed: {reason_of(error)}") from error

    async def read(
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
        request = _request(query, consistency, max_stale, datacenter)
        return await request.own_value(await self.ask(request))

    def watch(
        self,
        query: Query[T],
        *,
        consistency: Consistency | None = None,
        max_stale: float | None = None,
        datacenter: str | None = None,
    ) -> Results[T]:
        """Return an iterator over the result of a query: the present one, then each new one.

        Results between two steps of the iterator are skipped. While no server answers, it waits,
        and its `connected` is false. The options are those of `read`; `consistency` concerns only
        the first result.
        """
        return Results(self, _request(query, consistency, max_stale, datacenter))

    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> Subscribing[TableSubscription[T]]:
        """Follow the rows of a table, or those with a value in an index: all, then each change.

        async with registry.subscribe(WORKERS, "model", "h100") as workers:
            async for update in workers:  # a tuple of rows, then RowChanges
                print(workers.view)

        Unlike `watch`, it transfers only the changes. The index `"key"` selects one row. After a
        lost connection it continues with another server, without a gap; until then `view` still
        answers, and `age` says how old it is. No block is needed for the changes alone.

        The iterator raises each error that is not an outage: `PermissionDenied`, `ValueError` if
        the servers have no such table or index, or `ProtocolError` if the rows are too large for a
        message. The subscription keeps trying after them.
        """
        one = TableSubscription(table, index, value, self._transport, random=self.random)
        return Subscribing(one, self.nursery)

    @cached_property
    def _transport(self) -> Transport:
        """Carries the requests of all subscriptions."""
        return Multiplexer(self.ask, self.nursery) if self.multiplexed else Direct(self.ask)

    async def backup(self, path: str | Path) -> int:
        """Save all tables to a file on this machine; return the index of its last log entry.

        The file has all writes that were acknowledged before this call, and all secrets, so only
        its owner may read it. It replaces an existing file only when it is complete. Raises
        `OSError`, and the errors of a read.

        Raises:
            FileExistsError: the file is the backup of another cluster; the new one is beside it.

        """
        data = b"".join([part async for part in backup_file.save(self.ask)])
        return await trio.to_thread.run_sync(backup_file.write, Path(path), data)

    async def restore(self, path: str | Path) -> int:
        """Replace all tables, on all servers, with a file from `backup`; return the entry's index.

        The file may come from another cluster with the same features, and from `quorum backup
        save`. Nothing changes before its last part has arrived. Raises `OSError`, and the errors
        of a write.

        Raises:
            ProtocolError: the file is not a backup, or is damaged; nothing was sent.
            Refused: the servers cannot read its tables; nothing was restored.

        """
        image = await trio.to_thread.run_sync(backup_file.read_image, Path(path))
        return await backup_file.restore(self.ask, image)

    async def members(self) -> tuple[Member, ...]:
        """Return all members that the node knows by gossip, including itself, sorted by name."""
        return await self.ask(Members())

    async def info(self) -> dict[str, Any]:
        """Return a summary of the node: the fields of `AgentInfo`, as JSON values."""
        info = await self.ask(Info())
        fields = attrs.asdict(info, recurse=False)
        return {**fields, "agent": info.agent.value, "peers": dict(info.peers)}


def _request(
    query: Query[T],
    consistency: Consistency | None,
    max_stale: float | None,
    datacenter: str | None,
) -> QueryRequest[T]:
    options = {"consistency": consistency, "max_stale": max_stale, "datacenter": datacenter}
    return request_for(query, **{name: one for name, one in options.items() if one is not None})


class Scoped(Registry):
    """Passes requests to another registry, and adds a data centre or a token to each one."""

    def __init__(self, inner: Registry, **fields: str) -> None:
        Request(**fields)  # raises an error for invalid names
        self._inner: Registry = inner
        self._fields: dict[str, str] = fields
        if isinstance(inner, Scoped) and inner._fields:  # the later token or data centre counts
            self._inner, self._fields = inner._inner, inner._fields | fields  # noqa: SLF001 - its own class
        self.nursery = inner.nursery
        self.random = inner.random
        self.is_remote = inner.is_remote
        self.multiplexed = inner.multiplexed and not fields

    async def ask(self, request: Request[T]) -> T:
        """See `Registry.ask`."""
        request = as_request(request)
        return await self._inner.ask(
            evolve_unchecked(request, **self._fields) if self._fields else request
        )


class Results(AsyncIterator[T], Generic[T]):
    """The changing result of a query. A step that is cancelled misses nothing."""

    def __init__(self, registry: Registry, query: QueryRequest[T]) -> None:
        self._registry = registry
        self._query = query
        self._last: Reply[T] | None = None
        self.connected = False
        """True if a server with a leader has answered the last request."""

    async def __anext__(self) -> T:
        pause = pauses(*WATCH_PAUSE_SECONDS, self._registry.random)
        while True:
            try:
                reply = await self._next_reply()
            except ServersNeeded:
                raise
            except Unavailable:
                self.connected = False
                await trio.sleep(next(pause))
                if self._registry.nursery.cancel_scope.cancel_called:  # the registry is closed
                    raise
                continue
            self.connected = reply.known_leader
            if self._last is None or self._last.value != reply.value:
                value = await self._query.own_value(reply)
                self._last = reply  # only now, because the caller may be cancelled before
                return value
            self._last = reply

    async def _next_reply(self) -> Reply[T]:
        ask, query = self._registry.ask, self._query
        if self._last is None:
            return await ask(query)
        index = self._last.index
        longest = WATCH_SECONDS_MAX if self.connected else STALE_POLL_SECONDS
        wait, stale = min(query.wait, longest), Consistency.STALE
        reply = await ask(evolve_unchecked(query, after=index, wait=wait, consistency=stale))
        if reply.index >= index:
            return reply
        # This replica is behind, or the cluster was rebuilt. Only the leader knows which is true.
        return await ask(evolve_unchecked(query, after=None, consistency=Consistency.DEFAULT))
