"""Reads of services and nodes, with the instances of both kinds.

The index of a result is the sum of the servers' index and this agent's gossip index, so it changes
with either part. A read that concerns no gossip instance is the servers' answer, unchanged.

While the servers do not answer, the lookup of a gossip service has the Raft instances of its last
answer, or else it is `partial`. Lookups without any instance fail, and so do lists, because a load
balancer would drop everything that they lack.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import trio

from catalog.errors import CatalogError, NoServers, Unavailable
from catalog.node.gossip_services.results import FINDERS, union
from catalog.node.gossip_services.view import (
    EVERYTHING,
    FINGERPRINTS,
    NAMES,
    SERVICES,
    GossipView,
    Topic,
)
from catalog.features.services.queries import (
    GetNode,
    GossipServices,
    Lookup,
    ServiceQuery,
    Services,
)
from catalog.registry.services.values import GOSSIP, RAFT, View
from catalog.rpc.codec import unpacked
from catalog.rpc.request import Consistency, Handler
from catalog.unchecked import evolve_unchecked
from catalog.store.query import Reply

if TYPE_CHECKING:
    from catalog.node.running import RunningNode

READS: Final = (*FINDERS, GossipServices)

SERVERS_SECONDS: Final = {Consistency.DEFAULT: 1.0, Consistency.STALE: 0.5}
"""Time for which the lookup of a gossip service waits for the servers; DNS has one second in all.
After one timeout lookups do not wait at all, until the servers answer again."""
RETRY_SECONDS: Final = 1.0
INDEX_MAX: Final = 2**53
"""A reader with a higher index has not got it from an agent."""
REMEMBERED_MAX: Final = 1024
"""Lookups for which the servers' last answer is kept."""

NOTHING: Final[Reply[Any]] = Reply(None, 0)
"""The servers' part of a read that needs none."""
UNKNOWN: Final[Reply[Any]] = Reply(None, 0, partial=True)
"""The servers' part of a lookup that they have never answered."""
ALONE: Final = "this agent has reached none of the others since its start"


