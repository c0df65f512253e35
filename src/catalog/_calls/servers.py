"""Calls to one data centre's replicated class, made with one token.

    await servers.do(Keys.put, "colour", b"red")
    reply = await servers.query(ReadOptions(after=index), Keys.get, "colour")

`quorum` handles batching, retries and sessions. This module finds the part that has a method, adds
Consul's read options, and says what is wrong if no server answers.
"""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, suppress
from copy import copy as copy_of
from copy import deepcopy
from functools import cache, partial
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar, get_origin, get_type_hints

import trio
from attrs import evolve, field, frozen

import quorum
from catalog._calls.no_ops import NO_OP_RESULTS, is_no_op
from catalog._calls.query_cache import CacheEntry, QueryCache
from catalog._calls.read_options import (
    FAILURE_DETECTION_SECONDS,
    Consistency,
    Following,
    ReadOptions,
)
from catalog._calls.route import Handle, Route
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Token
from catalog._registry.base import BaseRegistry
from catalog._registry.calls import Reply
from catalog._registry.indexes import Indexes
from catalog.errors import (
    DISABLED,
    AccessDisabled,
    CallRefused,
    Denied,
    NoServers,
    Overloaded,
    ProtocolError,
    QuorumError,
    Refused,
    TokenNotFound,
    Unavailable,
)
from quorumkit._error_codes import ErrorCode, code_and_argument, code_of, with_code

P = ParamSpec("P")
T = TypeVar("T")

REPEAT_SECONDS: Final = 15.0
"""How long an entry is cached after a blocking query, because its reader usually asks again."""
CACHE_SECONDS: Final = 600.0
"""How long an entry is cached after a cached read."""
CACHE_FILL_SECONDS: Final = 0.25
"""The first cached read waits up to this long for its cache entry, so that the second one hits."""
FAILOVER_SECONDS: Final = 5.0
"""A blocking query gives its cache entry this long to find another server, then asks one itself."""
FOLLOW_SECONDS: Final = FAILURE_DETECTION_SECONDS / 3
"""How long a subscriber waits for its cache entry, and then for a server; see `Following`."""
OUTAGE_SECONDS: Final = 1.0
"""The minimum wait of a blocking query in an outage, so that its caller does not busy-loop."""
STALE_AFTER_SECONDS: Final = 3.0
"""A server whose state is older than this counts as having no leader."""
WATCH_RESTART_SECONDS: Final = 0.25
"""The pause before a failed watch starts again. It only prevents a busy loop, because the `quorum`
client backs off by itself when it reconnects."""
OVERLOAD_POLL_SECONDS: Final = 0.25
"""The interval at which a blocking query asks servers again that are shedding load."""
COPY_SECONDS: Final = 5.0
"""The longest wait for a new token to reach the secondary data centre in which it was created."""
COPY_POLL_SECONDS: Final = 0.02
"""The interval at which that data centre is asked for the token."""


class _CallKind(enum.StrEnum):
    """The kinds of call. Each value is the name of the method of a `Handle` that makes it."""

    COMMAND = "do"
    READ = "read"
    STALE_READ = "read_stale_with_age"


