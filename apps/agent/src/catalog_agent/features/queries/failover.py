"""Execution of prepared queries, with failover to other data centres.

If a query finds no instance in its own data centre, others are asked one after the other until one
has an instance. They receive the query itself, and need not know it. If none has one, and one of
them could not be asked, the query fails: an empty result would say that there is no instance.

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

from catalog import CatalogError, Reply
from catalog.members import MemberHealth
from catalog.errors import NoPath
from catalog.extend import HIDDEN, Ask, Handler, Part, Request, answers
from catalog.rpc.codec import unpacked
from catalog.unchecked import evolve_unchecked
from catalog.wan.requests import Datacenter, Datacenters
from catalog_agent.features.queries.requests import ExecuteQuery, RunQuery
from catalog_agent.features.queries.table import QUERY_TABLE
from catalog_agent.features.queries.values import Failover, QueryResult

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

    Raises:
        NoPath: no instance was found, and a data centre that may have one did not answer.

    """
    reply: Reply[QueryResult | None] = await here(request)
    if reply.value is None:
        return reply
    result = evolve(reply.value, datacenter=datacenter)
    failover = result.query.service.failover
    if not result.instances and failover != Failover():
        there = RunQuery(
            result.query.service,
            consistency=request.consistency,
            max_stale=request.max_stale,
            acl_token=token_of(result.query.id) or request.acl_token,
        )
        reply = await _fail_over(evolve(reply, value=result), there, anywhere)
        assert reply.value is not None, "the query exists"
        result = reply.value
    if not result.near:
        mixed = random.sample(result.instances, len(result.instances))
        result = evolve(result, instances=tuple(mixed))
    return evolve(reply, value=result)


async def _fail_over(local: Reply[Any], there: RunQuery, ask: Ask) -> Reply[Any]:
    """Return the local reply with the instances of the first other data centre that has any."""
    result, failover, filtered = local.value, there.service.failover, local.filtered
    known = await _soon(ask, Datacenters())
    if known is None:
        raise NoPath("the query has no local instance, and the other data centres are not known")
    away = [one.name for one in _wanted(failover, known, result.datacenter) if _has_failed(one)]
    for tried, name in enumerate(candidates(failover, known, result.datacenter), 1):
        result = evolve(result, failovers=tried)
        found = await _soon(ask, evolve(there, datacenter=name))
        if found is None:
            away.append(name)
        elif found.value:
            result = evolve(result, instances=found.value, near="", datacenter=name)
            return evolve(found, value=result, index=local.index)
        else:
            filtered |= found.filtered
    if away:
        raise NoPath(
            f"it is not known whether the query has an instance, because there is no answer from "
            f"{', '.join(away)}; try again later"
        )
    return evolve(local, value=result, filtered=filtered)


def candidates(failover: Failover, known: Iterable[Datacenter], here: str) -> list[str]:
    """Return the data centres to ask, in order.

    Args:
        failover: the settings of the query.
        known: all data centres, the nearest first.
        here: the data centre that has no instance.

    """
    return [one.name for one in _wanted(failover, known, here) if _lives(one)]


def _wanted(failover: Failover, known: Iterable[Datacenter], here: str) -> list[Datacenter]:
    others = {one.name: one for one in known if one.name != here}
    wanted = [*list(others)[: failover.nearest_n], *failover.datacenters]
    return [others[name] for name in dict.fromkeys(wanted) if name in others]


def _has_failed(datacenter: Datacenter) -> bool:
    """Return whether no server there is alive, although not all of them have left."""
    healths = [server.member.health for server in datacenter.servers]
    return MemberHealth.FAILED in healths and not _lives(datacenter)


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
        reader.disclose()
        result = evolve_unchecked(
            reply.value, query=query, instances=reader.visible(reply.value.instances)
        )
        return evolve_unchecked(reply, value=result, filtered=reader.filtered)
