"""Sessions that are kept alive, and the locks, semaphores and elections that depend on them.

A session is renewed as long as its `with` block runs. The servers
end it no earlier than its TTL after the last renewal. So the owner counts from the moment at which
it *sent* the last renewal that succeeded. One TTL later the session may have ended, and the block
is cancelled with `SessionLost` (Chubby's session lease, Burrows 2006, section 2.8).

Locks are keys that a session holds:

* a lock is one key;
* a semaphore of size n is n keys under a prefix; each holder has one of them;
* the leader of an election holds its key, and the key's value says who that is.

A process that was paused does not notice that it has lost a lock. Fencing tokens protect against
that: they grow with each holder, and the protected resource refuses a lower one than it has seen.

The servers know sessions only. Several tasks of one session could therefore acquire the same key:
`LiveSession` reserves each key for one task at a time.

Waiting takes one blocking query, and no log entries. When a key is released all waiters wake up,
and one of them gets it. There is no queue.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from logging import DEBUG, INFO
from random import Random
from typing import Any, Final

import trio
from attrs import evolve, frozen

from catalog.members import Info
from catalog.errors import CatalogError, Indeterminate, SessionLost, Unavailable
from catalog.features.kv.commands import (
    LOCK_DELAYED,
    LOCKED,
    Acquire,
    ExpectHolder,
    PutKey,
    Release,
)
from catalog.features.kv.queries import Get, Items
from catalog.registry.keys.values import FencingToken, KeyValue
from catalog.features.services.commands import UNKNOWN_CHECK, UNKNOWN_NODE
from catalog.features.sessions.table import (
    CHECK_CRITICAL,
    UNKNOWN_SESSION,
    CreateSession,
    DestroySession,
    RenewSession,
)
from catalog.registry.sessions.values import SessionRecord
from catalog.log import log_event
from catalog.rpc.request import Ask, Consistency
from catalog.store.command import Applied, Refused
from catalog.store.query import QueryRequest
from catalog.registry.transactions import Transaction
from catalog.store.write import Write
from quorumkit.backoff import pauses
from quorumkit.nursery import background_task

RENEW_SHARE: Final = 1 / 3
"""Part of its TTL after which a session is renewed: two renewals may fail."""
RETRY_SHARE: Final = 1 / 20
"""Part of its TTL after which a failed renewal is repeated."""
RELEASE_SECONDS: Final = 2.0
"""The time that a block may take to release a key, and again to end its session."""
SETTLE_SECONDS: Final = 5.0
"""The time to wait for a session's node or checks, whose agent may just be starting."""
WAIT_SECONDS: Final = 60.0
"""Duration of one blocking query."""
PAUSE_SECONDS: Final = (0.05, 2.0)
"""The first and the longest pause after an error, and during a lock-delay."""
SLOTS_MAX: Final = 1024
"""Size of a semaphore."""

TEMPORARY: Final = (UNKNOWN_NODE, UNKNOWN_CHECK, CHECK_CRITICAL)
"""Refusals of a session that end once its agent has started."""


@frozen
class ClientContext:
    """The parts of a client that sessions and locks use."""

    ask: Ask
    nursery: trio.Nursery
    """The nursery for the tasks that renew sessions and watch keys."""
    random: Random

    def pauses(self) -> Iterator[float]:
        """Yield the seconds to wait between attempts."""
        return pauses(*PAUSE_SECONDS, self.random)


class Lease:
    """A session or lock that the servers can revoke before its `with` block ends."""

    def __init__(self, client: ClientContext) -> None:
        self._client = client
        self._scope = trio.CancelScope()
        self._lost = ""
        self._ended = self._completed = False

    @property
    def lost(self) -> str:
        """The reason for the loss; empty if nothing was lost."""
        return self._lost

    @property
    def has_lapsed(self) -> bool:
        """True if it may be lost before `lost` says so; for a block in another thread.

        Such a block goes on when trio's part of it is cancelled, and while trio's thread is busy.
        """
        return not self._is_certain() and not self._completed

    def _is_certain(self) -> bool:
        return not self._ended

    def lose(self, why: str) -> None:
        """Cancel the block, unless it has ended."""
        if not self._ended and not self._lost:
            self._lost = why
            self._scope.cancel()

    @contextmanager
    def _revocable(self) -> Iterator[None]:
        """Run the block; cancel it and raise `SessionLost` after a loss."""
        try:
            with self._scope:
                yield
            self._completed = True
        finally:
            self._ended = True
        if self._lost:
            raise SessionLost(self._lost)


