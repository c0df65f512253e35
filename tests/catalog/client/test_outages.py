"""A block's row or service is written whenever the registry may lack it."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import trio
from attrs import evolve

import catalog
from catalog import Refused, RowLost, Service, Status, TtlCheck
from catalog._client import service_block
from catalog._client.kept_services import OwnClaim
from catalog.errors import Indeterminate, Unavailable
from catalog.testing import open_cluster
from tests.catalog.client.models import LLAMA, TTL, Model, Models, crash, events, listed, restart

SERVERS = ("s1", "s2", "s3")
WEB = Service("web", address="10.0.0.7", port=80)
CHECKED = evolve(WEB, checks=[TtlCheck(600, status=Status.PASSING)])

both_routes = pytest.mark.parametrize("names", [("c1",), SERVERS], ids=["agent", "servers"])


@pytest.fixture
async def cluster():
    async with open_cluster(Models, servers=1) as cluster:
        yield cluster


def load(value):
    return evolve(LLAMA, load=value)


async def tags(client):
    answer = await client.lookup("web", healthy=False)
    return [list(instance.service.tags) for instance in answer.instances]


# Shared rows.


@pytest.mark.parametrize("agent", ["s1", "c1"], ids=["nobody answers", "an agent answers"])
async def test_a_shared_block_starts_in_an_outage_and_its_newest_row_follows(
    autojump_clock, cluster, tmp_path, caplog, agent
):
    await cluster.crash("s1")
    async with cluster.connect(agent, cache_dir=tmp_path) as client:
        with trio.fail_after(60):
            async with client.keep(Models.announce, LLAMA) as kept:
                assert "a row of Models.announce is not kept" in kept.lost
                assert await kept.put(load(1)) is False
                await trio.sleep(TTL)
                await restart(cluster, "s1")
                assert ("", "llama", [load(1)]) == (kept.lost, kept.key, await listed(cluster))
                assert await kept.put(load(2)) is True
        assert [] == await listed(cluster)
    *failures, last = events(caplog, "not_written", "written")
    assert ({"not_written"}, "written") == (set(failures), last)


async def test_without_a_cache_dir_a_shared_block_waits_for_the_servers(autojump_clock, cluster):
    await cluster.crash("s1")
    with trio.move_on_after(3 * TTL):
        async with cluster.nodes["c1"].keep(Models.announce, LLAMA):
            pytest.fail("the block must not begin")


async def test_a_provider_keeps_reporting_through_an_outage(autojump_clock, cluster):
    """Only its first `put` waits for a timeout."""
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await cluster.crash("s1")
        assert not await kept.put(load(1))
        for value in range(2, 16):
            with trio.fail_after(1):
                assert not await kept.put(load(value))
            await trio.sleep(2)
        await restart(cluster, "s1")
        assert ("", [load(15)]) == (kept.lost, await listed(cluster))


async def test_concurrent_puts_end_with_the_last_and_share_one_timeout(autojump_clock, cluster):
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await cluster.crash("s1")
        with trio.fail_after(3 * TTL):
            async with trio.open_nursery() as nursery:
                for value in range(1, 21):
                    nursery.start_soon(kept.put, load(value))
                    await trio.sleep(0.1)
        await restart(cluster, "s1")
        assert [load(20)] == await listed(cluster)


async def test_a_provider_that_reports_without_a_pause_sees_the_end_of_an_outage(
    autojump_clock, cluster
):
    """A newer row arrives during each write of the loop."""
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await client.do(Models.remove, "llama")
        for value in range(1, 5000):
            if await kept.put(load(value)):
                break
            if value % 100 == 0:  # the virtual clock advances only while all tasks wait
                await trio.sleep(0.001)
        else:
            pytest.fail("no row was reported as stored")
        assert [load(value)] == await listed(cluster)


async def test_a_cancelled_put_is_written_later(autojump_clock, cluster):
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        with trio.move_on_after(0):
            await kept.put(load(1))
        await trio.sleep(1)
        assert [load(1)] == await listed(cluster)


async def test_a_cancelled_put_does_not_outlast_a_return_to_the_former_row(autojump_clock, cluster):
    """A job marks its worker as busy, and is cancelled at any point of that write."""

    async def job(kept):
        try:
            await kept.put(load(1))
        finally:
            await kept.put(LLAMA)

    async with cluster.connect("s1") as client, client.keep(Models.announce, LLAMA) as kept:
        for steps in range(1, 10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(job, kept)
                for _ in range(steps):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
            await trio.sleep(1)
            assert [LLAMA] == await listed(cluster)


async def test_concurrent_puts_that_are_refused_are_never_written(autojump_clock, cluster):
    async def put(kept, row):
        with pytest.raises(Refused, match="closed"):
            await kept.put(row)

    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await client.do(Models.close, is_closed=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put, kept, load(1))
            nursery.start_soon(put, kept, load(2))
        await trio.sleep(1)
        await client.do(Models.close, is_closed=False)
        await trio.sleep(TTL)
        assert [LLAMA] == await listed(cluster)


async def test_a_row_that_is_refused_later_leaves_the_former_one(autojump_clock, cluster, caplog):
    """The former row is also the one that returns after a removal."""
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await cluster.crash("s1")
        assert not await kept.put(load(-1))
        await restart(cluster, "s1")
        assert ("", [LLAMA]) == (kept.lost, await listed(cluster))
        await client.do(Models.remove, "llama")
        await trio.sleep(TTL)
        assert [LLAMA] == await listed(cluster)
    assert ["update_refused", "row_lost"] == events(caplog, "update_refused", "row_lost")


async def test_a_refusal_of_every_row_does_not_discard_the_newest(
    autojump_clock, cluster, tmp_path
):
    """A block that has started late learns of the refusal from `lost`."""
    await cluster.nodes["s1"].do(Models.close, is_closed=True)
    await cluster.crash("s1")
    async with (
        cluster.connect("s1", cache_dir=tmp_path) as client,
        client.keep(Models.announce, LLAMA) as kept,
    ):
        await kept.put(load(1))
        await restart(cluster, "s1")
        assert "the registry is closed" in kept.lost
        await client.do(Models.close, is_closed=False)
        await trio.sleep(TTL)
        assert ("", [load(1)]) == (kept.lost, await listed(cluster))


async def test_without_an_outage_a_cache_dir_changes_nothing(autojump_clock, cluster, tmp_path):
    """A refusal is raised, and a shared block waits for an exclusive one."""
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        with pytest.raises(Refused, match="negative"):
            async with client.keep(Models.announce, load(-1)):
                pytest.fail("the block must not begin")
        async with cluster.nodes["c1"].keep(Models.announce, LLAMA, exclusive=True):
            with trio.move_on_after(2 * TTL):
                async with client.keep(Models.announce, LLAMA):
                    pytest.fail("the block must not begin")


async def test_a_late_shared_row_waits_for_an_exclusive_holder(autojump_clock, cluster):
    """It has lost its row to that holder, and then writes its newest one."""
    rival = cluster.nodes["s1"]
    async with cluster.connect("c1") as client, client.keep(Models.announce, LLAMA) as kept:
        await rival.do(Models.remove, "llama")
        async with rival.keep(Models.announce, load(99), exclusive=True):
            for value in (1, 2):
                assert not await kept.put(load(value))
                await trio.sleep(TTL)
            assert [load(99)] == await listed(cluster)
        await trio.sleep(TTL)
        assert [load(2)] == await listed(cluster)


async def test_a_block_that_ends_in_the_outage_writes_nothing_later(
    autojump_clock, cluster, tmp_path
):
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        async with client.keep(Models.announce, LLAMA) as kept, client.registered(WEB):
            await trio.sleep(TTL)
        with pytest.raises(RowLost, match="has ended"):
            await kept.put(load(1))
        await restart(cluster, "s1")
        assert ([], []) == (await listed(cluster), await tags(client))


def test_asyncio_and_threads_start_and_put_in_an_outage(unused_address, tmp_path):
    async def provide():
        async with (
            catalog.aio.connect(unused_address, Models, cache_dir=tmp_path) as client,
            client.keep(Models.announce, LLAMA) as kept,
        ):
            return await kept.put(Model("llama", 1))

    assert asyncio.run(provide()) is False
    with (
        catalog.blocking.connect(unused_address, Models, cache_dir=tmp_path) as client,
        client.keep(Models.announce, LLAMA) as kept,
    ):
        assert kept.put(Model("llama", 1)) is False


# Exclusive rows.


async def test_an_exclusive_row_is_never_granted_without_the_servers(
    autojump_clock, cluster, tmp_path
):
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        with trio.move_on_after(6 * TTL):
            async with client.keep(Models.announce, LLAMA, exclusive=True):
                pytest.fail("the block must not begin")


async def test_an_exclusive_put_raises_in_an_outage_and_the_loss_is_final(
    autojump_clock, cluster, tmp_path
):
    async with cluster.connect("s1", cache_dir=tmp_path, timeout=1) as client:
        with pytest.raises(RowLost):  # noqa: PT012
            async with client.keep(Models.announce, LLAMA, exclusive=True) as kept:
                assert await kept.put(load(1)) is True
                await cluster.crash("s1")
                with pytest.raises((Unavailable, Indeterminate)):
                    await kept.put(load(2))
                await trio.sleep_forever()
        await restart(cluster, "s1")
        assert [] == await listed(cluster)


# Services.


@pytest.mark.long
@both_routes
@pytest.mark.parametrize("web", [WEB, CHECKED], ids=["no checks", "TTL"])
@pytest.mark.parametrize("starts_late", [False, True], ids=["running", "starting"])
async def test_a_failed_update_of_a_block_is_written_later(
    autojump_clock, tmp_path, names, web, starts_late
):
    """It needs no heartbeat, and ends with the block."""
    async with open_cluster(Models) as cluster:
        await crash(cluster, *names if starts_late else ())
        async with cluster.connect(*names, cache_dir=tmp_path, timeout=1) as client:
            async with client.registered(web) as listing:
                await crash(cluster, *names)
                with pytest.raises((Unavailable, Indeterminate)):
                    await client.register(evolve(web, tags=["new"]))
                await trio.sleep(2)
                assert not listing.connected
                await restart(cluster, *names)
                assert ([["new"]], True) == (await tags(client), listing.connected)
            assert [] == await tags(client)


async def test_a_retry_does_not_undo_a_deregistration(autojump_clock, caplog):
    """The update that has failed is only repeated. The next `register` brings the service back."""
    async with (
        open_cluster(Models, clients=0) as cluster,
        cluster.connect(*SERVERS, timeout=1) as client,
        client.registered(web := evolve(CHECKED, id="web-1")),
    ):
        await cluster.nodes["s1"].deregister("web-1")
        await crash(cluster, *SERVERS)
        with suppress(Unavailable, Indeterminate):
            await client.register(evolve(web, tags=["new"]))
        await restart(cluster, *SERVERS)
        assert [] == await tags(client)
        assert ["service_revoked"] == events(caplog, "service_revoked", "written")
        await client.register(evolve(web, tags=["newer"]))
        assert [["newer"]] == await tags(client)


async def test_an_expired_instance_does_not_return_without_a_heartbeat(autojump_clock):
    """Neither a failed heartbeat nor the end of an outage stands in for one."""
    web = evolve(WEB, checks=[TtlCheck(2, status=Status.PASSING)])
    async with (
        open_cluster(Models, clients=0) as cluster,
        cluster.connect(*SERVERS, timeout=1) as client,
        client.registered(web),
    ):
        await trio.sleep(2 * TTL)
        await crash(cluster, *SERVERS)
        with pytest.raises((Unavailable, Indeterminate)):
            await client.heartbeat("web")
        await restart(cluster, *SERVERS)
        assert [] == await tags(client)
        await client.heartbeat("web")
        assert [[]] == await tags(client)


@both_routes
async def test_an_update_works_after_the_clock_was_set_back(autojump_clock, monkeypatch, names):
    async with (
        open_cluster(Models) as cluster,
        cluster.connect(*names) as client,
        client.registered(WEB),
    ):
        monkeypatch.setattr(service_block, "new_rank", lambda: 1)
        await client.register(evolve(WEB, tags=["new"]))
        assert [["new"]] == await tags(client)


async def test_a_deferred_update_does_not_undo_a_heartbeat(autojump_clock, monkeypatch):
    """The heartbeat writes the update while the loop's attempt is still under way."""
    async with (
        open_cluster(Models, clients=0) as cluster,
        cluster.connect(*SERVERS, timeout=1) as client,
        client.registered(CHECKED),
    ):
        await crash(cluster, *SERVERS)
        with pytest.raises((Unavailable, Indeterminate)):
            await client.register(evolve(CHECKED, tags=["new"]))
        await trio.sleep(TTL)
        may_continue = trio.Event()
        with monkeypatch.context() as patch:
            patch.setattr(OwnClaim, "_probe", lambda _: may_continue.wait())
            await trio.sleep(TTL)
        await restart(cluster, *SERVERS)
        await client.heartbeat("web", Status.CRITICAL)
        may_continue.set()
        await trio.sleep(TTL)
        assert ([["new"]], ()) == (await tags(client), (await client.lookup("web")).instances)
