"""Lookups that share their agent's copies: cached ones, and those that wait."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
import trio

from catalog import Service, Status, TtlCheck, Unavailable
from catalog._agent.lookups import Lookups
from catalog._calls import query_cache as copies
from catalog._calls import servers as servers_module
from catalog._calls.read_options import ReadOptions
from catalog._calls.servers import Servers
from catalog._registry.services.part import Services
from catalog.testing import open_cluster

CACHED = ReadOptions(max_age=60.0)


@pytest.fixture
async def cluster(autojump_clock):
    """A server that has one instance of "web", and a client agent."""
    async with open_cluster(servers=1) as cluster:
        await cluster.nodes["s1"].register(Service("web", tags=["a"]))
        yield cluster


@pytest.fixture
def agent(cluster):
    """The client agent."""
    return cluster.nodes["c1"]


@pytest.fixture
def asked(monkeypatch) -> list[str]:
    """The data centre of each lookup that goes to a server."""
    found, ask = [], Servers._query_once

    def counted(self, options, query, *arguments):
        if query is Services.lookup:
            found.append(self.datacenter)
        return ask(self, options, query, *arguments)

    monkeypatch.setattr(Servers, "_query_once", counted)
    return found


def followed(agent) -> set[str]:
    """Return the names of the services of which the agent has a copy."""
    keys = agent.node.servers.copies._entries
    return {dict(key[4:])["name"] for key in keys if key[2] is Services.lookup}


async def test_only_the_first_lookup_queries_the_servers(agent, asked, autojump_clock):
    """Afterwards the agent filters its cached result."""
    first = await agent.call(Lookups.lookup, "web", CACHED)
    assert (False, 1) == (first.cached, len(first.value.instances))
    for _ in range(3):
        await trio.sleep(3)
        found = await agent.call(Lookups.lookup, "web", CACHED)
        assert (True, True) == (found.cached, found.known_leader)
        assert (first.value, first.index) == (found.value, found.index)
        assert found.age <= 6

    none = await agent.lookup("web", tag="b", max_age=60.0)
    assert (True, ()) == (none.cached, none.instances)
    assert 1 == len(asked)


async def test_the_second_lookup_hits_the_cache(agent, autojump_clock):
    """Consul's clients expect that, even if the watch is answered after the lookup."""
    assert [False, True] == [(await agent.lookup("web", max_age=60.0)).cached for _ in range(2)]


async def test_an_expired_cache_entry_is_not_used_while_servers_answer(
    agent, asked, autojump_clock
):
    """Between two heartbeats the cache entry may become older than the caller accepts."""
    await agent.lookup("web", max_age=0.0)
    await trio.sleep(1.1)

    assert not (await agent.lookup("web", max_age=0.0)).cached
    assert 2 == len(asked)


@pytest.mark.long
async def test_without_servers_the_cache_answers_and_reports_its_age(
    cluster, agent, monkeypatch, autojump_clock
):
    """The cache is used at any age. A service that was never looked up is not cached."""
    monkeypatch.setattr(servers_module, "CACHE_SECONDS", 10.0)
    first = await agent.lookup("web", max_age=1.0)
    await cluster.crash("s1")
    await trio.sleep(4)
    found = await agent.lookup("web", max_age=1.0)
    assert (True, first.instances) == (found.cached, found.instances)
    await trio.sleep(60)
    found = await agent.call(Lookups.lookup, "web", ReadOptions(max_age=1.0))
    assert (True, False) == (found.cached, found.known_leader)
    assert first.instances == found.value.instances
    assert 60 < found.age < 75

    with pytest.raises(Unavailable):
        await agent.lookup("db", max_age=1.0)

    monkeypatch.setattr(servers_module, "CACHE_SECONDS", 600.0)
    await agent.lookup("web", max_age=1.0)
    await cluster.start("s1")
    await trio.sleep(15)
    found = await agent.lookup("web", max_age=10.0)
    assert (True, True) == (found.cached, found.age < 10)


async def test_other_lookups_go_to_a_server(agent, asked, autojump_clock):
    """Sorting by distance and blocking queries need a server."""
    await agent.call(Lookups.lookup, "web", CACHED, near="s1")
    await agent.call(Lookups.lookup, "web", CACHED, node_meta={"a": "b"})
    assert set() == followed(agent)
    await agent.call(Lookups.lookup, "web", ReadOptions(after=2, max_age=60.0))

    assert 3 == len(asked)


async def test_subscriptions_do_not_evict_a_cached_lookup_in_an_outage(
    cluster, agent, monkeypatch, autojump_clock
):
    """Between their retries, their own entries have no reader."""
    monkeypatch.setattr(copies, "UNUSED_MAX", 5)
    async with AsyncExitStack() as stack:
        for number in range(20):
            await stack.enter_async_context(agent.subscribe(f"s{number}"))
        await trio.sleep(2)
        before = await agent.lookup("web", max_age=60.0)
        await cluster.crash("s1")
        await trio.sleep(15)

        assert before.instances == (await agent.lookup("web", max_age=60.0)).instances


@pytest.mark.long
async def test_the_cache_size_is_bounded(agent, monkeypatch, autojump_clock):
    """Their number and their idle time are limited."""
    monkeypatch.setattr(copies, "UNUSED_MAX", 20)
    monkeypatch.setattr(servers_module, "CACHE_SECONDS", 10.0)
    for number in range(30):
        await agent.lookup(f"s{number}", max_age=60.0)
    assert {f"s{number}" for number in range(10, 30)} == followed(agent)

    await trio.sleep(11)
    assert set() == followed(agent)


@pytest.mark.long
@pytest.mark.parametrize("replication", ["raft", "gossip"])
async def test_equal_blocking_lookups_share_one_reply(agent, replication, autojump_clock):
    """An interface encodes the reply only once, whichever kind of instance has changed."""
    await agent.register(Service("web", "ill", checks=[TtlCheck(600)], replication=replication))
    options, replies = ReadOptions(after=(await agent.lookup("web")).index), []

    async def wait() -> None:
        replies.append(await agent.call(Lookups.lookup, "web", options))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(wait)
        await trio.sleep(2)
        await agent.register(Service("web", "new", replication=replication))

    assert ["new", "web"] == [instance.service.id for instance in replies[0].value.instances]
    assert 1 == len(set(map(id, replies)))


async def test_another_process_gets_the_same_results(cluster, agent, autojump_clock):
    """All reads pass through the agent's port, with their options and filters."""
    await agent.register(Service("web", "ill", checks=[TtlCheck(600)]))
    async with cluster.connect("c1") as remote:
        for read, filters in (
            ((Lookups.lookup, "WEB", ReadOptions(after=1)), {"near": "c1", "tag": "a"}),
            ((Lookups.services,), {"node_meta": {}}),
            ((Lookups.nodes,), {"instances": False}),
            ((Lookups.node, "c1"), {"replication": "raft"}),
            ((Lookups.checks, Status.CRITICAL), {}),
        ):
            reply = await remote.call(*read, **filters)
            assert reply.value
            assert reply == await agent.call(*read, **filters)
        assert () == (await remote.call(Lookups.nodes, node_meta={"a": "b"})).value
        assert () == await remote.call(Lookups.gossip_services)
