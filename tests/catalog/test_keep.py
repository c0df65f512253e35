"""`Registry.keep`: an expiring row belongs to its holder."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest
import trio
from attrs import frozen

import catalog
from catalog import Command, Feature, Refuse, Refused, RowLost, Table, Transaction
from catalog.cluster.expiry import Expiry
from catalog.store.leases import CheckHolder, HoldRow, ReleaseRow
from catalog.store.schema import FeatureSet
from catalog.testing import open_cluster
from examples.gpus import GPUS, WORKERS, Claim, Offer, Worker, Workers, stay_listed

TTL = 10
LLAMA, QWEN = Worker("w1", "llama"), Worker("w1", "qwen")


@frozen
class Remove(Command[None]):
    name: str

    def apply(self, db):
        db[WORKERS].delete(self.name)


RULES = Table("rules", Worker, "name")


@RULES.on_change_of(WORKERS)
def refuse_toasters(db, old, new):
    if new is not None and new.model == "toaster":
        raise Refuse("a toaster is no GPU")


ADMIN = Feature("admin", [RULES], [Remove])


@pytest.fixture
async def cluster():
    async with open_cluster(GPUS, ADMIN, servers=1, clients=2) as cluster:
        yield cluster


async def listed(cluster):
    return await (await cluster.leader()).read(Workers())


async def test_a_row_lives_as_long_as_its_block_and_its_holder_can_change_it(
    autojump_clock, cluster
):
    """The row outlasts its TTL many times, and is removed when the block ends."""
    async with cluster.nodes["c1"].keep(WORKERS, LLAMA) as kept:
        await trio.sleep(3 * TTL)
        assert await listed(cluster) == (LLAMA,)
        await kept.put(QWEN)
        await trio.sleep(2 * TTL)
        assert await listed(cluster) == (QWEN,)
    assert await listed(cluster) == ()
    with pytest.raises(RowLost):
        await kept.put(LLAMA)


async def test_the_rules_of_the_feature_apply(autojump_clock, cluster):
    """A trigger can refuse both the first row and a change, and a table must allow `keep`."""
    node = cluster.nodes["c1"]
    with pytest.raises(Refused, match="toaster"):
        async with node.keep(WORKERS, Worker("w1", "toaster")):
            pytest.fail("the block must not begin")
    async with node.keep(WORKERS, LLAMA) as kept:
        with pytest.raises(Refused, match="toaster"):
            await kept.put(Worker("w1", "toaster"))
    with pytest.raises(ValueError, match="on_keep"):
        async with node.keep(RULES, LLAMA):
            pytest.fail("the block must not begin")


async def test_a_restarted_worker_replaces_the_row_of_its_predecessor(autojump_clock):
    """The new process does not renew the row that the old one has left behind."""
    workers = [LLAMA, QWEN]

    async def work(node):
        if node.name == "c1":
            await stay_listed(node, workers.pop(0))

    async with open_cluster(GPUS, servers=1, application=work) as cluster:
        await trio.sleep(3)
        await cluster.crash("c1")
        await cluster.start("c1")
        await trio.sleep(TTL + 3)
        assert await listed(cluster) == (QWEN,)


async def test_others_do_not_keep_the_row_of_a_dead_holder_alive(autojump_clock, cluster):
    """Neither their writes nor their renewals extend its life."""
    scheduler = cluster.nodes["s1"]
    await scheduler.do(Transaction([Offer(LLAMA), HoldRow("workers", "w1", "dead", 1)]))
    for _ in range(2 * TTL):
        with suppress(Refused):
            await scheduler.do(Offer(LLAMA))
            await scheduler.do(Claim("llama", "job"))
        assert not await scheduler.renew(WORKERS, "w1")
        await trio.sleep(1)
    assert await listed(cluster) == ()
    with pytest.raises(Refused, match="only `keep` can create it"):
        await scheduler.do(Offer(LLAMA))


async def test_a_block_outlasts_an_outage_and_writes_its_latest_row_again(autojump_clock, cluster):
    """Meanwhile it says that the row may be gone."""
    async with cluster.nodes["c1"].keep(WORKERS, LLAMA) as kept:
        await kept.put(QWEN)
        cluster.partition("c1")
        await trio.sleep(2 * TTL)
        assert "not renewed in time" in kept.lost
        assert await listed(cluster) == ()
        cluster.heal()
        await trio.sleep(6 * TTL)
        assert (kept.lost, await listed(cluster)) == ("", (QWEN,))


async def test_all_blocks_of_a_client_share_their_row_again_after_its_loss(autojump_clock, cluster):
    """One renewal stands for both blocks, and the row stays when only one of them ends."""
    node = cluster.nodes["c1"]
    async with node.keep(WORKERS, LLAMA):
        async with node.keep(WORKERS, LLAMA):
            await node.do(Remove("w1"))
            await trio.sleep(TTL)
        assert await listed(cluster) == (LLAMA,)


async def test_an_outage_of_the_servers_does_not_undo_the_writes_of_others(autojump_clock, cluster):
    """The row has survived, so it is only renewed. A watch says when it is not current."""
    node = cluster.nodes["c1"]
    async with node.keep(WORKERS, LLAMA) as kept:
        busy, watch = await node.do(Claim("llama", "job")), node.watch(Workers())
        assert (await anext(watch), watch.connected) == ((busy,), True)
        await cluster.crash("s1")
        with trio.move_on_after(6 * TTL):
            await anext(watch)
        assert not watch.connected
        await cluster.start("s1")
        with trio.move_on_after(2 * TTL):
            await anext(watch)
        assert (kept.lost, watch.connected, await listed(cluster)) == ("", True, (busy,))


@pytest.mark.parametrize("second", ["c1", "c2"])
async def test_workers_share_a_row_until_the_last_one_ends(autojump_clock, cluster, second):
    """The second begins at once, and the row has no gap when the first one ends."""
    async with trio.open_nursery() as first, AsyncExitStack() as stack:
        scope = trio.CancelScope()

        async def work():
            with scope:
                await stay_listed(cluster.nodes["c1"], LLAMA)

        first.start_soon(work)
        await trio.sleep(1)
        await stack.enter_async_context(cluster.nodes[second].keep(WORKERS, LLAMA))
        busy = await cluster.nodes["s1"].do(Claim("llama", "job"))
        scope.cancel()
        await trio.sleep(2 * TTL)
        assert await listed(cluster) == (busy,)
    assert await listed(cluster) == ()


@pytest.mark.parametrize("exclusive", [False, True])
async def test_an_exclusive_block_shares_with_nobody(autojump_clock, cluster, exclusive):
    """The later block waits, whichever of the two is the exclusive one."""
    async with cluster.nodes["c1"].keep(WORKERS, LLAMA, exclusive=exclusive):
        with trio.move_on_after(2 * TTL):
            async with cluster.nodes["c2"].keep(WORKERS, QWEN, exclusive=not exclusive):
                pytest.fail("the block must not begin")
        assert await listed(cluster) == (LLAMA,)


async def test_servers_without_shared_rows_keep_their_rules(autojump_clock, monkeypatch):
    """As with release 0.4, anybody may create a row. A block still resumes."""
    monkeypatch.setattr("catalog.store.schema.HOLDER_COMMANDS", (HoldRow, CheckHolder, ReleaseRow))
    async with open_cluster(GPUS, ADMIN, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Offer(QWEN))
        async with node.keep(WORKERS, LLAMA):
            await node.do(Remove("w1"))
            await trio.sleep(TTL)
            assert await listed(cluster) == (LLAMA,)


async def test_a_holder_that_is_cut_off_ends_before_its_successor_begins(
    autojump_clock, cluster, nursery
):
    """A row never has two holders, and the one that waits for it writes nothing meanwhile."""
    events = []

    async def succeed():
        async with cluster.nodes["c2"].keep(WORKERS, QWEN, exclusive=True):
            events.append("begun")
            await trio.sleep_forever()

    with pytest.raises(RowLost, match="not renewed in time"):  # noqa: PT012
        async with cluster.nodes["c1"].keep(WORKERS, LLAMA, exclusive=True):
            nursery.start_soon(succeed)
            await trio.sleep(2)
            index = cluster.nodes["s1"].server.db.applied
            await trio.sleep(2 * TTL)
            assert cluster.nodes["s1"].server.db.applied == index  # waiting writes nothing
            cluster.partition("c1")
            await trio.sleep(3 * TTL)
    assert (events, await listed(cluster)) == ([], (LLAMA,))
    await trio.sleep(TTL)
    assert (events, await listed(cluster)) == (["begun"], (QWEN,))
    nursery.cancel_scope.cancel()


async def test_a_holder_learns_that_its_row_was_removed_and_spares_its_successor(
    autojump_clock, cluster
):
    """The end of its block does not remove the row that another holder has written."""
    with pytest.raises(RowLost, match="removed"):  # noqa: PT012
        async with cluster.nodes["c1"].keep(WORKERS, LLAMA, exclusive=True):
            await cluster.nodes["s1"].do(Remove("w1"))
            steps = Offer(QWEN), HoldRow("workers", "w1", "successor", 1)
            await cluster.nodes["s1"].do(Transaction(steps))
            await trio.sleep(TTL / 2)
    with suppress(Refused):
        await cluster.nodes["s1"].do(ReleaseRow("workers", "w1", "predecessor", 9))
    assert await listed(cluster) == (QWEN,)


async def test_a_holder_that_is_paused_before_its_first_renewal_learns_why(autojump_clock, cluster):
    """No request has failed, so there is no error to name."""
    with pytest.raises(RowLost):  # noqa: PT012
        async with cluster.nodes["c1"].keep(WORKERS, LLAMA, exclusive=True) as kept:
            autojump_clock.jump(TTL)
            reason = kept.lost
    assert "this process was paused or busy. A longer `ttl=`" in reason


async def test_a_delayed_attempt_does_not_undo_a_later_one(autojump_clock, cluster):
    """The attempts of a holder are numbered, and an older one is refused."""
    node = cluster.nodes["s1"]
    await node.do(Transaction([Offer(QWEN), HoldRow("workers", "w1", "client", 2)]))
    with pytest.raises(Refused):
        await node.do(Transaction([Offer(LLAMA), HoldRow("workers", "w1", "client", 1)]))


@pytest.mark.long
async def test_a_row_outlasts_an_election_and_stays_listed_through_a_long_outage(autojump_clock):
    """A subscriber never sees the row of a living holder removed."""
    async with open_cluster(GPUS) as cluster, trio.open_nursery() as nursery:
        node = cluster.nodes["c1"]
        async with node.keep(WORKERS, LLAMA):
            await cluster.crash(first := (await cluster.leader()).name)
            await trio.sleep(2 * TTL)
        nursery.start_soon(stay_listed, node, LLAMA)
        await trio.sleep(1)
        async with node.subscribe(WORKERS) as rows:
            assert await anext(rows) == (LLAMA,)
            await cluster.crash(second := (await cluster.leader()).name)
            await trio.sleep(2 * TTL)
            await cluster.start(first), await cluster.start(second)
            with trio.move_on_after(3 * TTL):
                async for change in rows:
                    assert change.kind is not catalog.ChangeKind.REMOVED
        assert await listed(cluster) == (LLAMA,)
        nursery.cancel_scope.cancel()


async def test_one_request_renews_all_rows_of_a_client(autojump_clock, cluster, monkeypatch):
    """The leader confirms itself once for each round of renewals, not for each of 20 rows."""
    confirmations, confirm = [], Expiry._confirm

    async def counting(expiry):
        confirmations.append(trio.current_time())
        await confirm(expiry)

    async with AsyncExitStack() as stack:
        for number in range(20):
            await stack.enter_async_context(
                cluster.nodes["c1"].keep(WORKERS, Worker(f"w{number}", ""))
            )
        monkeypatch.setattr(Expiry, "_confirm", counting)
        await trio.sleep(2 * TTL)
        assert len(await listed(cluster)) == 20
    assert 6 <= len(confirmations) <= 9


def test_a_registry_without_kept_rows_has_no_commands_and_tables_for_them():
    """So its schemas are those that the previous release has recorded."""
    schema = FeatureSet([Feature("old", [Table("old", Worker, "name", ttl=1)])])
    assert not [name for name in (*schema.tables, *schema.commands) if "hold" in name]


def test_asyncio_and_threads_keep_rows():
    """Both can change a row, and the loss of a row cancels a block under asyncio."""
    config = catalog.AgentConfig.dev(bind="127.0.0.1:0")

    async def lose_a_row(address):
        async with (
            catalog.aio.connect_node(address) as node,
            node.keep(WORKERS, LLAMA, exclusive=True) as kept,
        ):
            await node.do(Remove("w1"))
            with suppress(RowLost):
                await kept.put(QWEN)
            await asyncio.sleep(60)

    with catalog.blocking.open_node(config, GPUS, ADMIN) as server:
        with server.keep(WORKERS, LLAMA, exclusive=True) as kept:
            kept.put(QWEN)
            kept.check()
            assert server.read(Workers()) == (QWEN,)
        assert server.read(Workers()) == ()
        with pytest.raises(RowLost, match="removed"):
            asyncio.run(lose_a_row(server.address))
        with (  # noqa: PT012
            pytest.raises(RowLost, match="removed"),
            server.keep(WORKERS, LLAMA, exclusive=True) as kept,
        ):
            server.do(Remove("w1"))
            with suppress(RowLost):
                kept.put(QWEN)
            kept.wait_lost()


def test_a_lifespan_under_asyncio_is_not_cancelled_by_the_loss_of_its_row():
    """The row returns instead."""

    async def main():
        config = catalog.AgentConfig.dev(bind="127.0.0.1:0")
        async with (
            catalog.aio.open_node(config, GPUS, ADMIN) as node,
            node.keep(WORKERS, LLAMA) as kept,
        ):
            await node.do(Remove("w1"))
            with suppress(RowLost):
                await kept.put(LLAMA)
            watch = node.watch(Workers())
            while not await anext(watch):
                pass
            assert watch.connected

    asyncio.run(main())