@frozen
class Servers:
    """The servers of one data centre, as the holder of one token sees them."""

    routes: Callable[[str], Route]
    """Returns the route to a data centre, or raises `NoPath` or `ServersNeeded`."""
    copies: QueryCache
    """The results that blocking queries and cached reads share."""
    registry_type: type
    token: str | None = field(default="", repr=False)
    """The token's secret. `None` means a server's own authority, which works only through its
    replica."""
    datacenter: str = ""
    """The target data centre, or empty for the agent's own."""
    is_redirected: bool = False
    """True once a call is forwarded to the primary data centre, which happens only once."""

    def at(self, datacenter: str) -> Servers:
        """Return the servers of another data centre."""
        return evolve(self, datacenter=datacenter)

    def with_token(self, token: str | None) -> Servers:
        """Return a handle for the same servers that uses another token."""
        return self if token == self.token else evolve(self, token=token)

    async def do(
        self, command: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Apply a command exactly once, and return its result.

        If the servers deny it only because it would change nothing, compute the result with reads;
        see `catalog._calls.no_ops`.
        """
        try:
            result: T = await self._call(_CallKind.COMMAND, command, args, kwargs)
        except Denied as denial:
            compute_result = NO_OP_RESULTS.get(command)
            if compute_result is None or not is_no_op(denial):
                raise
            result = await compute_result(self.read, *args, **kwargs)
        return result

    async def read(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a query and return its result. The read is linearizable."""
        result: T = await self._call(_CallKind.READ, query, args, kwargs)
        return result

    async def read_stale_with_age(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[T, float]:
        """Return `(result, age in seconds)` from a stale read, which needs no leader.

        A server that has just started may return arbitrarily old state; see `has_caught_up`.
        """
        try:
            result: tuple[T, float] = await self._call(_CallKind.STALE_READ, query, args, kwargs)
        except TokenNotFound:  # the token may be newer than that server's state
            current = await self.read(query, *args, **kwargs)
            return current, 0.0  # a linearizable read has no age
        return result

    def watch(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Results[T]:
        """Iterate over a query's results: the current result, then each one that differs."""
        return Results(self, query, args, kwargs)

    async def query(
        self,
        options: ReadOptions,
        query: Callable[Concatenate[Any, P], Reply[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Reply[T]:
        """Run a query. It blocks if `options.after` is set, and is cached if `options.max_age` is.

        Blocking and cached reads need hashable arguments, because they share one cached reply. Each
        caller gets a deep copy of it, which costs nothing for an immutable reply. Only a subscriber
        (`Following`) gets the shared reply itself.
        """
        fetch = partial(self._query_once, options, query, args, kwargs)
        if options.after is not None:  # a blocking query
            with self.following(REPEAT_SECONDS, query, *args, **kwargs) as entry:
                if isinstance(options, Following):
                    return await _next_for_subscriber(entry, fetch, options.after, options)
                reply = await self._blocking_query(entry, fetch, options.after, options)
                return deepcopy(reply)
        if options.max_age is not None:  # a cached read
            with self.following(CACHE_SECONDS, query, *args, **kwargs) as entry:
                reply = await _cached_reply(entry, fetch, options.max_age)
                return deepcopy(reply)
        return await fetch()

    async def backup(self, path: str | Path) -> int:
        """Save the state to a file, and return the index of its last entry."""
        route = self.routes(self.datacenter)
        handle: Any = await route.handle()
        try:
            if isinstance(handle, quorum.Client):
                client = handle.with_token(self.token or "")  # anonymous if there is no token
                return int(await client.backup(path))
            # The local server's `backup` takes no token, so check the permission first.
            await self.read(BaseRegistry.check_operator)
            return int(await handle.server.backup(path))
        except (Unavailable, Denied, quorum.Stopped) as error:
            raise await _translate_error(error, route, writes=False) from error

    def following(
        self, linger: float, query: Callable[..., Reply[Any]], /, *args: Any, **kwargs: Any
    ) -> AbstractContextManager[CacheEntry]:
        """Return a context manager that provides the cache entry of a query.

        The entry is kept current during the block, and for `linger` seconds after it.
        """
        key = (self.datacenter, self.token, query, args, *kwargs.items())
        start_watch = partial(Results, self, query, args, kwargs)
        return self.copies.reading(key, start_watch, linger)

    async def _query_once(
        self, options: ReadOptions, query: Callable[..., Reply[T]], args: Any, kwargs: Any
    ) -> Reply[T]:
        """Run a query without the cache. A stale result that is too old is read again."""
        if options.consistency is Consistency.STALE:
            reply, age = await self.read_stale_with_age(query, *args, **kwargs)
            is_recent = options.max_stale is None or age <= options.max_stale
            if has_caught_up(age) and is_recent:
                return evolve_unchecked(reply, age=age, known_leader=age < STALE_AFTER_SECONDS)
        return await self.read(query, *args, **kwargs)

    async def _blocking_query(
        self,
        entry: CacheEntry,
        fetch: Callable[[], Awaitable[Reply[T]]],
        after: int,
        options: ReadOptions,
    ) -> Reply[T]:
        """Return a reply whose index is above `after`, or the current one when the wait ends.

        `entry` reports the changes, and `fetch` asks a server. The wait ends early in an outage, or
        if `after` is an index of an earlier cluster.
        """
        deadline = trio.current_time() + options.wait
        fetch_with_retries = partial(_fetch_despite_overload, fetch, deadline)
        is_entry_at_index = entry.current_reply(after) is not None
        if not is_entry_at_index:
            reply = await fetch_with_retries()
            if await self._is_wait_needless(reply.index, after):
                return reply
        with trio.move_on_at(deadline):
            await _wait_for_index_above(entry, after)
            if entry.reply is not None and entry.reply.index > after:
                return entry.reply
        accepts_any_age = options.consistency is Consistency.STALE and options.max_stale is None
        unchanged = entry.current_reply(after)
        if accepts_any_age and unchanged is not None:
            return evolve_unchecked(unchanged, age=entry.age)  # so idle subscribers cost no reads
        return await fetch_with_retries()

    async def _is_wait_needless(self, current_index: int, after: int) -> bool:
        """Return whether an index above `after` has already been reached, or will never come."""
        if current_index > after:
            return True
        return current_index < after and await self._is_unknown_index(after)

    async def _is_unknown_index(self, index: int) -> bool:
        """Return whether an index comes from an earlier cluster, whose data is lost.

        Return false if the servers do not answer in time.
        """
        with trio.move_on_after(OUTAGE_SECONDS), suppress(Unavailable):
            return await self.read(Indexes.is_unknown, index)
        return False

    async def _call(
        self, kind: _CallKind, method: Callable[..., Any], args: Any, kwargs: Any
    ) -> Any:
        """Make a call, repeat or redirect it where that is safe, and translate its errors.

        A call is repeated after a recovery of the cluster, unless it is a command that may have
        been applied. A linearizable read is also repeated if its first attempt times out at a busy
        local replica. A call that only the primary data centre may answer is sent there.
        """
        route = self.routes(self.datacenter)
        is_command = kind is _CallKind.COMMAND
        is_stale = kind is _CallKind.STALE_READ
        if is_stale:
            await trio.lowlevel.checkpoint()  # a local replica answers without yielding
        may_retry_timeout = kind is _CallKind.READ
        while True:
            handle = await route.handle(stale=is_stale)
            part = self.handle_for(method, handle, route)
            try:
                make_call = getattr(part, kind)
                return await make_call(method, *args, **kwargs)
            except Refused as error:
                is_from_local_query = type(error) is Refused
                if is_from_local_query:
                    raise CallRefused(error.detail, error.code) from error
                raise
            except quorum.ClusterRecovered as error:  # the next attempt reaches the new cluster
                if is_command and error.in_doubt:
                    raise quorum.Indeterminate(error.reason) from error
            except (Unavailable, Denied, quorum.Stopped) as error:
                primary = _redirect_to_primary(error, self)
                if primary is not None:
                    return await self._call_primary(primary, kind, method, args, kwargs)
                should_retry = may_retry_timeout and _timed_out_despite_leader(error, handle, route)
                if not should_retry:
                    raise await _translate_error(error, route, writes=is_command) from error
            except (TypeError, ValueError) as error:
                _raise_if_unknown_method(error)
                raise
            may_retry_timeout = False

    async def _call_primary(
        self, primary: Servers, kind: _CallKind, method: Callable[..., Any], args: Any, kwargs: Any
    ) -> Any:
        """Make a call in the primary data centre.

        After `set_token`, wait until the token has been replicated to this data centre, because its
        creator is about to use it here.
        """
        result = await primary._call(kind, method, args, kwargs)
        if method is Tokens.set_token:
            token: Token = args[0] if args else kwargs["token"]
            await self.wait_copied(token.accessor)
        return result

    async def wait_copied(self, accessor: str) -> None:
        """Wait up to `COPY_SECONDS` until this secondary data centre has a copy of a token.

        Timeouts and errors are ignored, because the primary has already stored the token.
        """
        with trio.move_on_after(COPY_SECONDS), suppress(QuorumError):
            while not await self._has_token(accessor):  # noqa: ASYNC110 - it polls a server
                await trio.sleep(COPY_POLL_SECONDS)

    async def _has_token(self, accessor: str) -> bool:
        try:
            await self.read(Tokens.resolve, accessor)
        except TokenNotFound:
            return False
        return True

    def handle_for(self, method: Callable[..., Any], root: Handle, route: Route) -> Any:
        """Return a handle for the part of the registry that defines `method`, with `self.token`.

        `root` is the handle of the whole registry. The route caches the result.
        """
        key = method, root, self.token
        part = route.parts.get(key)
        if part is None:
            part = self._find_part(method, root)
            route.parts.put(key, part)
        return part

    def _find_part(self, method: Callable[..., Any], root: Handle) -> Any:
        """Like `handle_for`, but uncached. Raise `ProtocolError` if the registry lacks `method`."""
        if self.token is not None:
            root = root.with_token(self.token)
        select_part = _parts_of(self.registry_type).get(method)
        if select_part is not None:
            return root.part(select_part)
        name = getattr(method, "__qualname__", "")
        may_run_any_function = self.token is None  # a server's own authority, on its replica
        if not may_run_any_function and not _has_method(self.registry_type, name):
            raise ProtocolError(
                f"{self.registry_type.__name__} has no public method {name}, and none of its parts "
                f"does: pass the class that defines the method to `connect` or `open_catalog`"
            )
        return root


class Results(AsyncIterator[T], Generic[T]):
    """The changing result of a query. It waits through outages; a cancelled step misses nothing."""

    def __init__(self, servers: Servers, query: Callable[..., T], args: Any, kwargs: Any) -> None:
        self._servers = servers
        self._query = query
        self._args = args
        self._kwargs = kwargs
        self.datacenter: str = servers.datacenter

        self._watch: Any = None
        self._handle: Handle | None = None
        """The client or replica that the watch uses."""
        self._last: quorum.lowlevel.SeenResult | None = None
        """The last result, to recognize it when a new watch repeats it."""
        self._may_repeat = False
        """True until a new watch has yielded its first result, which the caller may have seen."""

    @property
    def connected(self) -> bool:
        """False during an outage, in which the last result may be out of date."""
        watch = self._watch  # another thread may ask, while the trio thread replaces it
        return watch is not None and bool(watch.connected)

    async def __anext__(self) -> T:
        """Wait for the next result that differs, and restart the watch after each outage.

        Raises `NoServers` once the agent or client is closed.
        """
        while True:
            route = self._servers.routes(self._servers.datacenter)
            try:
                with route.watches.waiting():
                    result = await self._next(route)
            except (Unavailable, quorum.Stopped) as error:
                self._watch = None
                if route.is_closed:
                    raise NoServers("this agent or client is closed") from error
                await trio.sleep(WATCH_RESTART_SECONDS)
            except Denied as error:
                primary = _redirect_to_primary(error, self._servers)
                if primary is None:
                    raise _translate_denial(error) from error
                self._servers = primary
                self._watch = None
            except TypeError as error:
                _raise_if_unknown_method(error)
                raise
            else:
                is_new = self._record(result)
                if is_new:
                    return result

    def _record(self, result: T) -> bool:
        """Remember a result. Return false if a restarted watch has only repeated the last one."""
        seen = quorum.lowlevel.SeenResult(result)
        is_repeated = self._may_repeat and seen == self._last
        self._last = seen
        self._may_repeat = False
        return not is_repeated

    async def _next(self, route: Route) -> T:
        """Return the watch's next result. Start a new watch if the route's handle has changed."""
        handle = await route.handle()
        if self._watch is None or handle is not self._handle:
            await self._restart_watch(handle, route)
        result: T = await anext(self._watch)
        return result

    async def _restart_watch(self, handle: Handle, route: Route) -> None:
        """Replace the watch, if there is one, with a new watch on `handle`."""
        self._watch = None  # `connected` is false until the new watch exists
        is_replica = handle is not route.client
        if is_replica:  # let it catch up, so that no result is older than an earlier one
            await handle.read(nothing)
        part = self._servers.handle_for(self._query, handle, route)
        self._watch = part.watch(self._query, *self._args, **self._kwargs)
        self._handle = handle
        self._may_repeat = True


def nothing(_registry: object) -> None:
    """Do nothing. This query is for reads that only wait for a replica, or measure its age."""


def has_caught_up(age: float) -> bool:
    """Return whether a server has caught up since it started, given the age of its stale read.

    Until then the server cannot know how old its state is, and reports an infinite age.
    """
    return age < inf


async def _next_for_subscriber(
    entry: CacheEntry, fetch: Callable[[], Awaitable[Reply[T]]], after: int, options: Following
) -> Reply[T]:
    """Return the next reply for a subscriber whose last one had the index `after`.

    If `entry` lags behind that index, ask a server with `fetch` instead. Raise `Unavailable` if
    neither answers in time; see `Following`.
    """

    def is_entry_ready() -> bool:
        return entry.connected and entry.reply is not None and entry.reply.index >= after

    with trio.move_on_after(FOLLOW_SECONDS):
        await entry.until(is_entry_ready)
    if not entry.connected:  # a read now would only add load, and delay the watch further
        raise Unavailable("the watch is waiting for a server")
    if is_entry_ready():
        return await _wait_for_unseen_reply(entry, after, options)
    with trio.move_on_after(FOLLOW_SECONDS):
        return await fetch()
    raise Unavailable(f"no server has answered within {FOLLOW_SECONDS:.1f} s")


async def _wait_for_unseen_reply(entry: CacheEntry, after: int, options: Following) -> Reply[Any]:
    """Return the entry's reply, once it differs from the subscriber's reply at index `after`.

    The wait also ends after `options.wait` seconds, or when the entry loses contact. In the latter
    case the reply reports its age.
    """
    initial = entry.reply
    assert initial is not None, "the caller has waited for a reply"
    is_already_seen = initial.index == after and options.is_known(initial)
    if is_already_seen:
        with trio.move_on_after(options.wait):
            await entry.until(lambda: entry.reply is not initial or not entry.connected)
    latest = entry.reply or initial
    if entry.connected:
        return latest
    return evolve_unchecked(latest, age=entry.age)


async def _fetch_despite_overload(fetch: Callable[[], Awaitable[T]], deadline: float) -> T:
    """Call `fetch`, and retry after `Overloaded` until the blocking query's deadline."""
    while trio.current_time() < deadline:
        with suppress(Overloaded):
            return await fetch()
        await trio.sleep(OVERLOAD_POLL_SECONDS)
    return await fetch()


async def _wait_for_index_above(entry: CacheEntry, after: int) -> None:
    """Wait until the entry's index exceeds `after`.

    Return early if the index decreases, or if the entry finds no server within `FAILOVER_SECONDS`.
    """
    index_resets = entry.index_resets

    def has_changed() -> bool:
        is_newer = entry.reply is not None and entry.reply.index > after
        return is_newer or entry.index_resets != index_resets

    while not has_changed():
        if entry.connected:
            await entry.until(lambda: has_changed() or not entry.connected)
            continue
        failover_deadline = entry.lost_at + FAILOVER_SECONDS
        give_up_at = max(failover_deadline, trio.current_time() + OUTAGE_SECONDS)
        with trio.move_on_at(give_up_at) as timeout:
            await entry.until(lambda: has_changed() or entry.connected)
        # The cache advances `lost_at` while the entry's watch is only queued behind others.
        is_postponed = entry.lost_at + FAILOVER_SECONDS > give_up_at
        if timeout.cancelled_caught and not is_postponed:
            return


async def _cached_reply(
    entry: CacheEntry, fetch: Callable[[], Awaitable[Reply[T]]], max_age: float
) -> Reply[T]:
    """Return the cached reply if it is at most `max_age` seconds old, or if no server answers.

    Otherwise return the result of `fetch`. Raise `Unavailable` only if nothing is cached.
    """
    is_too_old = entry.connected and entry.age > max_age
    if entry.reply is None or is_too_old:
        try:
            reply = await fetch()
        except Unavailable:
            if entry.reply is None:  # there is nothing to fall back on
                raise
        else:
            with trio.move_on_after(CACHE_FILL_SECONDS):
                await entry.until(lambda: entry.reply is not None)
            return reply
    await trio.lowlevel.checkpoint()
    return evolve_unchecked(entry.reply, age=entry.age, known_leader=entry.connected, cached=True)


def _timed_out_despite_leader(error: Exception, handle: Any, route: Route) -> bool:
    """Return whether a call to the local replica has timed out although a leader is known.

    That happens when this process is busy, so another attempt is likely to succeed.
    """
    is_timeout = type(error) is Unavailable  # its subclasses name other causes
    is_replica = handle is not route.client
    return is_timeout and is_replica and handle.server.leader is not None


def _redirect_to_primary(error: Exception, servers: Servers) -> Servers | None:
    """Return the primary data centre's servers if `error` redirects there. Redirect only once."""
    code, primary = code_and_argument(error)
    if code != ErrorCode.IN_PRIMARY or servers.is_redirected:
        return None
    return evolve(servers, datacenter=primary, is_redirected=True)


async def _translate_error(error: Exception, route: Route, *, writes: bool) -> Exception:
    """Convert an error of `quorum` to the one that a user of the registry gets.

    `error` is `Stopped`, `Unavailable` or `Denied`. `writes` is true if the call was a command,
    which a replica may have applied before it stopped.
    """
    if isinstance(error, quorum.Stopped):
        if writes and error.in_doubt:
            return quorum.Indeterminate(error.reason)
        return NoServers(error.reason)
    if isinstance(error, Overloaded):
        return copy_of(error)
    if isinstance(error, Unavailable):
        return await route.explain(error)
    return _translate_denial(error)


def _raise_if_unknown_method(error: Exception) -> None:
    """Raise `ProtocolError` if `error` says that the servers do not have the method.

    `quorum` reports that as `TypeError` or `ValueError`. Catching those would also hide bugs.
    """
    code = code_of(error)
    if code == ErrorCode.UNKNOWN_METHOD:
        raise with_code(ProtocolError(str(error)), code) from error


def _translate_denial(error: Exception) -> Exception:
    """Convert a denial to `AccessDisabled`, `TokenNotFound` or `Denied`, by its error code."""
    code, argument = code_and_argument(error)
    if code == ErrorCode.ACCESS_DISABLED:
        return AccessDisabled(DISABLED)
    if code == ErrorCode.UNKNOWN_TOKEN or isinstance(error, TokenNotFound):
        return TokenNotFound(str(error))
    return with_code(Denied(str(error)), code, argument)


def _has_method(registry_type: type, qualified_name: str) -> bool:
    """Return whether the registry class has a method, given a name such as `Class.method`."""
    _, _, name = qualified_name.rpartition(".")
    return hasattr(registry_type, name)


@cache
def _parts_of(registry_type: type) -> dict[object, Callable[[Any], Any]]:
    """Map each method of a registry's parts to a function that gets its part from the registry."""
    selectors: dict[object, Callable[[Any], Any]] = {}
    for field_name, part_type in get_type_hints(registry_type).items():
        is_plain_class = isinstance(part_type, type) and get_origin(part_type) is None
        if is_plain_class:  # a union or a generic alias cannot be a part
            select_part = attrgetter(field_name)
            for method in _methods_of(part_type):
                selectors[method] = select_part
    return selectors


def _methods_of(part_type: type) -> Iterator[object]:
    """Yield the methods that a class defines or inherits, except the methods of `object`."""
    for base in part_type.__mro__:
        if base is not object:
            yield from filter(callable, vars(base).values())
