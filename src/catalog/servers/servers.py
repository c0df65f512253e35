"""The calls of one token to the replicated class of one data centre.

    await servers.do(Keys.put, "colour", b"red")
    reply = await servers.query(ReadOptions(after=index), Keys.get, "colour")

`quorum` does the batching, the retries and the sessions. This module finds the part that has a
method, adds the options of Consul's reads, and says what is wrong if no server answers.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, suppress
from functools import cache, partial
from operator import attrgetter
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar, get_origin, get_type_hints

import trio
from attrs import evolve, frozen

import quorum
from catalog.errors import NO_TOKEN, PermissionDenied, TokenNotFound, Unavailable
from catalog.registry.calls import Reply
from catalog.registry.indexes import Indexes
from catalog.servers.copies import Copies, Copy
from catalog.servers.options import Consistency, ReadOptions
from catalog.servers.route import Handle, Route
from catalog.unchecked import evolve_unchecked

P = ParamSpec("P")
T = TypeVar("T")

REPEAT_SECONDS: Final = 15.0
"""A copy is kept so long after a blocking query, because its reader usually asks again."""
CACHE_SECONDS: Final = 600.0
"""A copy is kept so long after a cached read."""
FIRST_COPY_SECONDS: Final = 0.25
"""The first cached read waits up to this long for its copy, so that the second one finds it."""
OUTAGE_SECONDS: Final = 1.0
"""A blocking query waits so long for a copy that has no contact, and then asks a server itself."""
CURRENT_SECONDS: Final = 3.0
"""A server whose state is older than this counts as having no leader."""
ROUTE_SECONDS: Final = 1.0
"""The pause between two checks whether a watch is still best served by the replica here."""


@frozen
class Servers:
    """The servers of one data centre, as the holder of one token sees them."""

    routes: Callable[[str], Route]
    """Returns the route to a data centre, or raises `NoPath` or `ServersNeeded`."""
    copies: Copies
    registry_type: type
    token: str | None = ""
    """`None` stands for a server's own authority, and works only through its replica."""
    datacenter: str = ""
    """Empty for the data centre of this agent."""

    def at(self, datacenter: str) -> Servers:
        """Return the servers of another data centre."""
        return evolve(self, datacenter=datacenter)

    def with_token(self, token: str | None) -> Servers:
        """Return the same servers for the holder of another token."""
        return evolve(self, token=token)

    async def do(
        self, command: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Apply a command exactly once, and return its result."""
        result: T = await self._call("do", command, args, kwargs)
        return result

    async def read(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Return the result of a query. It has all earlier writes."""
        result: T = await self._call("read", query, args, kwargs)
        return result

    async def look_with_age(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[T, float]:
        """Return what any server has, also without a leader, and its age in seconds."""
        result: tuple[T, float] = await self._call("look_with_age", query, args, kwargs)
        return result

    def watch(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Results[T]:
        """Iterate over the results of a query: the present one, and each later one that differs."""
        return Results(self, query, args, kwargs)

    async def query(
        self,
        options: ReadOptions,
        query: Callable[Concatenate[Any, P], Reply[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Reply[T]:
        """Return the reply of a query with hashable arguments. It may wait, or be cached."""
        ask = partial(self._ask, options, query, args, kwargs)
        if options.after is not None:
            with self.following(REPEAT_SECONDS, query, *args, **kwargs) as copy:
                return await self._wait(copy, ask, options.after, options.wait)
        if options.max_age is not None:
            with self.following(CACHE_SECONDS, query, *args, **kwargs) as copy:
                return await _cached(copy, ask, options.max_age)
        return await ask()

    def following(
        self, linger: float, query: Callable[..., Reply[Any]], /, *args: Any, **kwargs: Any
    ) -> AbstractContextManager[Copy]:
        """Keep the shared copy of a result current during a block, and `linger` seconds more."""
        key = self.datacenter, self.token, query, args, *kwargs.items()
        return self.copies.reading(key, partial(Results, self, query, args, kwargs), linger)

    async def _ask(
        self, options: ReadOptions, query: Callable[..., Reply[T]], args: Any, kwargs: Any
    ) -> Reply[T]:
        if options.consistency is Consistency.STALE:
            reply, age = await self.look_with_age(query, *args, **kwargs)
            if options.max_stale is None or age <= options.max_stale:
                return evolve_unchecked(reply, age=age, known_leader=age < CURRENT_SECONDS)
        return await self.read(query, *args, **kwargs)

    async def _wait(
        self, copy: Copy, ask: Callable[[], Awaitable[Reply[T]]], after: int, seconds: float
    ) -> Reply[T]:
        """Return a reply as soon as its index is above `after`: a blocking query."""
        deadline = trio.current_time() + seconds
        if not (copy.connected and copy.reply and copy.reply.index == after):
            first = await ask()
            if first.index > after or (first.index < after and await self._is_unknown(after)):
                return first
        with trio.move_on_at(deadline):
            with trio.move_on_after(OUTAGE_SECONDS):
                await copy.until(lambda: copy.connected)
            await copy.until(lambda: not copy.connected or _index_of(copy) > after)
            if copy.reply is not None and copy.reply.index > after:
                return copy.reply
        return await ask()

    async def _is_unknown(self, index: int) -> bool:
        """Return whether an index is of an earlier cluster, whose data is lost."""
        with trio.move_on_after(OUTAGE_SECONDS), suppress(Unavailable):
            return index > await self.read(Indexes.latest)
        return False

    async def _call(self, how: str, method: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        route = self.routes(self.datacenter)
        while True:
            part = self.part_with(method, await route.handle(stale=how == "look_with_age"))
            try:
                return await getattr(part, how)(method, *args, **kwargs)
            except quorum.ClusterRecovered as error:  # the next attempt reaches the new cluster
                if how == "do" and error.in_doubt:
                    raise quorum.Indeterminate(error.reason) from error
            except (Unavailable, PermissionDenied, quorum.Stopped) as error:
                raise _explained(error, route, writes=how == "do") from error

    def part_with(self, method: Callable[..., Any], whole: Handle) -> Any:
        """Return the handle of the part that has a method, for this token."""
        whole = whole if self.token is None else whole.with_token(self.token)
        choose = _parts_of(self.registry_type).get(method)
        return whole if choose is None else whole.part(choose)


class Results(AsyncIterator[T], Generic[T]):
    """The changing result of a query. It waits through outages; a cancelled step misses nothing."""

    def __init__(self, servers: Servers, query: Callable[..., T], args: Any, kwargs: Any) -> None:
        self._servers, self._query, self._args, self._kwargs = servers, query, args, kwargs
        self._watch: Any = None
        self._replica: quorum.Replica[Any] | None = None
        """The replica that is watched; `None` if a client watches."""
        self._last: list[T] = []

    @property
    def connected(self) -> bool:
        """False during an outage, in which the last result may be out of date."""
        return self._watch is not None and bool(self._watch.connected)

    async def __anext__(self) -> T:
        route = self._servers.routes(self._servers.datacenter)
        try:
            result = await self._next(route)
            while self._last == [result]:  # a new watch begins with the result that is known
                result = await self._next(route)
        except (Unavailable, PermissionDenied, quorum.Stopped) as error:
            raise _explained(error, route, writes=False) from error
        self._last = [result]
        return result

    async def _next(self, route: Route) -> T:
        """Watch the replica here while it is current, and else the other servers."""
        while True:
            replica = route.replica()
            with trio.move_on_after(ROUTE_SECONDS if replica else float("inf")):
                if self._watch is None or replica is not self._replica:
                    if replica is not None:  # so that no result is older than an earlier one
                        try:
                            await replica.server.read_barrier()
                        except quorum.ProposalError:
                            await trio.sleep_forever()
                    part = self._servers.part_with(self._query, replica or await route.client())
                    self._watch = part.watch(self._query, *self._args, **self._kwargs)
                    self._replica = replica
                result: T = await anext(self._watch)
                return result


async def _cached(copy: Copy, ask: Callable[[], Awaitable[Reply[T]]], max_age: float) -> Reply[T]:
    """Return the copy's reply if it is current enough, or if no server answers."""
    if copy.reply is None or (copy.connected and copy.age > max_age):
        try:
            reply = await ask()
        except Unavailable:
            if copy.reply is None:
                raise
        else:
            with trio.move_on_after(FIRST_COPY_SECONDS):
                await copy.until(lambda: copy.reply is not None)
            return reply
    await trio.lowlevel.checkpoint()
    return evolve_unchecked(copy.reply, age=copy.age, known_leader=copy.connected, cached=True)


def _index_of(copy: Copy) -> int:
    return 0 if copy.reply is None else copy.reply.index


def _explained(error: Exception, route: Route, *, writes: bool) -> Exception:
    """Return one of quorum's errors as a user of the registry gets it."""
    if isinstance(error, quorum.Stopped):
        in_doubt = writes and error.in_doubt
        return quorum.Indeterminate(error.reason) if in_doubt else Unavailable(error.reason)
    if isinstance(error, Unavailable) and not isinstance(error, quorum.Overloaded):
        return route.explain(error)
    return (TokenNotFound if str(error).startswith(NO_TOKEN) else type(error))(*error.args)


@cache
def _parts_of(registry_type: type) -> dict[object, Callable[[Any], Any]]:
    """Return, for each method of a part of a registry, a function that selects that part."""
    return {
        method: attrgetter(name)
        for name, kind in get_type_hints(registry_type).items()
        if isinstance(kind, type) and get_origin(kind) is None
        for base in kind.__mro__[:-1]
        for method in vars(base).values()
        if callable(method)
    }