class MergedReads:
    """Answers `READS`; `servers` returns the Raft part."""

    def __init__(self, view: GossipView, servers: Handler, node: RunningNode) -> None:
        self._view = view
        self._servers = servers
        self._node = node
        self._serverless = node.config.serverless
        self._remembered: dict[Lookup, tuple[float, Reply[Any]]] = {}
        self._unavailable: set[Consistency] = set()
        """The kinds of reads that the servers do not answer at present."""

    async def read(self, request: ServiceQuery[Any]) -> Any:
        """Return the result, after waiting for a change if the request asks for that."""
        view, topic = self._view, _topic_of(request)
        if request.replication == RAFT:
            return await self._servers(request)
        if view.restoring is not None:
            await view.restoring.wait()
        if topic not in view.indexes and not self._is_local(request):
            try:
                if request.after is None and not view.indexes:
                    return await self._servers(request)  # the usual case, without any extra cost
                with view.until_change(topic):
                    return await self._servers(evolve_unchecked(request, replication=RAFT))
            except Unavailable:
                if topic not in view.indexes:  # else its first instance has arrived meanwhile
                    raise
        now, after = evolve_unchecked(request, after=None), request.after
        raft, reply = await self._raft(request), None
        with view.until_change(topic):
            reply = await self._merged(now, raft)
            if after and after < INDEX_MAX and (reply.index - after) % FINGERPRINTS == 0:
                reply = None
                with trio.move_on_after(request.wait):
                    raft = await self._wait_raft(request, raft.index)
        return _not_before(reply or await self._merged(now, raft), after)

    def _is_local(self, request: ServiceQuery[Any]) -> bool:
        return self._serverless or request.replication == GOSSIP or type(request) is GossipServices

    def _has_gossip(self, request: ServiceQuery[Any]) -> bool:
        """Return true for the lookup of a service that has gossip instances now."""
        return isinstance(request, Lookup) and bool(self._view.by_name.get(request.name.lower()))

    async def _merged(self, request: ServiceQuery[Any], raft: Reply[Any]) -> Reply[Any]:
        if type(request) is GossipServices and not self._view.by_name:
            return self._find(request)  # there is nothing to protect
        caller = await self._node.guard.caller(request)
        local = self._find(evolve_unchecked(request, caller=caller)).visible_to(caller)
        if raft.cached:  # the servers have filtered it by earlier permissions
            raft = raft.visible_to(caller)
        index = raft.index + local.index
        value = union(raft.value, local.value, near=getattr(request, "near", ""))
        if isinstance(request, Lookup):
            if self._has_gossip(request) and not (raft.value and raft.value.instances):
                index = local.index  # so it is the same at an agent that no server answers
            value = evolve_unchecked(
                value.select(healthy=request.healthy, tag=request.tag), index=index
            )
        filtered = raft.filtered or local.filtered
        reply = evolve_unchecked(raft, value=value, index=index, filtered=filtered)
        if self._view.partial and self._is_local(request) and type(request) is not GossipServices:
            return _incomplete(request, reply, ALONE)
        if raft.partial or (
            raft.cached and not raft.known_leader and not self._has_gossip(request)
        ):
            return _incomplete(request, reply, "no server answers")
        return reply

    def _find(self, request: ServiceQuery[Any]) -> Reply[Any]:
        view = self._view
        index = view.index(_topic_of(request))
        if type(request) is GossipServices:
            names = tuple(one for one in view.by_name if request.caller.may_read("service", one))
            return Reply(None if self._serverless else names, index)
        return Reply(FINDERS[type(request)](view, request), index)

    # The servers' part.

    async def _raft(self, request: ServiceQuery[Any]) -> Reply[Any]:
        """Return the servers' part as it is now, or as far as it is known."""
        waits, request = request.after is not None, evolve_unchecked(request, after=None)
        if self._is_local(request):
            return NOTHING
        if not isinstance(request, Lookup):
            return await self._ask(request)
        if not waits and not self._has_gossip(request):
            with self._view.until_change(_topic_of(request)):
                return await self._ask(request)  # as for any other Raft service
        if request.consistency not in self._unavailable and self._node.agents.servers:
            with suppress(Unavailable), trio.move_on_after(SERVERS_SECONDS[request.consistency]):
                return await self._ask(request)
        if request.consistency not in self._unavailable:
            self._unavailable.add(request.consistency)
            self._node.nursery.start_soon(self._wait_available, request)
        now = trio.current_time()
        then, last = self._remembered.get(_key_of(request), (now, UNKNOWN))
        return evolve_unchecked(last, age=last.age + now - then, known_leader=False, cached=True)

    async def _wait_raft(self, request: ServiceQuery[Any], after: int | None) -> Reply[Any]:
        """Return the servers' part once they answer with an index above `after`."""
        if self._is_local(request):
            await trio.sleep_forever()
        while True:
            with suppress(Unavailable):
                return await self._ask(evolve_unchecked(request, after=after))
            await trio.sleep(RETRY_SECONDS)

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
            _, last = self._remembered.pop(key, (0.0, UNKNOWN))
            if last.value and last.value.instances and not reply.value.instances:
                self._view.touch({_topic_of(request): 0})  # the index loses the servers' part
            self._remembered[key] = trio.current_time(), reply
            if len(self._remembered) > REMEMBERED_MAX:
                del self._remembered[next(iter(self._remembered))]
        return reply


def _incomplete(request: ServiceQuery[Any], reply: Reply[Any], why: str) -> Reply[Any]:
    """Mark a result that may lack values; raise `NoServers` if it would mislead its reader."""
    found = reply.value.instances if isinstance(request, Lookup) else reply.value
    if found and isinstance(request, Lookup | GetNode):
        return evolve_unchecked(reply, known_leader=False, partial=True)
    raise NoServers(f"the result is not known, because {why}; try again later")


def _not_before(reply: Reply[Any], after: int | None) -> Reply[Any]:
    """Raise the index to that which another agent gave the reader; its fingerprint stays."""
    if after is None or not reply.index < after < INDEX_MAX:
        return reply
    index = after + (reply.index - after) % FINGERPRINTS
    if isinstance(reply.value, View):
        reply = evolve_unchecked(reply, value=evolve_unchecked(reply.value, index=index))
    return evolve_unchecked(reply, index=index)


def _topic_of(request: ServiceQuery[Any]) -> Topic:
    if type(request) is Lookup:
        return "service", request.name.lower()
    if type(request) is GossipServices:
        return NAMES
    return SERVICES if type(request) is Services else EVERYTHING


def _key_of(request: Lookup) -> Lookup:
    """Return the lookups' common key for one service, order, node filter and token."""
    return Lookup(
        request.name, near=request.near, node_meta=request.node_meta, acl_token=request.acl_token
    )
