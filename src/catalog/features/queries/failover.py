"""Execution of prepared queries, with failover to other data centres.

If a query finds no instance in its own data centre, others are asked one after the other until one
has an instance. They receive the query itself, and need not know it.

A query that waits for a change only waits for changes in its own data centre.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio
from attrs import evolve

from catalog import (
    HIDDEN,
    Ask,
    CatalogError,
    Handler,
    Part,
    Reply,
    Request,
    answers,
    evolve_unchecked,
    unpacked,
)
from catalog.features.queries.requests import ExecuteQuery, RunQuery
from catalog.features.queries.table import QUERY_TABLE
from catalog.features.queries.values import Failover, QueryResult
from catalog.wan.requests import Datacenter, Datacenters

if TYPE_CHECKING:
    from catalog import RunningNode, RunningServer


log = logging.getLogger("catalog")

T = TypeVar("T")

TRY_SECONDS_MAX: Final = 2.0
"""Limit for the answer of one data centre: several round trips around half the world."""


async def execute(
    request: ExecuteQuery,
    *,
    here: Ask,
    anywhere: Ask,
    datacenter: str,
    random: Random,
    token_of: Callable[[str], str] = lambda _query: "",
) -> Reply[QueryResult | None]:
    """Execute a prepared query.

    Args:
        request: the query; its consistency applies in all data centres.
        here: sends requests to the servers of this data centre.
        anywhere: sends requests to the data centre that they name.
        datacenter: the name of this data centre.
        random: shuffles the instances unless they are sorted by distance.
        token_of: returns the token of the query with an ID, which results do not contain.

    """
    reply: Reply[QueryResult | None] = await here(request)
    if reply.value is None:
        return reply
    result = evolve(reply.value, datacenter=datacenter)
    failover = result.query.service.failover
    if not result.instances and failover != Failover():
        known = await _soon(anywhere, Datacenters()) or ()
        there = RunQuery(
            result.query.service,
            consistency=request.consistency,
            max_stale=request.max_stale,
            acl_token=token_of(result.query.id) or request.acl_token,
        )
        for tried, name in enumerate(candidates(failover, known, datacenter), 1):
            result = evolve(result, failovers=tried)
            found = await _soon(anywhere, evolve(there, datacenter=name))
            if found is not None and found.value:
                result = evolve(result, instances=found.value, near="", datacenter=name)
                reply = evolve(reply, age=found.age, known_leader=found.known_leader)
                break
    if not result.near:
        mixed = random.sample(result.instances, len(result.instances))
        result = evolve(result, instances=tuple(mixed))
    return evolve(reply, value=result)


def candidates(failover: Failover, known: Iterable[Datacenter], here: str) -> list[str]:
    """Return the data centres to ask, in order.

    Args:
        failover: the settings of the query.
        known: all data centres, the nearest first.
        here: the data centre that has no instance.

    """
    others = {one.name: one for one in known if one.name != here}
    wanted = [*list(others)[: failover.nearest_n], *failover.datacenters]
    return [name for name in dict.fromkeys(wanted) if name in others and _lives(others[name])]


def _lives(datacenter: Datacenter) -> bool:
    """Return whether a server there is alive: waiting for failed ones takes the whole time."""
    return any(server.member.health.alive for server in datacenter.servers)


async def _soon(ask: Ask, request: Request[T]) -> T | None:
    """Return the result of a request; `None`: there is none in time."""
    try:
        with trio.fail_after(TRY_SECONDS_MAX):
            return await ask(request)
    except (CatalogError, trio.TooSlowError) as error:
        where = request.datacenter or "here"
        log.info("a prepared query goes on without an answer from %s: %s", where, error)
        return None


class QueryExecution(Part):
    """Executes prepared queries; a server can also ask other data centres."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:
        """Add failover to `ExecuteQuery`."""
        return partial(self._execute, route) if kind is ExecuteQuery else route

    async def _execute(self, route: Handler, request: ExecuteQuery) -> Any:
        node = self._node
        if not request.agent and not request.datacenter:  # coordinates are local to a data centre
            request = evolve(request, agent=node.name)
        if not node.config.server or node.is_elsewhere(request):
            return await route(request)

        async def here(one: Request[Any]) -> Any:
            return unpacked(await route(one))

        return await execute(
            request,
            here=here,
            anywhere=node.relay,
            token_of=self._token_of,
            datacenter=node.config.datacenter,
            random=node.random,
        )

    def _token_of(self, query_id: str) -> str:
        server = self._node.server
        query = None if server is None else server.db[QUERY_TABLE].get(query_id)
        return "" if query is None else query.token


class QueryPermissions(Part):
    """Executes a query with the permissions of its own token, if it has one."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server

    @answers(ExecuteQuery)
    async def execute(self, request: ExecuteQuery) -> Reply[QueryResult | None]:
        """Return the instances that the token may read, and never the token itself."""
        reply: Reply[QueryResult | None] = await self._server.replica.read(request)
        if reply.value is None:
            return reply
        query, reader = reply.value.query, request.caller
        if query.token:
            reader = await self._server.node.guard.caller(evolve(request, acl_token=query.token))
            query = evolve_unchecked(query, token=HIDDEN)
        result = evolve_unchecked(
            reply.value, query=query, instances=reader.visible(reply.value.instances)
        )
        return evolve_unchecked(reply, value=result, filtered=reader.filtered)
