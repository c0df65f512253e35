"""Execution of prepared queries, with failover to other data centres.

If a query finds no local instance, other data centres are tried in turn until one has an instance.
They receive the full query, so they need not store it. If none has an instance and at least one was
unreachable, the query fails, because an empty result would claim that no instance exists.

A blocking query waits only for changes in its own data centre.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias, TypeVar

import trio
from attrs import evolve

from catalog import (
    READ,
    Caller,
    Denied,
    Instance,
    MemberHealth,
    Need,
    NoPath,
    QuorumError,
    ReadOptions,
    Reply,
    needs,
    offered,
)
from catalog.lowlevel import HIDDEN, RunningNode, evolve_unchecked
from catalog.operator import Datacenter
from catalog_agent.features.queries.part import Queries
from catalog_agent.features.queries.values import Failover, PreparedQuery, QueryResult, QueryService
from catalog_agent.features.server_calls import ServerCalls

log = logging.getLogger("catalog")

T = TypeVar("T")
ListDatacenters: TypeAlias = Callable[[], Awaitable[tuple[Datacenter, ...]]]
RunThere: TypeAlias = Callable[[str], Awaitable[Reply[tuple[Instance, ...]]]]
"""Returns the instances that a query selects in the data centre with this name."""

TRY_SECONDS_MAX: Final = 2.0
"""Limit for the answer of one data centre: several round trips around half the world."""


class QueryExecution:
    """Executes prepared queries on a server, because only servers can read their tokens."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._calls = ServerCalls(node)

    @offered(any_datacenter=True)
    @needs()
    async def execute(
        self,
        caller: Caller,
        name: str,
        options: ReadOptions = ReadOptions(),  # noqa: B008 - it is frozen
        *,
        near: str = "",
        address: str = "",
        agent: str = "",
        forward: bool = True,
    ) -> Reply[QueryResult | None]:
        """Execute a query with its own token, or with the caller's if it has none.

        Args:
            caller: see `offered`.
            name: an ID, a name, or a name that a template matches. Without a match, the value of
                the reply is `None`.
            options: the read options, whose consistency mode applies in every data centre.
            near: a node that overrides the query's own `near`.
            address: the address of the node that `_ip` refers to.
            agent: the node that `_agent` refers to; by default the agent that answers.
            forward: false if an agent has already forwarded the call.

        Raises:
            NoPath: no instance was found, and a data centre that may have one did not answer.

        """
        node = self._node
        order = {"near": near, "address": address, "agent": agent or node.name}
        if node.server is None:
            method = QueryExecution.execute
            answer: Reply[QueryResult | None] = await self._calls.ask(
                caller, method, name, options, forward=forward, **order
            )
            return answer
        reply = await node.server.servers.query(options, Queries.select, name, **order)
        if reply.value is None:
            return reply
        query = reply.value.query
        reader = caller
        if query.token:
            reader = await node.access.caller(query.token)
            query = evolve_unchecked(query, token=HIDDEN)
        reader.disclose()
        shown = reader.visible(reply.value.instances) or ()
        assert node.lookups is not None, "a registry with queries has services"
        may_discover = await node.lookups.may_discover(reader, query.service.service)
        result = QueryResult(query, shown, reply.value.near, node.config.datacenter)
        servers = node.servers.with_token(reader.token)
        at_once = ReadOptions(options.consistency, max_stale=options.max_stale)
        final = await complete(
            evolve_unchecked(reply, value=result, filtered=reader.filtered or not may_discover),
            partial(node.wan.datacenters, caller),
            lambda there: servers.at(there).query(at_once, Queries.run, query.service),
            node.random,
        )
        if (query.name or query.is_template) and not caller.may(Need("query", READ, query.name)):
            return evolve(final, value=evolve(final.value, query=_query_summary(query)))
        return final


def _query_summary(query: PreparedQuery) -> PreparedQuery:
    """Return only what Consul's response shows of a query: its service and its DNS TTL."""
    service = QueryService(query.service.service)
    token = query.token and HIDDEN
    return PreparedQuery(HIDDEN, service, dns_ttl=query.dns_ttl, token=token)


def result_of(reply: Reply[QueryResult | None]) -> QueryResult | None:
    """Return the result of a query; raise `Denied` if all instances are hidden."""
    result = reply.value
    if reply.filtered and result is not None and not result.instances:
        raise Denied(
            "Permission denied: the token may not read the instances of this query; it needs "
            "'service:read' on their name, and 'node:read' on their nodes"
        )
    return result


async def complete(
    reply: Reply[Any], datacenters: ListDatacenters, run: RunThere, random: Random
) -> Reply[Any]:
    """Fail over if the local result is empty, and shuffle the instances unless they are sorted."""
    if not reply.value.instances and reply.value.query.service.failover != Failover():
        reply = await _fail_over(reply, datacenters, run)
    if (result := reply.value).near:
        return reply
    mixed = random.sample(result.instances, len(result.instances))
    return evolve(reply, value=evolve(result, instances=tuple(mixed)))


async def _fail_over(local: Reply[Any], datacenters: ListDatacenters, run: RunThere) -> Reply[Any]:
    """Return the local reply with the instances of the first other data centre that has any."""
    result = local.value
    failover = local.value.query.service.failover
    filtered = local.filtered
    known = await _with_timeout("here", datacenters)
    if known is None:
        raise NoPath("the query has no local instance, and the other data centres are not known")
    away = [
        datacenter.name
        for datacenter in _failover_targets(failover, known, result.datacenter)
        if _has_failed(datacenter)
    ]
    for tried, name in enumerate(candidates(failover, known, result.datacenter), 1):
        result = evolve(result, failovers=tried)
        found = await _with_timeout(name, partial(run, name))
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
    return [
        datacenter.name
        for datacenter in _failover_targets(failover, known, here)
        if _has_alive_server(datacenter)
    ]


def _failover_targets(
    failover: Failover, known: Iterable[Datacenter], here: str
) -> list[Datacenter]:
    others = {datacenter.name: datacenter for datacenter in known if datacenter.name != here}
    wanted = [*list(others)[: failover.nearest_n], *failover.datacenters]
    return [others[name] for name in dict.fromkeys(wanted) if name in others]


def _has_failed(datacenter: Datacenter) -> bool:
    """Return whether no server there is alive, although not all of them have left."""
    healths = [server.member.health for server in datacenter.servers]
    return MemberHealth.FAILED in healths and not _has_alive_server(datacenter)


def _has_alive_server(datacenter: Datacenter) -> bool:
    """Return whether a server there is alive: waiting for failed ones takes the whole time."""
    return any(server.member.health.alive for server in datacenter.servers)


async def _with_timeout(where: str, ask: Callable[[], Awaitable[T]]) -> T | None:
    """Return the answer of a data centre; `None`: there is none in time."""
    try:
        with trio.fail_after(TRY_SECONDS_MAX):
            return await ask()
    except (QuorumError, trio.TooSlowError) as error:
        log.info("a prepared query goes on without an answer from %s: %.500s", where, error)
        return None
