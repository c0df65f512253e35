"""Subscriptions to services that may have instances of both kinds.

Servers send changes from their log, which has no gossip instances. So one blocking query asks the
agent which services have such instances. Those are followed by blocking lookups at the agent, and
the subscription finds the changes by comparing the results.
"""

from __future__ import annotations

from typing import Final

import trio

from catalog.errors import CatalogError
from catalog.features.gossip_services.requests import GossipServices
from catalog.features.services.queries import Lookup
from catalog.rpc.request import Ask, Consistency
from catalog.watch.multiplexer import SIGN_OF_LIFE_SECONDS, Receiver, Request, Transport
from catalog.watch.requests import Follow, News

MERGED: Final = "merged"
GOSSIP_ONLY: Final = "gossip-only"
"""Values of `News.epoch` for the result of a lookup; with the second, no server has answered."""

WATCH_SECONDS: Final = 30.0
"""The longest wait of the blocking query. It is not repeated if no subscription is left."""
RETRY_SECONDS: Final = 1.0


class MixedTransport:
    """Follows gossip services at the agent, and passes all other requests to `raft`."""

    def __init__(self, raft: Transport, ask: Ask, nursery: trio.Nursery) -> None:
        self.wait = raft.wait
        self._raft = raft
        self._ask = ask
        self._nursery = nursery
        self._names: frozenset[str] | None = frozenset()
        """See `GossipServices`."""
        self._known: trio.Event | None = None
        """Set once `_names` was read; `None` while it is not kept current."""
        self._pending: dict[trio.CancelScope, str] = {}
        """The requests that wait at a server, with the names of their services."""

    async def follow(self, request: Request, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        if not isinstance(request, Follow):
            return await self._raft.follow(request, receiver)
        if not request.merged and not self._uses_gossip(request.name):
            with trio.CancelScope() as scope:
                self._pending[scope] = request.name
                try:
                    if self._known is None:
                        self._known = trio.Event()
                        self._nursery.start_soon(self._watch, self._known)
                    if not self._known.is_set():
                        await self._known.wait()
                    return await self._raft.follow(request, receiver)
                finally:
                    del self._pending[scope]
        return await self._look_up(request, receiver)

    def current(self, receiver: Receiver) -> float:
        """See `Transport.current`."""
        return self._raft.current(receiver)

    def _uses_gossip(self, name: str) -> bool:
        return self._names is None or name in self._names

    async def _look_up(self, request: Follow, receiver: Receiver) -> None:
        asked, wait = trio.current_time(), min(request.wait, SIGN_OF_LIFE_SECONDS)
        consistency = Consistency.DEFAULT if request.after is None else Consistency.STALE
        reply = await self._ask(
            Lookup(
                request.name, healthy=False, consistency=consistency, after=request.after, wait=wait
            )
        )
        held = min(trio.current_time() - asked, wait)
        epoch = GOSSIP_ONLY if reply.cached else MERGED
        receiver(News(reply.value, reply.age, epoch, held), asked=asked)

    async def _watch(self, known: trio.Event) -> None:
        after = None
        while self._pending:
            try:
                reply = await self._ask(GossipServices(after=after, wait=WATCH_SECONDS))
            except CatalogError:
                known.set()
                await trio.sleep(RETRY_SECONDS)
                continue
            after = reply.index
            self._names = None if reply.value is None else frozenset(reply.value)
            for scope, name in self._pending.items():
                if self._uses_gossip(name):
                    scope.cancel()
            known.set()
        self._known = None
