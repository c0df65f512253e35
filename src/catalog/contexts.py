"""Async context managers for subscriptions, registrations, sessions, locks and elections.

    async with catalog.registered(Service("web", port=8080)):
        async with catalog.lock("jobs/nightly") as held:
            await storage.write(data, fence=held.token.lock_index)

However a block ends, also if it is cancelled, its registration or lock is released within a few
seconds. A session or lock that is lost earlier cancels its block and raises `SessionLost`; see
`catalog.features.kv.locks`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import cached_property, partial
from time import time_ns
from typing import Any, TypedDict, TypeVar, Unpack, overload
from uuid import uuid4

import trio

from catalog.client import Registry
from catalog.errors import CatalogError, Indeterminate, NotRegistered, Unavailable
from catalog.features.kv.locks import ClientContext, Held, LiveSession, open_session
from catalog.features.kv.queries import Get
from catalog.features.kv.subscription import KeySubscription
from catalog.features.kv.table import KEY_TABLE
from catalog.features.local.requests import Deregister, Hold, Register
from catalog.features.services.mixed import GossipNames, MixedSubscription
from catalog.features.services.subscription import Subscription
from catalog.features.services.values import Service
from catalog.features.sessions.values import Behaviour, Session
from catalog.rpc.request import Consistency
from catalog.store.content import PREFIX, BaseTable
from catalog.watch.subscriptions import Subscribing, TableSubscription
from quorumkit.backoff import pauses
from quorumkit.nursery import background_task

log = logging.getLogger("catalog")

T = TypeVar("T")


DEREGISTER_SECONDS = 2.0
"""The timeout for deregistering at the end of `registered`. The agent then continues alone."""
REGISTER_PAUSE_SECONDS = (0.25, 5.0)
"""The first and the longest pause between attempts to register again."""
HOLD_PAUSE_SECONDS = (0.25, 0.5)
"""The range of the pause after a registration has lost its connection to the agent."""
SESSION_SECONDS = 15.0
"""The default of a session's TTL and lock-delay."""


class SessionSettings(TypedDict, total=False):
    """The settings of a lock's session; see `ContextManagers.session`."""

    ttl: float
    lock_delay: float
    behaviour: Behaviour
    service_checks: Sequence[str]


