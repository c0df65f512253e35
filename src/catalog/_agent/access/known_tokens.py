"""A cache of token permissions, each entry kept current by a watch.

Cached permissions stay in use while no server responds. An agent without a replica also persists
them, with secrets hashed, in case it restarts during an outage. Unknown tokens are never cached.

A server asks its own replica again after each entry, so it never lags behind a revocation.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Final

import trio
from attrs import Factory, define

import quorum
from catalog._calls.route import HOME_DATACENTER
from catalog._calls.servers import Servers, has_caught_up
from catalog._cluster.config.saved_files import SavedFile
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Bearer
from catalog.errors import QuorumError, StartError, TokenNotFound, Unavailable
from quorumkit._bounded import BoundedDict

FILE: Final = "permissions.json"
TOKENS_MAX: Final = 1024
"""The maximum number of watched or saved tokens. The least recently used are evicted."""
IDLE_SECONDS: Final = 600.0
"""A token is watched until this time after its last use."""
RESOLVE_SECONDS: Final = 1.0
"""The longest wait for the servers if a token's earlier permissions are known."""
BACKOFF_SECONDS: Final = 3.0
"""After the servers time out, calls with a known token do not wait for them for this long."""
SAVE_SECONDS: Final = 0.25
"""The pause after each write of the file, so that changes share the next one."""
ANONYMOUS_SECRET: Final = ""
"""The secret of a caller that presents no token."""


@define(eq=False)
class _WatchedToken:
    bearer: Bearer
    used_at: float
    scope: trio.CancelScope = Factory(trio.CancelScope)
    listeners: dict[Callable[[Bearer | None], None], None] = Factory(dict)
    resolved: tuple[Hashable, Bearer] | None = None
    """On a server: a `Route.local_version`, and the replica's answer at that version."""

    @property
    def is_in_use(self) -> bool:
        """True if a call with this token is waiting, or the token was used recently."""
        return bool(self.listeners) or trio.current_time() < self.used_at + IDLE_SECONDS


