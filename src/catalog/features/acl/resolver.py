"""Finding the permissions of a token.

A server reads its replica. Client agents ask a server and cache the result. They refresh it in the
background, and keep using it while no server responds, also after a restart. Unknown tokens are
never cached, and a server reports a token as unknown only after it has caught up with the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from hmac import compare_digest
from math import inf
from time import time
from typing import TYPE_CHECKING, Final, Protocol

import trio
from attrs import Factory, define, frozen

import quorum
from catalog.errors import CatalogError, NoLeader, TokenNotFound, Unavailable
from catalog.features.acl.permissions import Permissions
from catalog.features.acl.requests import ResolveToken
from catalog.features.acl.saved_tokens import SavedTokens
from catalog.features.acl.tables import ACCESS_TABLES, TOKEN_TABLE, AccessTables
from catalog.features.acl.values import ANONYMOUS, ResolvedToken, Token
from catalog.rpc.needs import Access
from quorumkit.errors import reason_of

if TYPE_CHECKING:
    from catalog.node.running import RunningNode
    from catalog.node.server import RunningServer


NOT_FOUND: Final = "ACL not found"
CALLERS_MAX: Final = 10_000
"""Tokens whose permissions are remembered."""
KNOWN_SECONDS: Final = 30.0
"""The cache TTL of tokens on client agents, as in Consul."""
REFRESH_SECONDS: Final = 3.0
"""Time limit for updating a known caller; after it the known permissions stay in use."""
IDLE_SECONDS: Final = 600.0
"""A token is refreshed until this time after its last use."""
STALE_SECONDS: Final = 0.5
"""The wait for the refresh of a token that was idle for longer, unless the servers are away."""


@frozen
class Holder:
    """The holder of a token, with its permissions."""

    token: Token
    permissions: Permissions

    @property
    def expired(self) -> bool:
        """True if the token is not valid any more; the leader deletes it in a moment."""
        return self.token.expires is not None and self.token.expires <= time()


def permissions_of(resolved: ResolvedToken, default: Access) -> Permissions:
    """Return what the holder of a token may do."""
    return Permissions(((one.name, one.rules) for one in resolved.policies), default)


def not_found(table: AccessTables) -> TokenNotFound:
    """Return the error for an unknown token, in Consul's words."""
    if table.bootstrap:
        return TokenNotFound(NOT_FOUND)
    return TokenNotFound(
        "ACL system must be bootstrapped before making any requests that require authorization: "
        f"{NOT_FOUND}"
    )


class Resolver(Protocol):
    """Finds callers by the secrets that they present."""

    async def find(self, secret: str, *, fresh: bool = False) -> Holder:
        """Return a caller; raise `TokenNotFound` if there is no such token, or it has expired.

        With `fresh`, try for `REFRESH_SECONDS` to get the latest policies.
        """

    def watching(self, secret: str, ended: Callable[[], object]) -> AbstractContextManager[None]:
        """Call a function if the token ends while the context is open."""


@define(eq=False, repr=False)  # its fields contain secrets
class ReplicaResolver:
    """Looks into the replica of a server."""

    _server: RunningServer
    _datacenter: str
    _default: Access
    _initial: str = ""
    """The configured management token, which a new leader creates in a moment."""
    _callers: dict[str, Holder] = Factory(dict)
    """The holders by secret, until a token, a policy or a role changes."""

    def __attrs_post_init__(self) -> None:
        for table in ACCESS_TABLES:
            self._server.db.attach(table.topic(), self._callers.clear)

    async def find(self, secret: str, *, fresh: bool = False) -> Holder:
        """See `Resolver.find`."""
        if fresh:
            with trio.move_on_after(REFRESH_SECONDS), suppress(quorum.QuorumError):
                await self._server.barrier()
        caller = self._find(secret)
        # A replica that is still replaying its log may have tokens that were deleted long ago.
        if caller is None or (self._server.replica.age == inf and secret != ANONYMOUS.secret):
            try:
                await self._server.barrier()
            except quorum.QuorumError as error:
                raise NoLeader(
                    f"it is not known whether the token exists: {reason_of(error)}"
                ) from error
            caller = self._find(secret)
        if caller is None and compare_digest(secret.encode(), self._initial.encode()):
            with trio.move_on_after(REFRESH_SECONDS):
                while (caller := self._find(secret)) is None:
                    await self._server.db.wait_change(TOKEN_TABLE.topic())
        if caller is None:
            raise not_found(AccessTables(self._server.db))
        return caller

    def _find(self, secret: str) -> Holder | None:
        caller = self._callers.get(secret)
        if caller is None:
            table = AccessTables(self._server.db)
            token = table.by_secret(secret)
            if token is None:
                return None
            resolved = table.resolve(token, self._datacenter)
            if len(self._callers) >= CALLERS_MAX:
                self._callers.clear()
            caller = self._callers[secret] = Holder(token, permissions_of(resolved, self._default))
        return None if caller.expired else caller

    @contextmanager
    def watching(self, secret: str, ended: Callable[[], object]) -> Iterator[None]:
        """See `Resolver.watching`."""
        store, topic = self._server.db, TOKEN_TABLE.topic("secret", secret)

        def look() -> None:
            if AccessTables(store).by_secret(secret) is None:
                ended()

        store.attach(topic, look)
        try:
            yield
        finally:
            store.detach(topic, look)