class LiveSession(Lease):
    """A session that is renewed as long as its block runs; made by `Catalog.session`."""

    def __init__(self, client: ClientContext, session: SessionRecord, *, ttl: float) -> None:
        super().__init__(client)
        self.session = session
        self._ttl = ttl
        self._alive_until = 0.0
        """The servers do not end the session before this time."""
        self._clock = trio.lowlevel.current_clock()
        self._reserved: set[str] = set()
        """Keys that a task holds, acquires or releases."""
        self._waiting: set[trio.CancelScope] = set()
        """Queries of tasks that wait for a key."""

    @property
    def id(self) -> str:
        """The session's ID, for `Acquire` and `Release`."""
        return self.session.id

    def _is_certain(self) -> bool:
        return super()._is_certain() and self._clock.current_time() < self._alive_until

    @asynccontextmanager
    async def lock(self, key: str, value: bytes = b"") -> AsyncIterator[Held]:
        """Hold a key during the block; wait until it is free. See `Catalog.lock`."""
        held = Held(self._client, self, value)
        async with held._holding([key], Get(key)):  # noqa: SLF001 - both classes belong together
            yield held

    @asynccontextmanager
    async def slot(self, prefix: str, limit: int, value: bytes = b"") -> AsyncIterator[Held]:
        """Hold one of `limit` keys under a prefix during the block. See `Catalog.semaphore`."""
        if not 0 < limit <= SLOTS_MAX:
            raise ValueError(f"a semaphore has 1 to {SLOTS_MAX} slots, not {limit}")
        keys = [f"{prefix}/{number}" for number in range(limit)]
        held = Held(self._client, self, value)
        async with held._holding(keys, Items(f"{prefix}/")):  # noqa: SLF001 - as above
            yield held

    def reserve(self, key: str, entry: KeyValue | None) -> bool:
        """Reserve a key for the calling task; return false if it is not free."""
        if key in self._reserved or (entry and entry.session not in ("", self.id)):
            return False
        self._reserved.add(key)
        return True

    def give_back(self, key: str) -> None:
        """Let other tasks of this session have a key."""
        self._reserved.discard(key)
        for scope in self._waiting:
            scope.cancel()

    async def wait_news(self, query: QueryRequest[Any]) -> None:
        """Wait until a blocking query returns, or another task gives a key back."""
        with trio.CancelScope() as scope:
            self._waiting.add(scope)
            try:
                await self._client.ask(query)
            finally:
                self._waiting.remove(scope)

    async def create(self) -> None:
        """Create the session at the servers.

        Raises:
            Refused: the node or one of the session's checks is unknown or critical.

        """
        pause = self._client.pauses()
        give_up = trio.current_time() + SETTLE_SECONDS
        while True:
            self._alive_until = trio.current_time() + self._ttl
            applied = await self._client.ask(Write(CreateSession(self.session)))
            if applied.ok:
                return
            if applied.refusal not in TEMPORARY or trio.current_time() >= give_up:
                raise Refused(applied)
            await trio.sleep(next(pause))

    async def keep(self) -> None:
        """Renew the session until it is lost."""
        has_overslept = True
        try:
            while (now := trio.current_time()) < self._alive_until:
                try:
                    with trio.move_on_at(self._alive_until):
                        found = await self._client.ask(RenewSession(self.id))
                        if found is None:
                            self.lose(f"session {self.id} has ended at the servers")
                            return
                        self._alive_until = now + self._ttl
                    due = now + self._ttl * RENEW_SHARE
                except CatalogError as error:
                    text = "session %(session)s was not renewed: %(error)s"
                    log_event(INFO, "session_not_renewed", text, session=self.id, error=str(error))
                    due = trio.current_time() + self._ttl * RETRY_SHARE
                wake = min(max(due, trio.current_time()), self._alive_until)
                await trio.sleep_until(wake)
                has_overslept = trio.current_time() - wake > self._ttl * RETRY_SHARE
            why = f"session {self.id} could not be renewed for {self._ttl:g} s"
            if has_overslept:
                why += ", because this process was paused or busy. A longer `ttl=` outlasts that"
            self.lose(why)
        except trio.Cancelled:
            self.lose(f"session {self.id} is not renewed any more: its connection has ended")
            raise

    async def end(self) -> None:
        """End the session at the servers; after an error it ends with its TTL."""
        with trio.move_on_after(RELEASE_SECONDS, shield=True):
            try:
                await self._client.ask(Write(DestroySession(self.id)))
            except CatalogError as error:
                text = "session %(session)s ends with its TTL: %(error)s"
                log_event(INFO, "session_not_ended", text, session=self.id, error=str(error))


@asynccontextmanager
async def open_session(client: ClientContext, wanted: SessionRecord) -> AsyncIterator[LiveSession]:
    """Keep a session alive during the block.

    Args:
        client: see `ClientContext`.
        wanted: the session; its node is replaced by that of the agent.

    """
    assert wanted.ttl is not None, "without a TTL it would outlive its owner"
    info = await client.ask(Info())
    live = LiveSession(client, evolve(wanted, node=info.name), ttl=wanted.ttl)
    try:
        await live.create()
        async with background_task(client.nursery, live.keep):
            with live._revocable():  # noqa: SLF001 - this function is part of the class
                yield live
    finally:
        if not live.lost:
            await live.end()