class ContextManagers(Registry):
    """The context managers of a `Catalog`."""

    @cached_property
    def _gossip_names(self) -> GossipNames:
        return GossipNames(self.ask, self.nursery)

    @overload
    def subscribe(self, name: str) -> Subscribing[Subscription]: ...
    @overload
    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> Subscribing[TableSubscription[T]]: ...
    def subscribe(
        self, name: str | BaseTable[Any, Any], index: str = "", value: str = ""
    ) -> Subscribing[Any]:
        """Follow a service: first all its instances, then each change.

        async with catalog.subscribe("web") as web:
            async for news in web:  # a View, then Changes
                print(web.view.select(healthy=True))

        After a lost connection the subscription continues with another server, without a gap. Until
        then `web.view` still answers, and `web.age` says how old it is. No block is needed for the
        changes alone: `async for news in catalog.subscribe("web")`.

        With a table in place of the name, see `Registry.subscribe`.
        """
        if isinstance(name, BaseTable):
            return super().subscribe(name, index, value)
        one = MixedSubscription(name, self._transport, self._gossip_names, random=self.random)
        return Subscribing(one, self.nursery)

    def subscribe_keys(self, prefix: str = "") -> Subscribing[KeySubscription]:
        """Follow the keys under a prefix: first all of them, then each change.

        async with catalog.subscribe_keys("config/") as config:
            async for news in config:  # a tuple of KeyValues, then KeyChanges
                print(config.view)

        After a lost connection it continues without a gap. Of several changes of a key since the
        last answer only the last one is reported.
        """
        one = KeySubscription(KEY_TABLE, PREFIX, prefix, self._transport, random=self.random)
        return Subscribing(one, self.nursery)

    @asynccontextmanager
    async def registered(self, service: Service) -> AsyncIterator[int]:
        """Register a service during the block.

        Several processes may register the same ID, such as the workers of a web server, or an old
        and a new release. The service stays until the last of their blocks ends, and has the
        definition of the newest one that is left. A process that is killed counts as ended. The
        registration is repeated after a restart of the agent.

        Leaving takes two seconds at most. If the agent cannot be reached then, or if the last
        process is killed, the service stays registered: a TTL check with
        `deregister_critical_after` removes it.
        """
        owner = f"{time_ns():020}-{uuid4().hex[:8]}"
        request = Register(service, keep=self.is_remote, owner=owner)
        refused = False
        try:
            async with background_task(self.nursery, partial(self._hold, request)):
                try:
                    index = await self.ask(request)
                except ValueError:
                    refused = True  # after any other error the agent may have it, and would keep it
                    raise
                yield index
        finally:
            if not refused:
                await self._deregister(service.id, owner)

    async def _hold(self, request: Register) -> None:
        """Show the agent that this process lives; register again after each lost connection."""
        hold = Hold(request.service.id, request.owner)
        with suppress(CatalogError, ValueError):
            await self.ask(hold)
        while True:
            await trio.sleep(self.random.uniform(*HOLD_PAUSE_SECONDS))
            async with background_task(self.nursery, partial(self._register_again, request)):
                with suppress(CatalogError, ValueError):
                    await self.ask(hold)

    async def _register_again(self, request: Register) -> None:
        pause = pauses(*REGISTER_PAUSE_SECONDS, self.random)
        while True:
            try:
                await self.ask(request)
            except (CatalogError, ValueError) as error:
                log.info("service %r is not registered yet: %s", request.service.id, error)
                await trio.sleep(next(pause))
            else:
                return

    async def _deregister(self, service_id: str, owner: str) -> None:
        with (
            trio.move_on_after(DEREGISTER_SECONDS, shield=True),
            # Another client removed it, or the agent will remove it shortly.
            suppress(NotRegistered, Unavailable, Indeterminate),
        ):
            await self.ask(Deregister(service_id, owner=owner))

    def session(
        self,
        name: str = "",
        *,
        ttl: float = SESSION_SECONDS,
        lock_delay: float = SESSION_SECONDS,
        behaviour: Behaviour = Behaviour.RELEASE,
        service_checks: Sequence[str] = (),
    ) -> AbstractAsyncContextManager[LiveSession]:
        """Keep a session alive during the block.

        Args:
            name: shown to users.
            ttl: seconds without a renewal after which the session may end; it ends before twice
                that time.
            lock_delay: seconds for which no session can acquire the keys of a session that was
                lost.
            behaviour: what happens to the session's keys at its end.
            service_checks: IDs of checks on the agent's node. The session ends when one of them
                becomes critical, which is sooner than its TTL if a process is killed.

        Raises:
            SessionLost: the session ended before the block, which was cancelled.
            Refused: one of the checks is unknown or critical.

        """
        wanted = Session(
            str(uuid4()), "?", name, behaviour, ttl, lock_delay, service_checks=service_checks
        )
        return open_session(ClientContext(self.ask, self.nursery, self.random), wanted)

    @asynccontextmanager
    async def lock(
        self,
        key: str,
        value: bytes = b"",
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Hold a key during the block, with a new session; wait until the key is free.

        async with catalog.lock("jobs/nightly") as held:
            await storage.write(data, fence=held.token.lock_index)

        The wait has no limit: use trio's. To hold several keys at once, open one `session` and use
        its `lock`. The arguments are those of `session`.

        Raises:
            SessionLost: the lock was lost before the end of the block, which was cancelled.

        """
        async with (
            self.session(f"lock {key}", **session) as live,
            live.lock(key, value) as held,
        ):
            yield held

    @asynccontextmanager
    async def semaphore(
        self,
        prefix: str,
        limit: int,
        value: bytes = b"",
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Hold one of the keys `prefix/0` to `prefix/limit-1`: at most `limit` blocks at a time.

        All users of a prefix must give the same limit. Otherwise as `lock`, with a fencing token
        for each key.
        """
        async with (
            self.session(f"semaphore {prefix}", **session) as live,
            live.slot(prefix, limit, value) as held,
        ):
            yield held

    @asynccontextmanager
    async def elected(
        self,
        name: str,
        value: bytes | None = None,
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Wait to be elected, and lead during the block; `name` is a key.

        `value` identifies the leader to others (see `leader`); by default it is the agent's name.
        Otherwise as `lock`: `SessionLost` means that leadership was lost.
        """
        async with self.session(f"election {name}", **session) as live:
            who = live.session.node.encode() if value is None else value
            async with live.lock(name, who) as held:
                yield held

    async def leader(
        self, name: str, *, consistency: Consistency = Consistency.DEFAULT
    ) -> bytes | None:
        """Return the value of an election's leader, or `None` if there is none."""
        found = (await self.ask(Get(name, consistency=consistency))).value
        return found.value if found is not None and found.session else None
