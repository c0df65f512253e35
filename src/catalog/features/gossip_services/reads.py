"""Reads of services and nodes, with the instances of both kinds.

The index of a result is the sum of the servers' index and this agent's gossip index, so it changes
with either part. A read that concerns no gossip instance is the servers' answer, unchanged.

A lookup of a gossip service never fails for lack of servers: it then has the Raft instances of its
last answer. Lists do fail, because a load balancer would drop every service that they lack.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import trio

from catalog import (
    CatalogError,
    Consistency,
    Guard,
    Handler,
    Reply,
    Unavailable,
    evolve_unchecked,
    unpacked,
)
from catalog.features.gossip_services.results import FINDERS, union
from catalog.features.gossip_services.view import EVERYTHING, NAMES, SERVICES, GossipView, Topic
from catalog.features.services.queries import GossipServices, Lookup, ServiceQuery, Services
from catalog.features.services.values import GOSSIP, RAFT

READS: Final = (*FINDERS, GossipServices)

SERVERS_SECONDS: Final = 1.0
"""Time for which the lookup of a gossip service waits for the servers. After one timeout lookups do
not wait at all, until the servers answer again."""
REMEMBERED_MAX: Final = 1024
"""Lookups for which the servers' last answer is kept."""

NOTHING: Final[Reply[Any]] = Reply(None, 0, known_leader=False)


class MergedReads:
    """Answers `READS`; `servers` returns the Raft part, and `guard` applies access control."""

    def __init__(
        self,
        view: GossipView,
        servers: Handler,
        guard: Guard,
        nursery: trio.Nursery,
        *,
        serverless: bool,
    ) -> None:
        self._view = view
        self._servers = servers
        self._guard = guard
        self._nursery = nursery
        self._serverless = serverless
        self._remembered: dict[Lookup, tuple[float, Reply[Any]]] = {}
        self._unavailable: set[Consistency] = set()
        """The kinds of reads that the servers do not answer at present."""

    async def read(self, request: ServiceQuery[Any]) -> Any:
        """Return the result, after waiting for a change if the request asks for that."""
        view, topic = self._view, _topic_of(request)
        if request.replication == RAFT:
            return await self._servers(request)
        if topic not in view.indexes and not self._is_local(request):
            try:
                if request.after is None and not view.indexes:
                    return await self._servers(request)  # the usual case, without any extra cost
                with view.until_change(topic):
                    return await self._servers(evolve_unchecked(request, replication=RAFT))
            except Unavailable:
                if topic not in view.indexes:  # else its first instance has arrived meanwhile
                    raise
        now = evolve_unchecked(request, after=None)
        raft = await self._raft(now)
        with view.until_change(topic):
            reply = await self._merged(now, raft)
            if reply.index != request.after:
                return reply
            with trio.move_on_after(request.wait):
                raft = await self._wait_raft(request, raft.index)
        return await self._merged(now, raft)

    def _is_local(self, request: ServiceQuery[Any]) -> bool:
        return self._serverless or request.replication == GOSSIP or type(request) is GossipServices

    async def _merged(self, request: ServiceQuery[Any], raft: Reply[Any]) -> Reply[Any]:
        if type(request) is GossipServices and not self._view.by_name:
            return self._find(request)  # there is nothing to protect
        caller = await self._guard.caller(request)
        local = self._find(evolve_unchecked(request, caller=caller)).visible_to(caller)
        index = raft.index + local.index
        value = union(raft.value, local.value, near=getattr(request, "near", ""))
        if isinstance(request, Lookup):
            value = evolve_unchecked(
                value.select(healthy=request.healthy, tag=request.tag), index=index
            )
        return evolve_unchecked(
            raft, value=value, index=index, filtered=raft.filtered or local.filtered
        )

    def _find(self, request: ServiceQuery[Any]) -> Reply[Any]:
        view = self._view
        index = view.indexes.get(_topic_of(request), 1)
        if type(request) is GossipServices:
            names = tuple(one for one in view.by_name if request.caller.may_read("service", one))
            return Reply(None if self._serverless else names, index)
        return Reply(FINDERS[type(request)](view, request), index)

    # The servers' part.

    async def _raft(self, request: ServiceQuery[Any]) -> Reply[Any]:
        if self._is_local(request):
            return NOTHING
        if not isinstance(request, Lookup):
            return await self._ask(request)
        if request.consistency not in self._unavailable:
            with suppress(Unavailable), trio.move_on_after(SERVERS_SECONDS):
                return await self._ask(request)
        if request.consistency not in self._unavailable:
            self._unavailable.add(request.consistency)
            self._nursery.start_soon(self._wait_available, request)
        now = trio.current_time()
        then, last = self._remembered.get(_key_of(request), (now, NOTHING))
        return evolve_unchecked(last, age=last.age + now - then, known_leader=False, cached=True)

    async def _wait_raft(self, request: ServiceQuery[Any], after: int | None) -> Reply[Any]:
        """Return the servers' part once they answer with an index above `after`."""
        if self._is_local(request):
            await trio.sleep_forever()
        while True:
            with suppress(Unavailable):
                return await self._ask(evolve_unchecked(request, after=after))
            await trio.sleep(SERVERS_SECONDS)

    async def _wait_available(self, request: Lookup) -> None:
        with suppress(CatalogError, ValueError):  # a refusal is an answer, too
            await self._wait_raft(request, None)
        self._unavailable.discard(request.consistency)

    async def _ask(self, request: ServiceQuery[Any]) -> Reply[Any]:
        if isinstance(request, Lookup):  # so that one remembered answer serves all lookups
            request = evolve_unchecked(request, healthy=False, tag=None)
        reply: Reply[Any] = unpacked(
            await self._servers(evolve_unchecked(request, replication=RAFT))
        )
        if isinstance(request, Lookup):
            key = _key_of(request)
            self._remembered.pop(key, None)
            self._remembered[key] = trio.current_time(), reply
            if len(self._remembered) > REMEMBERED_MAX:
                del self._remembered[next(iter(self._remembered))]
        return reply


def _topic_of(request: ServiceQuery[Any]) -> Topic:
    if type(request) is Lookup:
        return "service", request.name
    if type(request) is GossipServices:
        return NAMES
    return SERVICES if type(request) is Services else EVERYTHING


def _key_of(request: Lookup) -> Lookup:
    """Return the lookups' common key for one service, order, node filter and token."""
    return Lookup(
        request.name, near=request.near, node_meta=request.node_meta, acl_token=request.acl_token
    )
