"""Gossip services in outages and after restarts, and as Consul's clients see them."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from catalog import Service, Status, TtlCheck, Unavailable
from catalog._agent.lookups import Lookups
from catalog._calls.read_options import ReadOptions
from catalog.testing import open_cluster
from tests.catalog.blocking_queries import wait_change
from tests.catalog.conftest import TEST_TIMEOUT

WEB = Service("web", replication="gossip")


@pytest.fixture
async def cluster(autojump_clock):
    """A server and two client agents."""
    async with open_cluster(servers=1, clients=2) as cluster:
        yield cluster


@pytest.fixture
async def pair(cluster):
    """The catalogs of the client agents."""
    return [cluster.nodes[name] for name in ("c1", "c2")]


@pytest.mark.long
@pytest.mark.parametrize("has_asked", [False, True])
async def test_a_former_gossip_service_is_not_reported_as_empty(
    cluster, pair, has_asked, autojump_clock
):
    """Not even if the last answer of the servers had no instance."""
    provider, consumer = pair
    await provider.register(WEB)
    await trio.sleep(1)
    if has_asked:
        await consumer.lookup("web")
    await provider.register(Service("web"))
    await trio.sleep(1)
    cluster.partition("s1")
    with pytest.raises(Unavailable):
        await consumer.lookup("web")
    with pytest.raises(Unavailable):
        await wait_change(consumer, "web", 1)


async def test_a_selection_from_a_partial_result_is_not_empty(cluster, pair, autojump_clock):
    """The agent has never heard of the Raft instance, which is the only one that matches."""
    provider, consumer = pair
    await provider.register(Service("web", "stored", tags=["a"]))
    await provider.register(Service("web", checks=[TtlCheck(5.0)], replication="gossip"))
    await cluster.crash("s1")
    await trio.sleep(1)
    assert (await consumer.lookup("web", healthy=False)).partial
    with pytest.raises(Unavailable):
        await consumer.lookup("web")


async def test_a_subscriber_sees_the_last_instance_go_without_servers(
    cluster, pair, autojump_clock
):
    """Lookups fail from then on, but the instance must not stay in use."""
    provider, consumer = pair
    await provider.register(WEB)
    await cluster.crash("s1")
    await trio.sleep(1)
    async with consumer.subscribe("web") as web:
        assert (await anext(web)).instances
        await provider.deregister("web")
        await trio.sleep(3)
        assert () == web.view.instances


@pytest.mark.long
@pytest.mark.parametrize(
    "query",
    [(Lookups.lookup, "web"), (Lookups.services,), (Lookups.nodes,), (Lookups.checks, None)],
    ids=lambda query: query[0].__name__,
)
async def test_a_blocking_query_index_is_valid_across_agents(pair, query, autojump_clock):
    """It waits while nothing changes, misses no change, and its index never goes back."""
    await pair[0].register(Service("web", "gone", replication="gossip"))
    await pair[0].deregister("gone")  # the other agent never sees it
    index = 1
    for number, replication in enumerate(["gossip", "raft", "gossip"]):
        check = TtlCheck(600.0, status=Status.PASSING)
        await pair[0].register(
            Service("web", f"{number}", tags=[f"{number}"], checks=[check], replication=replication)
        )
        await trio.sleep(1)
        with trio.fail_after(1):
            reply = await pair[number % 2].call(*query, ReadOptions(after=index))
        assert reply.index > index
        index = reply.index
        for agent in pair * 2:
            with trio.move_on_after(1) as waited:
                await agent.call(*query, ReadOptions(after=index))
            assert waited.cancelled_caught
            reply = await agent.call(*query, ReadOptions(after=index, wait=0.1))
            assert reply.index >= index
            index = reply.index


@pytest.mark.parametrize("name", ["web", "Web"])
async def test_register_returns_the_index_of_the_service(pair, name):
    """Names are case-insensitive."""
    index = await pair[0].register(Service(name, replication="gossip"))
    assert (await pair[0].lookup(name)).index == index


async def test_a_reader_can_change_agents_without_servers(cluster, pair, autojump_clock):
    """Only one of the agents has an answer of the servers."""
    await pair[0].register(WEB)
    await trio.sleep(1)
    index = (await pair[0].lookup("web")).index
    await cluster.crash("s1")
    with trio.move_on_after(10) as waited:
        await wait_change(pair[1], "web", index)
    assert waited.cancelled_caught


@pytest.mark.long
async def test_a_hundred_large_services_fit_whatever_the_checks_of_the_node_are(
    pair, autojump_clock
):
    """All of them get the state of those checks."""
    provider, consumer = pair
    tags = [f"traefik.http.routers.{number}.rule={'x' * 60}" for number in range(8)]
    check = TtlCheck(600.0, status=Status.PASSING)
    for number in range(100):
        name = f"{number:0150}"
        await provider.register(
            Service("web", name, tags=tags, checks=[check], replication="gossip")
        )
    for number in range(5):
        await provider.register_check(evolve(check, id=f"disk-{number}"))
    await trio.sleep(10)
    assert [5] * 100 == [
        len(instance.node_checks) for instance in (await consumer.lookup("web")).instances
    ]
    await provider.maintain()
    await trio.sleep(2)
    assert () == (await consumer.lookup("web")).instances


async def test_an_agent_persists_its_peers_and_reports_when_it_reaches_none(
    agents, eventually, tmp_path
):
    """Its seed has gone for good, and the other agent returns only after its own restart."""
    seed = await agents.start("a", serverless=True)
    other = await agents.start("b", serverless=True, join=[seed.address])
    settings = {"serverless": True, "join": [seed.address], "data_dir": tmp_path}
    agent = await agents.start("c", **settings)

    async def is_saved() -> bool:
        return any(other.address in path.read_text() for path in tmp_path.glob("members.json"))

    await eventually(is_saved)
    for name in "abc":
        await agents.crash(name)
    agent = await agents.start("c", **settings)
    await agent.register(Service("own"))
    assert (await agent.lookup("own")).partial
    for read in (agent.lookup("web"), agent.services()):
        with pytest.raises(Unavailable):
            await read

    other = await agents.start("b", serverless=True, bind=other.address)
    await other.register(WEB)
    with trio.fail_after(TEST_TIMEOUT):
        assert (await anext(aiter(agent.subscribe("web")))).instances
