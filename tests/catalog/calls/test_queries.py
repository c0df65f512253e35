"""The arguments of a query are its author's, and its result is the reader's."""

import pytest
import trio

from catalog import Denied, NoPath, ProtocolError, ReadOptions
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.keys.part import Keys
from catalog.testing import open_cluster
from tests.catalog.jobs import RUNS, Job, Jobs


@pytest.fixture
async def cluster():
    async with open_cluster(Jobs, servers=1, clients=3) as cluster:
        for name in "ab":
            await cluster.nodes["c1"].do(Jobs.put, Job(name))
        yield cluster


async def test_fields_with_the_names_of_options_are_ordinary_fields(autojump_clock, cluster):
    """A query may have its own `datacenter`, `after` and `options`."""
    node = cluster.nodes["c1"]
    assert await node.read(Jobs.page, datacenter="us:", options=1) == ["us:a"]
    assert await node.read_stale(Jobs.page, after="a") == ["b"]
    with pytest.raises(NoPath):
        await node.at("us").read(Jobs.page)


@pytest.mark.parametrize("name", ["c1", "s1"])
async def test_a_server_runs_the_validators_of_the_arguments(autojump_clock, cluster, name):
    """A client that skips them cannot get an invalid value in."""
    with pytest.raises((Denied, TypeError), match="must be >= 1"):
        await cluster.nodes[name].do(Jobs.put, evolve_unchecked(Job("a"), name=""))


async def test_a_method_of_another_class_is_refused_with_the_remedy(autojump_clock, cluster):
    """Nothing is sent."""
    with pytest.raises(ProtocolError, match=r"Jobs has no public method Keys\.get"):
        await cluster.nodes["c1"].get("key")
    with pytest.raises(ProtocolError, match="pass the class that defines the method"):
        await cluster.nodes["s1"].do(Keys.delete, "key")


async def test_watchers_share_one_run_for_each_change_of_their_rows(
    autojump_clock, cluster, nursery
):
    """Three clients cause one run, and a write to another table causes none."""
    seen = {}

    async def watch(name):
        async for reply in cluster.nodes[name].watch(Jobs.names):
            seen[name] = reply.value
            await trio.sleep(0.5)  # so it asks again after the unrelated write

    for name in ("c1", "c2", "c3"):
        nursery.start_soon(watch, name)
    await trio.sleep(2)
    RUNS.clear()
    await cluster.nodes["s1"].do(Jobs.put, Job("d"))
    await trio.sleep(0.2)
    await cluster.nodes["s1"].do(Jobs.put_other, Job("x"))
    await trio.sleep(2)
    assert list(seen.values()) == [("a", "b", "d")] * 3
    assert len(RUNS) == 1
    nursery.cancel_scope.cancel()


async def test_a_reader_may_change_its_result(autojump_clock, cluster):
    """The next reader does not see that change."""
    (await cluster.nodes["s1"].read(Jobs.page)).clear()
    assert await cluster.nodes["s1"].read(Jobs.page) == ["a", "b"]


async def test_a_blocking_query_with_an_index_of_a_lost_cluster_returns_at_once(
    autojump_clock, cluster
):
    """It would otherwise miss all changes until the new log has grown so long."""
    with trio.fail_after(5):
        reply = await cluster.nodes["c1"].query(ReadOptions(after=10**6), Jobs.names)
    assert reply.value == ("a", "b")


@pytest.mark.long
@pytest.mark.parametrize("name", ["c1", "s1"])
async def test_a_blocking_query_waits_after_the_index_of_a_write_that_changed_nothing(
    autojump_clock, name
):
    """The write's index exceeds that of every result, but does not come from a lost cluster."""
    async with open_cluster(servers=1) as cluster:
        node = cluster.nodes[name]
        await node.put("a", b"")
        unchanged = await node.put("a", b"")
        with trio.move_on_after(5) as waiting:
            await node.query(ReadOptions(after=unchanged), Keys.get, "a")
    assert waiting.cancelled_caught