@define(eq=False, repr=False)
class Cached:
    """A token at an agent that has no replica."""

    holder: Holder
    fetched: float = -inf
    used: float = -inf
    has_ended: bool = False
    refreshed: trio.Event | None = None
    """Set after the first attempt of the task that refreshes it; `None`: there is no such task."""


@define(eq=False, repr=False)  # its fields contain secrets
class RemoteResolver:
    """Asks servers, here or in the data centre that has the tokens."""

    _node: RunningNode
    _datacenter: str
    _default: Access
    _primary: str = ""
    saved: SavedTokens = Factory(SavedTokens)
    _callers: dict[str, Cached] = Factory(dict)
    _failing: bool = False
    """True if the last request was not answered. No caller with a known token waits then."""

    async def find(self, secret: str, *, fresh: bool = False) -> Holder:
        """See `Resolver.find`."""
        cached = self._callers.get(secret)
        if cached is None and (resolved := self.saved.get(secret)) is not None:
            cached = self._keep(secret, resolved)
        if cached is None:
            cached = await self._fetch(secret)
        elif fresh and self._is_worth_waiting():
            await self._try_fetch(secret)
        cached.used = trio.current_time()
        if cached.refreshed is None:
            cached.refreshed = trio.Event()
            self._node.nursery.start_soon(self._keep_fresh, secret, cached, cached.refreshed)
        is_stale = cached.used >= cached.fetched + KNOWN_SECONDS
        if is_stale and not cached.refreshed.is_set() and self._is_worth_waiting():
            with trio.move_on_after(STALE_SECONDS):
                await cached.refreshed.wait()
        if cached.has_ended or cached.holder.expired:
            raise TokenNotFound(NOT_FOUND)
        return cached.holder

    def _is_worth_waiting(self) -> bool:
        return not self._failing and bool(self._node.agents.servers)

    async def _keep_fresh(self, secret: str, cached: Cached, attempted: trio.Event) -> None:
        """Refresh a token for as long as it is in use."""
        while (
            self._callers.get(secret) is cached and trio.current_time() < cached.used + IDLE_SECONDS
        ):
            if trio.current_time() >= cached.fetched + KNOWN_SECONDS:
                with suppress(CatalogError):
                    await self._try_fetch(secret)
            attempted.set()
            due = cached.fetched + KNOWN_SECONDS
            await trio.sleep_until(max(due, trio.current_time() + REFRESH_SECONDS))
        attempted.set()
        cached.refreshed = None

    async def _try_fetch(self, secret: str) -> None:
        try:
            with trio.fail_after(REFRESH_SECONDS):
                await self._fetch(secret)
        except (Unavailable, trio.TooSlowError):
            self._failing = True

    async def _fetch(self, secret: str) -> Cached:
        request = ResolveToken(
            acl_token=secret, valid_in=self._datacenter, datacenter=self._primary
        )
        try:
            resolved = await self._node.relay(request)
        except TokenNotFound:
            self.saved.set(secret, None)
            if (ended := self._callers.pop(secret, None)) is not None:
                ended.has_ended = True
            raise
        self._failing = False
        self.saved.set(secret, resolved)
        cached = self._keep(secret, resolved)
        cached.fetched = trio.current_time()
        return cached

    def _keep(self, secret: str, resolved: ResolvedToken) -> Cached:
        holder = Holder(resolved.token, permissions_of(resolved, self._default))
        cached = self._callers.setdefault(secret, Cached(holder))
        cached.holder = holder
        if len(self._callers) > CALLERS_MAX:
            del self._callers[next(iter(self._callers))]
        return cached

    def watching(self, secret: str, ended: Callable[[], object]) -> AbstractContextManager[None]:  # noqa: ARG002
        """See `Resolver.watching`: the end of a token is noticed after `KNOWN_SECONDS`."""
        return nullcontext()
