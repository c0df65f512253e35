"""Subscriptions to services that may have instances of both kinds.

Servers send changes from their log, which has no gossip instances. So one blocking query asks the
agent which services have such instances. Those are followed by blocking lookups at the agent, and
the subscription finds the changes by comparing the results.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from random import Random
from typing import Final

import trio
from attrs import evolve

from catalog.errors import CatalogError, Unavailable
from catalog.features.services.queries import GossipServices, Lookup, answer_of
from catalog.features.services.subscription import Subscription
from catalog.features.services.values import GOSSIP, RAFT, View
from catalog.rpc.request import Ask, Consistency
from catalog.store.query import Reply
from catalog.watch.multiplexer import Transport

LOOKUP_SECONDS: Final = 5.0
"""The longest wait of a blocking lookup; its result shows that there is contact."""
WATCH_SECONDS: Final = 30.0
"""The longest wait of the blocking query. It is not repeated if no subscription is left."""
RETRY_SECONDS: Final = 1.0


class GossipNames:
    """The names of the services with gossip instances, for all subscriptions of a client."""

    def __init__(self, ask: Ask, nursery: trio.Nursery) -> None:
        self.ask = ask
        self.is_current = False
        """False if the agent did not answer the last request for the names."""
        self._nursery = nursery
        self._names: frozenset[str] | None = frozenset()
        """See `GossipServices`."""
        self._known: trio.Event | None = None
        """Set once `_names` was read; `None` while it is not kept current."""
        self._pending: dict[trio.CancelScope, str] = {}
        """The requests that wait at a server, with the names of their services."""

    async def unless_gossip(self, name: str, request: Callable[[], Awaitable[None]]) -> bool:
        """Run a request, or cancel it when a service has gossip instances; false in that case."""
        if self._uses_gossip(name):
            return False
        with trio.CancelScope() as scope:
            self._pending[scope] = name
            try:
                if self._known is None:
                    self._known = trio.Event()
                    self._nursery.start_soon(self._watch, self._known)
                if not self._known.is_set():
                    await self._known.wait()
                await request()
            finally:
                del self._pending[scope]
        return not scope.cancelled_caught

    def _uses_gossip(self, name: str) -> bool:
        return self._names is None or name.lower() in self._names

    async def _watch(self, known: trio.Event) -> None:
        after = None
        while self._pending:
            try:
                reply = await self.ask(GossipServices(after=after, wait=WATCH_SECONDS))
            except CatalogError:
                self.is_current = False
                known.set()
                await trio.sleep(RETRY_SECONDS)
                continue
            after, self.is_current = reply.index, True
            self._names = None if reply.value is None else frozenset(reply.value)
            for scope, name in self._pending.items():
                if self._uses_gossip(name):
                    scope.cancel()
            known.set()
        self._known = None


class MixedSubscription(Subscription):
    """Follows the servers' feed until the service has gossip instances, and then its lookups."""

    def __init__(
        self, name: str, transport: Transport, names: GossipNames, *, random: Random
    ) -> None:
        super().__init__(name, transport, random=random)
        self._names = names
        self._merged = False
        """True once the copy has the index of a lookup, which is not an index of the log."""
        self._is_partial = False
        """See `Reply.partial`; of the last lookup."""

    async def _request(self, after: int | None, wait: float) -> None:
        from_servers = partial(self._follow_servers, after, wait)
        if self._merged or not await self._names.unless_gossip(self.name, from_servers):
            await self._look_up(after, min(wait, LOOKUP_SECONDS))

    async def _follow_servers(self, after: int | None, wait: float) -> None:
        if after is None and not self._names.is_current:  # the servers' list might be a false one
            local = await self._names.ask(Lookup(self.name, healthy=False, replication=GOSSIP))
            self._merged = bool(local.value.instances)
        if not self._merged:
            await super()._request(after, wait)

    async def _look_up(self, after: int | None, wait: float) -> None:
        asked = trio.current_time()
        consistency = Consistency.DEFAULT if after is None else Consistency.STALE
        lookup = Lookup(self.name, healthy=False, consistency=consistency, after=after, wait=wait)
        try:
            reply = await self._names.ask(lookup)
        except Unavailable:
            if any(one.service.replication == GOSSIP for one in self._copy.rows):
                # The agent knows without any server whether these are still there.
                local = await self._names.ask(Lookup(self.name, healthy=False, replication=GOSSIP))
                self._take_lookup(evolve(local, cached=not local.partial), asked, inf)
            raise
        self._take_lookup(reply, asked + wait, reply.age)

    def _take_lookup(self, reply: Reply[View], sent: float, age: float) -> None:
        instances = answer_of(reply).instances
        if self.known and reply.cached:  # no server has answered, so its instances stay
            kept = (one for one in self._copy.rows if one.service.replication == RAFT)
            instances = (*kept, *(one for one in instances if one.service.replication != RAFT))
        elif self.known and reply.partial and not self._is_partial:
            raise Unavailable("the agent has started again, and knows only its own instances")
        self._merged, self._is_partial = True, reply.partial
        self._report(self._copy.replace(instances, reply.value.index), sent, age)
