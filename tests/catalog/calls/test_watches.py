"""Watches of a query, at a server and at another agent."""

from __future__ import annotations

import pytest
import trio

from catalog import Refused
from catalog.testing import open_cluster
from tests.catalog.jobs import Job, Jobs


@pytest.fixture
async def cluster(autojump_clock):
    async with open_cluster(Jobs) as cluster:
        yield cluster


@pytest.fixture(params=["c1", "s1"])
def node(request, cluster):
    return cluster.nodes[request.param]


async def test_a_watch_yields_each_different_result(autojump_clock, node):
    """The first result has all earlier writes."""
    await node.do(Jobs.put, Job("a"))
    watch = node.watch(Jobs.count)
    assert 1 == await anext(watch)
    await node.do(Jobs.put, Job("a", b"other data"))
    await node.do(Jobs.put, Job("b"))

    assert 2 == await anext(watch)


@pytest.mark.long
async def test_a_watch_outlasts_an_outage(autojump_clock, cluster, node):
    """It does not repeat its last result afterwards, at whichever server it goes on."""
    watch = node.watch(Jobs.count)
    assert 0 == await anext(watch)
    for name in ("s1", "s2", "s3"):
        cluster.partition(name)
    with trio.move_on_after(12) as outage:
        await anext(watch)
    assert (True, False) == (outage.cancelled_caught, watch.connected)
    cluster.heal()
    with trio.move_on_after(8) as calm:
        await anext(watch)
    await node.do(Jobs.add)

    assert (True, 1, True) == (calm.cancelled_caught, await anext(watch), watch.connected)


@pytest.mark.long
async def test_a_watch_raises_a_permanent_error(autojump_clock, node):
    """The query refuses."""
    with pytest.raises(Refused, match="not today"):
        await anext(node.watch(Jobs.unwilling))


@pytest.mark.long
async def test_a_watch_does_not_go_back_to_the_state_of_a_replica_that_is_behind(
    autojump_clock, cluster
):
    """A server's own watch has moved to the others, and returns while its replica catches up."""
    raft, seen = cluster._network.raft, []
    await cluster.nodes["s1"].hand_over()
    raft.isolate("s1")
    with trio.move_on_after(15):
        async for count in cluster.nodes["s1"].watch(Jobs.count):
            seen.append(count)
            if count < 3:
                await cluster.nodes["s2"].do(Jobs.add)
            else:
                raft.heal()

    assert [0, 1, 2, 3] == seen


async def test_a_watch_that_returns_to_its_replica_waits_until_that_has_caught_up(
    autojump_clock, cluster, monkeypatch
):
    """A replica counts as current for some seconds, in which the others may have shown more."""
    raft, server = cluster._network.raft, cluster.nodes["s1"]
    await server.hand_over()
    watch = server.watch(Jobs.count)
    with monkeypatch.context() as elsewhere:
        elsewhere.setattr(server.node._home_route, "_is_behind", lambda: True)
        raft.isolate("s1")
        await cluster.nodes["s2"].do(Jobs.add)
        assert 1 == await anext(watch)
    assert not server.node.server.is_behind
    with trio.move_on_after(1):
        pytest.fail(f"the watch has gone back to {await anext(watch)}")
    raft.heal()
    await cluster.nodes["s2"].do(Jobs.add)

    assert 2 == await anext(watch)


@pytest.mark.long
async def test_a_cancelled_anext_misses_no_result(autojump_clock, node):
    """The iterator can be used again after a timeout."""
    watch = node.watch(Jobs.count)
    assert 0 == await anext(watch)
    with trio.move_on_after(0.5):
        await anext(watch)
    await node.do(Jobs.add)

    assert 1 == await anext(watch)