class Held(Lease):
    """A key that a session of this program holds."""

    def __init__(self, client: ClientContext, session: LiveSession, value: bytes) -> None:
        super().__init__(client)
        self.key = ""
        """Empty until a key is reserved."""
        self.session = session
        self.value = value
        """The value that was written last."""
        self._token: FencingToken | None = None
        self._index = 0

    @property
    def token(self) -> FencingToken:
        """The fencing token: show it to the protected resource. It grows with each holder."""
        assert self._token is not None, "the key is held before the caller gets this object"
        return self._token

    @property
    def lost(self) -> str:
        """The reason for the loss of the key or of its session; empty if nothing was lost."""
        return self._lost or self.session.lost

    def _is_certain(self) -> bool:
        return super()._is_certain() and self.session._is_certain()  # noqa: SLF001 - of this module

    async def write(self, value: bytes) -> int:
        """Change the key's value; return the index of the log entry.

        Raises:
            SessionLost: another session may hold the key; its value is unchanged.

        """
        steps = (ExpectHolder(self.key, self.session.id), PutKey(self.key, value))
        applied = await self._client.ask(Write(Transaction(steps)))
        if not applied.ok:
            self.lose(f"key {self.key!r} is not held any more: {applied.detail}")
            raise SessionLost(self.lost)
        self.value = value
        return applied.index

    @asynccontextmanager
    async def _holding(self, keys: Sequence[str], query: QueryRequest[Any]) -> AsyncIterator[None]:
        """Hold one of these keys during the block; `query` reads all of them."""
        try:
            await self._acquire_any(keys, query)
            async with background_task(self._client.nursery, self._watch):
                with self._revocable():
                    yield
        finally:
            if self.key:
                await self._release()

    async def _acquire_any(self, keys: Sequence[str], query: QueryRequest[Any]) -> None:
        """Wait until this task holds one of the keys."""
        pause = self._client.pauses()
        while True:
            try:
                reply = await self._client.ask(query)
                found = reply.value if isinstance(reply.value, tuple) else (reply.value,)
                entries = {entry.key: entry for entry in found if entry is not None}
                delayed = False
                for key in self._client.random.sample(keys, len(keys)):
                    if self.session.reserve(key, entries.get(key)):
                        self.key = key
                        refusal = await self._acquire(key)
                        if refusal is None:
                            return
                        self.key = ""
                        self.session.give_back(key)
                        delayed = delayed or refusal == LOCK_DELAYED
                if delayed:
                    await trio.sleep(next(pause))
                else:
                    news = evolve(query, after=reply.index, wait=WAIT_SECONDS)
                    await self.session.wait_news(news)
            except (Unavailable, Indeterminate) as error:
                text = "still waiting for a lock: %(error)s"
                log_event(DEBUG, "lock_waits", text, error=str(error))
                await trio.sleep(next(pause))

    async def _acquire(self, key: str) -> str | None:
        """Acquire a key; return why it is not free, if so.

        After an error the outcome is unknown. Acquiring a key again has no further effect, so the
        request is repeated until there is an answer.
        """
        pause = self._client.pauses()
        while True:
            try:
                command = Acquire(key, self.value, self.session.id)
                applied: Applied = await self._client.ask(Write(command))
            except (Unavailable, Indeterminate) as error:
                text = "acquiring key %(key)s again: %(error)s"
                log_event(DEBUG, "acquire_repeated", text, key=key, error=str(error))
                await trio.sleep(next(pause))
                continue
            if applied.ok:
                (entry,) = applied.values
                assert isinstance(entry, KeyValue), "acquiring a key returns it"
                self._token, self._index = entry.token, applied.index
                return None
            if applied.refusal == UNKNOWN_SESSION:
                self.session.lose(f"session {self.session.id} has ended at the servers")
                raise SessionLost(self.session.lost)
            if applied.refusal not in (LOCKED, LOCK_DELAYED):
                raise Refused(applied)
            return applied.refusal

    async def _watch(self) -> None:
        """Detect the loss of the key, for example because another client deleted it."""
        while True:
            query = Get(
                self.key, after=self._index, wait=WAIT_SECONDS, consistency=Consistency.STALE
            )
            try:
                reply = await self._client.ask(query)
            except CatalogError:
                await trio.sleep(PAUSE_SECONDS[1])
                continue
            if reply.index > self._index:
                self._index = reply.index
                if reply.value is None or reply.value.token != self.token:
                    self.lose(f"key {self.key!r} was taken away from session {self.session.id}")
                    return

    async def _release(self) -> None:
        """Release the key; if that takes long, the block does not wait for it."""
        with trio.move_on_after(RELEASE_SECONDS, shield=True):
            await self._release_until_answered()
            return
        with suppress(RuntimeError):  # the client is closing, and ends the session
            self._client.nursery.start_soon(self._release_until_answered)

    async def _release_until_answered(self) -> None:
        """Release the key while its session lives, and only then let other tasks have it."""
        pause = self._client.pauses()
        command = Release(self.key, self.value, self.session.id)
        while not self.lost and not self.session._ended:  # noqa: SLF001 - a class of this module
            try:
                await self._client.ask(Write(command))
                break
            except CatalogError as error:
                text = "releasing key %(key)s again: %(error)s"
                log_event(DEBUG, "release_repeated", text, key=self.key, error=str(error))
                await trio.sleep(next(pause))
        self.session.give_back(self.key)
