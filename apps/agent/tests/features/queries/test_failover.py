"""Tests of the failover of prepared queries, with scripted data centres."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from attrs import define, field

from catalog import Consistency, ReadOptions
from catalog._agent.wan.view import Datacenter, WanServer
from catalog._cluster.agent_info import Member, MemberHealth, Role
from catalog._cluster.callers import UNRESTRICTED
from catalog._registry.calls import Reply
from catalog._registry.services.values import Instance, Node, Service
from catalog.errors import NoPath
from catalog_agent.features.queries import (
    Failover,
    PreparedQuery,
    QueryExecution,
    QueryResult,
    QueryService,
)
from catalog_agent.features.queries.failover import TRY_SECONDS_MAX, candidates


def datacenter(name: str, health: MemberHealth = MemberHealth.ALIVE) -> Datacenter:
    member = Member(f"s1.{name}", "10.0.0.1:8302", Role.SERVER, name, health)
    return Datacenter(name, 0.1, (WanServer(member, None),))


KNOWN = (
    datacenter("home"),
    datacenter("near"),
    datacenter("gone", MemberHealth.FAILED),
    datacenter("far"),
)


def instances(datacenter: str, *numbers: int) -> tuple[Instance, ...]:
    return tuple(
        Instance(
            Node(f"n{number}", "h", datacenter=datacenter),
            Service("web", f"web{number}"),
            None,
            (),
            1,
            1,
        )
        for number in numbers
    )


@define
class World:
    """Data centres by name, each with what it answers; the first is the one asked."""

    failover: Failover
    answers: dict[str, Any]
    asked: list[Any] = field(factory=list)
    near: str = ""
    lost: bool = False
    """True if no server can list the data centres."""

    is_known: bool = True
    """False if the local servers have no such query."""

    async def here(self, *_args: Any, **_kwargs: Any) -> Any:
        query = PreparedQuery("q", QueryService("web", self.failover, near="n1"), "web")
        found = QueryResult(query, self.answers["home"], self.near)
        return Reply(found if self.is_known else None, 7)

    async def datacenters(self, _caller: object) -> Any:
        if self.lost:
            raise NoPath("nobody knows")
        return KNOWN

    def at(self, name: str) -> Any:
        async def query(options: ReadOptions, _query: object, service: QueryService) -> Any:
            self.asked.append((service.service, options))
            answer = self.answers[name]
            if isinstance(answer, Exception):
                raise answer
            if isinstance(answer, float):
                await trio.sleep(answer)
                answer = ()
            return Reply(answer, 99, 0.5)

        return SimpleNamespace(query=query)

    async def execute(self, **options: Any) -> Reply[Any]:
        node: Any = SimpleNamespace(
            name="n1",
            config=SimpleNamespace(datacenter="home"),
            server=SimpleNamespace(servers=SimpleNamespace(query=self.here)),
            servers=SimpleNamespace(with_token=lambda _token: self),
            lookups=SimpleNamespace(may_discover=AsyncMock(return_value=True)),
            wan=self,
            random=Random(1),
        )
        return await QueryExecution(node).execute(UNRESTRICTED, "web", ReadOptions(**options))


@pytest.mark.parametrize(
    ("failover", "expected"),
    [
        (Failover(), []),
        (Failover(1), ["near"]),
        (Failover(9), ["near", "far"]),
        (Failover(datacenters=("far", "near")), ["far", "near"]),
        (Failover(1, ("far", "near")), ["near", "far"]),
        (Failover(datacenters=("home", "gone", "nowhere", "far")), ["far"]),
        (Failover(2), ["near"]),
    ],
)
def test_the_nearest_are_asked_first_then_those_listed(failover, expected):
    """Each is asked once. The local one, unknown ones and failed ones are skipped."""
    assert expected == candidates(failover, KNOWN, "home")


async def test_local_instances_cause_no_failover():
    """The result names the local data centre."""
    world = World(Failover(9), {"home": instances("home", 1, 2)})

    result = (await world.execute()).value

    assert ("home", 0, 2) == (result.datacenter, result.failovers, len(result.instances))
    assert [] == world.asked


async def test_the_first_data_centre_that_has_an_instance_answers():
    """The staleness is the remote one, and the index is local, for blocking queries."""
    there = instances("far", 5)
    world = World(Failover(9), {"home": (), "near": (), "far": there})

    reply = await world.execute()

    assert ("far", 2, there) == (
        reply.value.datacenter,
        reply.value.failovers,
        reply.value.instances,
    )
    assert (7, 0.5) == (reply.index, reply.age)


@pytest.mark.parametrize("fault", [NoPath("cut"), 60.0], ids=["no path", "no answer"])
async def test_a_data_centre_that_does_not_answer_is_skipped(fault, autojump_clock):
    """The timeout is short, because DNS clients wait only a few seconds."""
    world = World(Failover(9), {"home": (), "near": fault, "far": instances("far", 5)})

    result = (await world.execute()).value

    assert ("far", 2) == (result.datacenter, result.failovers)
    assert trio.current_time() <= TRY_SECONDS_MAX


async def test_without_any_instance_the_result_is_empty_and_local():
    """It says how many were asked."""
    world = World(Failover(1, ("far", "nowhere")), {"home": (), "near": (), "far": ()})

    result = (await world.execute()).value

    assert ("home", 2, ()) == (result.datacenter, result.failovers, result.instances)


@pytest.mark.parametrize(
    "world",
    [
        World(Failover(9), {"home": ()}, lost=True),
        World(Failover(1), {"home": (), "near": NoPath("cut")}),
        World(Failover(1, ("far",)), {"home": (), "near": 60.0, "far": ()}),
        World(Failover(2), {"home": (), "near": ()}),
    ],
    ids=["no list", "no path", "no answer", "failed"],
)
async def test_an_unreachable_data_centre_is_not_reported_as_empty(world, autojump_clock):
    """The query fails, because an empty result would make load balancers drop all instances."""
    with pytest.raises(NoPath):
        await world.execute()


async def test_the_query_is_forwarded_with_its_consistency_mode():
    """The other data centre need not have it."""
    world = World(Failover(1), {"home": (), "near": instances("near", 1)})

    await world.execute(consistency=Consistency.STALE, max_stale=3.0, after=5)

    assert [("web", ReadOptions(Consistency.STALE, max_stale=3.0))] == world.asked


async def test_instances_are_shuffled_unless_sorted_by_distance():
    """This spreads the callers that use the first instance."""
    found = instances("home", *range(20))
    world = World(Failover(), {"home": found})

    mixed = (await world.execute()).value.instances
    assert found != mixed
    assert set(found) == set(mixed)
    world.near = "n1"
    assert found == (await world.execute()).value.instances


async def test_an_unknown_query_causes_no_failover():
    """No other data centre is asked what it means."""
    world = World(Failover(9), {"home": ()}, is_known=False)

    assert Reply(None, 7) == await world.execute()
