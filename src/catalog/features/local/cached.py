"""Copies of services at an agent, for lookups that accept a cached result (`Lookup.max_age`).

The first such lookup goes to a server, and starts a subscription. From then on the agent answers by
itself as long as its copy is current enough. When no server responds, it answers however old the
copy is: the result says so (`Reply.cached`, `Reply.age`), and the caller decides.

A copy ends `IDLE_SECONDS` after its last lookup. If there are too many, the one that was used least
recently ends first.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias

import trio
from attrs import define, evolve

from catalog.errors import CatalogError, PermissionDenied, Unavailable
from catalog.features.services.mixed import GossipNames, MixedSubscription
from catalog.features.services.queries import Lookup
from catalog.features.services.subscription import Subscription
from catalog.features.services.values import View
from catalog.rpc.request import Ask, Request
from catalog.store.query import Reply
from catalog.watch.multiplexer import Direct, Multiplexer
from quorumkit.nursery import background_task

Key: TypeAlias = tuple[str, str, str]
"""Data centre, name of the service, and token."""

COPIES_MAX: Final = 512
RETRY_SECONDS: Final = 10.0
"""The interval for checking whether an idle copy can be dropped."""
IDLE_SECONDS: Final = 600.0
"""Time after the last lookup at which a copy ends."""
FIRST_COPY_SECONDS: Final = 0.25
"""The first lookup waits up to this long for the copy, so that the second one finds it."""


@define
class Copy:
    """A service with the task that keeps it current."""

    subscription: Subscription
    scope: trio.CancelScope
    used: float = 0.0
    """Time of the last lookup."""


class LookupCache:
    """The copies of an agent."""

    def __init__(
        self,
        ask: Ask,
        nursery: trio.Nursery,
        random: Random,
        *,
        copies_max: int = COPIES_MAX,
        authorized: bool = False,
    ) -> None:
        """Create the cache; `authorized`: there is access control, so each token has its copies."""
        self._ask = ask
        self._nursery = nursery
        self._random = random
        self._copies_max = copies_max
        self._authorized = authorized
        self._copies: dict[Key, Copy] = {}
        """The copies, least recently used first."""
        self._transport = Multiplexer(ask, nursery)

    async def lookup(self, request: Lookup) -> Reply[View]:
        """Answer a lookup from a copy, or by a server.

        Raises:
            Unavailable: no server responds, and there is no copy.

        """
        assert request.max_age is not None, "it accepts a cached result"
        if request.near or request.node_meta or request.after is not None:
            return await self._uncached(request)
        key = (request.datacenter, request.name, request.acl_token)
        is_first, mine = key not in self._copies, self._copy(key)
        if mine.known and (mine.age <= request.max_age or not mine.connected):
            await trio.lowlevel.checkpoint()
            return _answer(mine, request)
        try:
            reply = await self._uncached(request)
        except Unavailable:
            if not mine.known:
                raise
            return _answer(mine, request)
        if is_first and not mine.known:
            with trio.move_on_after(FIRST_COPY_SECONDS), suppress(CatalogError, ValueError):
                await anext(mine, None)
        return reply

    async def _uncached(self, request: Lookup) -> Reply[View]:
        reply: Reply[View] = await self._ask(evolve(request, max_age=None))
        return reply

    def _copy(self, key: Key) -> Subscription:
        """Return a copy for another `IDLE_SECONDS`; start it if there is none."""
        copy = self._copies.pop(key, None)
        if copy is None:
            if len(self._copies) >= self._copies_max:
                self._copies.pop(next(iter(self._copies))).scope.cancel()
            copy = Copy(self._subscribe(key), trio.CancelScope())
            self._nursery.start_soon(self._follow, key, copy)
        copy.used = trio.current_time()
        self._copies[key] = copy
        return copy.subscription

    def _subscribe(self, key: Key) -> Subscription:
        (datacenter, name, _), ask = key, partial(self._ask_for, key)
        if datacenter:  # the gossip instances of this data centre are added by the caller
            names = GossipNames(ask, self._nursery)
            return MixedSubscription(name, Direct(ask), names, random=self._random)
        transport = Direct(ask) if self._authorized else self._transport
        return Subscription(name, transport, random=self._random)

    async def _ask_for(self, key: Key, request: Request[Any]) -> Any:
        """Send a request for a copy; without permission for the service the copy ends."""
        datacenter, _, token = key
        try:
            return await self._ask(evolve(request, datacenter=datacenter, acl_token=token))
        except PermissionDenied:
            if (copy := self._copies.pop(key, None)) is not None:
                copy.scope.cancel()
            raise

    async def _follow(self, key: Key, copy: Copy) -> None:
        """Keep a copy current until it is idle; without a server it is worth keeping."""
        with copy.scope:
            async with background_task(self._nursery, copy.subscription.run):
                idle = 0.0
                while idle < IDLE_SECONDS or not copy.subscription.connected:
                    await trio.sleep(max(IDLE_SECONDS - idle, RETRY_SECONDS))
                    idle = trio.current_time() - copy.used
        if self._copies.get(key) is copy:
            del self._copies[key]


def _answer(copy: Subscription, request: Lookup) -> Reply[View]:
    view = copy.lookup(healthy=request.healthy, tag=request.tag)
    return Reply(view, view.index, copy.age, known_leader=copy.connected, cached=True)