class KnownTokens:
    """Finds the bearers of secrets. `saved` is `None` on a server, whose replica has all tokens."""

    def __init__(
        self,
        servers: Servers,
        nursery: trio.Nursery,
        saved: SavedTokens | None,
        has_expired: Callable[[float | None], bool],
    ) -> None:
        self._servers = servers
        self._nursery = nursery
        self._saved_tokens = saved
        self._has_expired = has_expired
        self._is_server = saved is None
        self._watched_tokens = BoundedDict[str, _WatchedToken](TOKENS_MAX)
        self._backoff_until = -inf

    async def find(self, secret: str, *, fresh: bool = False) -> Bearer:
        """Return a token's bearer. With `fresh`, bypass the cache unless no leader answers.

        Raises:
            TokenNotFound: there is no such token.
            Unavailable: the token is new here, and no server answers.

        """
        watched = self._watched_tokens.get(secret)
        bearer = None
        if watched is not None and not fresh:
            bearer = self._cached_bearer(watched)
        if bearer is None:
            try:
                bearer = await self._resolve_or_fall_back(secret, fresh=fresh)
            except TokenNotFound:
                self._save_and_notify(secret, None)  # forget the token
                raise
        self._keep_watching(secret, bearer)
        return bearer

    def is_valid_at(self, version: Hashable, secret: str) -> bool:
        """Return whether a token was found at this `Route.local_version`, and has not expired."""
        watched = self._watched_tokens.get(secret)
        return watched is not None and self._cached_at_version(version, watched) is not None

    @contextmanager
    def listening(self, secret: str, changed: Callable[[Bearer | None], None]) -> Iterator[None]:
        """Call `changed` with a token's new bearer, or `None` on deletion, until the block exits.

        Nothing is reported unless the token is being watched, so call `find` first.
        """
        watched = self._watched_tokens.get(secret)
        listeners = {} if watched is None else watched.listeners
        listeners[changed] = None  # the dict serves as an ordered set
        try:
            yield
        finally:
            del listeners[changed]

    def _local_version(self) -> Hashable | None:
        """Return the local replica's `Route.local_version`, or `None` on a client agent."""
        if not self._is_server:
            return None
        return self._servers.routes(HOME_DATACENTER).local_version()

    def _cached_bearer(self, watched: _WatchedToken) -> Bearer | None:
        """Return a watched token's bearer if it can be used without asking a replica."""
        if self._is_server:
            return self._cached_at_version(self._local_version(), watched)
        return watched.bearer

    def _last_known(self, secret: str) -> Bearer | None:
        """Return a token's bearer from its watch or from the file, however old it is."""
        if (watched := self._watched_tokens.get(secret)) is not None:
            return watched.bearer
        if self._saved_tokens is not None:
            return self._saved_tokens.get(secret)
        return None

    def _cached_at_version(self, version: Hashable, watched: _WatchedToken) -> Bearer | None:
        """Return the replica's last answer, if it would give the same one at this version."""
        if watched.resolved is None:
            return None
        cached_version, bearer = watched.resolved
        is_valid = cached_version == version and not self._has_expired(bearer.expires)
        return bearer if is_valid else None

    async def _resolve_or_fall_back(self, secret: str, *, fresh: bool) -> Bearer:
        """Ask the servers. If they do not answer quickly, use the last known bearer, if any.

        After such a failure, known tokens fall back without asking for `BACKOFF_SECONDS`.
        """
        last_known = self._last_known(secret)
        if last_known is None:
            return await self._resolve(secret, fresh=fresh)
        is_backing_off = trio.current_time() < self._backoff_until
        if not is_backing_off:
            with trio.move_on_after(RESOLVE_SECONDS), suppress(Unavailable):
                return await self._resolve(secret, fresh=fresh)
            self._backoff_until = trio.current_time() + BACKOFF_SECONDS
        return last_known

    async def _resolve(self, secret: str, *, fresh: bool) -> Bearer:
        """Ask the servers for a token's bearer.

        The read is linearizable if `fresh` is set, or if the server has not caught up since its
        start and so may still accept revoked tokens. Otherwise a stale read is enough, and a server
        caches its answer until the replica changes.
        """
        servers = self._servers.with_token(secret)
        if fresh:
            return await servers.read(Tokens.resolve)

        version = self._local_version()
        watched = self._watched_tokens.get(secret)
        bearer, age = await servers.read_stale_with_age(Tokens.resolve)
        is_replica_unchanged = version is not None and version == self._local_version()
        is_cacheable = is_replica_unchanged and has_caught_up(age)
        if watched is not None and is_cacheable:
            watched.resolved = version, bearer

        # The anonymous token cannot be revoked, so a server may trust even an outdated replica.
        is_anonymous_at_server = self._is_server and secret == ANONYMOUS_SECRET
        if has_caught_up(age) or is_anonymous_at_server:
            return bearer
        return await servers.read(Tokens.resolve)

    def _keep_watching(self, secret: str, bearer: Bearer) -> None:
        """Record a use of a token, and start its watch if it has none, which may evict another."""
        now = trio.current_time()
        watched = self._watched_tokens.get(secret)
        if watched is None:
            watched = _WatchedToken(bearer, used_at=now)
            self._save_and_notify(secret, bearer)
            self._nursery.start_soon(self._watch, secret, watched)
        watched.used_at = now
        if evicted := self._watched_tokens.put(secret, watched):
            _, least_recently_used = evicted
            least_recently_used.scope.cancel()

    async def _watch(self, secret: str, watched: _WatchedToken) -> None:
        """Follow a token's changes until it is idle, evicted or deleted, or the watch fails."""
        bearers = self._servers.with_token(secret).watch(Tokens.resolve)
        # If the watch fails, the next use of the token starts a new one.
        with watched.scope, suppress(QuorumError):
            await self._apply_changes(secret, watched, bearers)
        is_still_cached = self._watched_tokens.get(secret) is watched
        if is_still_cached:
            del self._watched_tokens[secret]

    async def _apply_changes(
        self, secret: str, watched: _WatchedToken, bearers: AsyncIterator[Bearer]
    ) -> None:
        """Record each new bearer of a token, until the token is idle or deleted."""
        try:
            while watched.is_in_use:
                with trio.move_on_after(IDLE_SECONDS):  # then check again whether it is in use
                    watched.bearer = await anext(bearers)
                    self._save_and_notify(secret, watched.bearer)
        except TokenNotFound:
            self._save_and_notify(secret, None)  # forget the token

    def _save_and_notify(self, secret: str, bearer: Bearer | None) -> None:
        """Save a token's new bearer, and notify its listeners.

        `None` means that the token no longer exists, which also stops its watch.
        """
        if self._saved_tokens is not None:
            self._saved_tokens.set(secret, bearer)
        watched = self._watched_tokens.get(secret)
        if watched is None:
            return
        for listener in watched.listeners:
            listener(bearer)
        if bearer is None:
            del self._watched_tokens[secret]
            watched.scope.cancel()


class SavedTokens:
    """The last known state of tokens; without a directory it is only in memory."""

    def __init__(self, directory: Path | None) -> None:
        self._file = SavedFile(directory, FILE, dict[str, Bearer], "move it aside")
        self._bearers = BoundedDict[str, Bearer](TOKENS_MAX)
        self._changed = trio.Event()
        with suppress(StartError):  # it is only a cache
            self._bearers.update(self._file.load() or {})

    def get(self, secret: str) -> Bearer | None:
        """Return a token's last known bearer, or `None` if none is saved."""
        return self._bearers.get(quorum.caller_of(secret))

    def set(self, secret: str, bearer: Bearer | None) -> None:
        """Cache a token; `None` means that it is no longer valid."""
        key = quorum.caller_of(secret)
        if self._bearers.get(key) != bearer:
            self._changed.set()
        if bearer is None:
            self._bearers.pop(key, None)
        else:
            self._bearers.put(key, bearer)

    async def run(self) -> None:
        """Save the tokens after each change, until cancelled. Without a directory, do nothing."""
        directory = self._file.directory
        if directory is None:
            return
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            is_saved = await self._file.try_to_save(dict(self._bearers))
            if not is_saved:  # delete the old file, because it may contain revoked tokens
                with suppress(OSError):
                    await trio.to_thread.run_sync((directory / FILE).unlink)
            await trio.sleep(SAVE_SECONDS)
