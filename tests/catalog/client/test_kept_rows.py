"""`BaseCatalog.keep`: an expiring row belongs to its holder."""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial
from uuid import uuid4

import pytest
import trio
from attrs import define, evolve

import catalog
import quorum
from catalog import (
    WRITE,
    AccessConfig,
    Denied,
    Holder,
    KeptTable,
    Need,
    Refused,
    RowLost,
    needs,
)
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog._registry.kept_rows import Holders, RowHeld
from catalog.testing import open_cluster
from examples.gpus import Gpus, Worker, stay_listed

TTL = 10
LLAMA, QWEN = Worker("w1", "llama"), Worker("w1", "qwen")


@define
class Admin(Gpus):
    @needs(Need("gpus", WRITE))
    @quorum.command
    def offer(self, worker: Worker, holder: Holder) -> None:
        Gpus.offer(self, worker, holder)
        if worker.model == "toaster":
            raise Refused("a toaster is no GPU")

    @quorum.command
    def forget(self, worker: Worker, holder: Holder) -> None:
        """Hold nothing."""

    @quorum.command
    def remove(self, name: str) -> None:
        self.workers.pop(name)


@pytest.fixture
async def cluster():
    async with open_cluster(Admin, servers=1, clients=2) as cluster:
        yield cluster


async def listed(cluster):
    return await (await cluster.leader()).read(Gpus.listed)


async def test_an_ephemeral_row_exists_inside_keep_and_its_holder_can_update_it(
    autojump_clock, cluster
):
    """The row outlasts its TTL many times, and is removed when the block ends."""
    async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA) as kept:
        await trio.sleep(3 * TTL)
        assert await listed(cluster) == (LLAMA,)
        await kept.put(QWEN)
        await trio.sleep(2 * TTL)
        assert await listed(cluster) == (QWEN,)
    assert await listed(cluster) == ()
    with pytest.raises(RowLost):
        await kept.put(LLAMA)


async def test_a_program_without_an_agent_keeps_a_row(autojump_clock, cluster):
    """It renews the row through its connection."""
    async with cluster.connect("c1") as client, client.keep(Gpus.offer, LLAMA, exclusive=True):
        await trio.sleep(1.5 * TTL)
        assert await listed(cluster) == (LLAMA,)
    assert await listed(cluster) == ()


async def test_keep_runs_the_validation_of_the_command(autojump_clock, cluster):
    """The command can refuse both the first row and a change, and must hold the row."""
    node = cluster.nodes["c1"]
    with pytest.raises(Refused, match="toaster"):
        async with node.keep(Gpus.offer, Worker("w1", "toaster")):
            pytest.fail("the block must not begin")
    async with node.keep(Gpus.offer, LLAMA) as kept:
        with pytest.raises(Refused, match="toaster"):
            await kept.put(Worker("w1", "toaster"))
        with pytest.raises(ValueError, match="open another one"):
            await kept.put(Worker("w2", "llama"))
    with pytest.raises(Refused, match="must pass it to `KeptTable"):
        async with node.keep(Admin.forget, LLAMA):
            pytest.fail("the block must not begin")


async def test_a_restarted_worker_replaces_the_row_of_its_predecessor(autojump_clock):
    """The new process does not renew the row that the old one has left behind."""
    workers = [LLAMA, QWEN]

    async def work(node):
        if node.name == "c1":
            await stay_listed(node, workers.pop(0))

    async with open_cluster(Gpus, servers=1, application=work) as cluster:
        await trio.sleep(3)
        await cluster.crash("c1")
        await cluster.start("c1")
        await trio.sleep(TTL + 3)
        assert await listed(cluster) == (QWEN,)


async def test_others_do_not_keep_the_row_of_a_dead_holder_alive(autojump_clock, cluster):
    """Their writes do not extend its TTL."""
    scheduler = cluster.nodes["s1"]
    await scheduler.do(Gpus.offer, LLAMA, Holder("dead"))
    for _ in range(2 * TTL):
        with suppress(Refused):
            await scheduler.do(Gpus.finish, LLAMA)
            await scheduler.do(Gpus.claim, "llama", "job")
        await trio.sleep(1)
    assert await listed(cluster) == ()
    with pytest.raises(Refused, match="only `keep` can create it"):
        await scheduler.do(Gpus.finish, LLAMA)


@pytest.mark.long
async def test_keep_rewrites_its_latest_row_after_an_outage(autojump_clock, cluster):
    """Meanwhile it says that the row may be gone."""
    async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA) as kept:
        await kept.put(QWEN)
        cluster.partition("c1")
        await trio.sleep(2 * TTL)
        assert "not renewed in time" in kept.lost
        assert await listed(cluster) == ()
        cluster.heal()
        await trio.sleep(6 * TTL)
        assert (kept.lost, await listed(cluster)) == ("", (QWEN,))


async def test_all_holders_in_a_client_share_their_row_again_after_it_is_lost(
    autojump_clock, cluster
):
    """The row stays when only one of them ends."""
    node = cluster.nodes["c1"]
    async with node.keep(Gpus.offer, LLAMA):
        async with node.keep(Gpus.offer, LLAMA):
            await node.do(Admin.remove, "w1")
            await trio.sleep(TTL)
        assert await listed(cluster) == (LLAMA,)


@pytest.mark.long
async def test_an_outage_of_the_servers_does_not_undo_the_writes_of_others(autojump_clock, cluster):
    """The row has survived, so it is only renewed. A watch says when it is not current."""
    node = cluster.nodes["c1"]
    async with node.keep(Gpus.offer, LLAMA) as kept:
        busy, watch = await node.do(Gpus.claim, "llama", "job"), node.watch(Gpus.listed)
        assert (await anext(watch), watch.connected) == ((busy,), True)
        await cluster.crash("s1")
        with trio.move_on_after(6 * TTL):
            await anext(watch)
        assert not watch.connected
        await cluster.start("s1")
        with trio.move_on_after(2 * TTL):
            await anext(watch)
        assert (kept.lost, watch.connected, await listed(cluster)) == ("", True, (busy,))


@pytest.mark.long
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
        await stack.enter_async_context(cluster.nodes[second].keep(Gpus.offer, LLAMA))
        busy = await cluster.nodes["s1"].do(Gpus.claim, "llama", "job")
        scope.cancel()
        await trio.sleep(2 * TTL)
        assert await listed(cluster) == (busy,)
    assert await listed(cluster) == ()


@pytest.mark.long
@pytest.mark.parametrize("exclusive", [False, True])
async def test_an_exclusive_row_has_only_one_holder(autojump_clock, cluster, exclusive):
    """The later block waits, whichever of the two is the exclusive one."""
    async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=exclusive):
        with trio.move_on_after(2 * TTL):
            async with cluster.nodes["c2"].keep(Gpus.offer, QWEN, exclusive=not exclusive):
                pytest.fail("the block must not begin")
        assert await listed(cluster) == (LLAMA,)


@pytest.mark.long
async def test_a_partitioned_holder_stops_before_its_successor_starts(
    autojump_clock, cluster, nursery, monkeypatch
):
    """A row never has two holders, and the one that waits for it writes nothing meanwhile."""
    events, offers, hold = [], [], KeptTable.hold

    def counting(*args, **kwargs):
        offers.append(args)
        hold(*args, **kwargs)

    monkeypatch.setattr(KeptTable, "hold", counting)

    async def succeed():
        async with cluster.nodes["c2"].keep(Gpus.offer, QWEN, exclusive=True):
            events.append("begun")
            await trio.sleep_forever()

    with pytest.raises(RowLost, match="not renewed in time"):  # noqa: PT012
        async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=True):
            nursery.start_soon(succeed)
            await trio.sleep(2)
            offers.clear()
            await trio.sleep(2 * TTL)
            assert offers == []  # waiting writes nothing
            cluster.partition("c1")
            await trio.sleep(3 * TTL)
    assert (events, await listed(cluster)) == ([], (LLAMA,))
    await trio.sleep(TTL)
    assert (events, await listed(cluster)) == (["begun"], (QWEN,))
    nursery.cancel_scope.cancel()


async def test_a_holder_whose_row_was_removed_does_not_delete_its_successors_row(
    autojump_clock, cluster
):
    """The end of its block does not remove the row that another holder has written."""
    with pytest.raises(RowLost, match="removed"):  # noqa: PT012
        async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=True):
            await cluster.nodes["s1"].do(Admin.remove, "w1")
            await cluster.nodes["s1"].do(Gpus.offer, QWEN, Holder("successor", exclusive=True))
            await trio.sleep(TTL / 2)
    await cluster.nodes["s1"].do(Holders.release, "predecessor")
    assert await listed(cluster) == (QWEN,)


async def test_the_next_holder_does_not_wait_for_a_row_lost_in_an_outage(autojump_clock, cluster):
    """No time passes for the servers meanwhile, so the row of the lost block is still there."""
    node = cluster.nodes["c1"]
    with pytest.raises(RowLost):  # noqa: PT012
        async with node.keep(Gpus.offer, LLAMA, exclusive=True):
            await cluster.crash("s1")
            await trio.sleep_forever()
    await cluster.start("s1")
    await listed(cluster)
    with trio.fail_after(TTL / 2):
        async with node.keep(Gpus.offer, QWEN, exclusive=True):
            assert await listed(cluster) == (QWEN,)


async def test_a_holder_that_is_paused_before_its_first_renewal_learns_why(autojump_clock, cluster):
    """No request has failed, so there is no error to name."""
    with pytest.raises(RowLost):  # noqa: PT012
        async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=True) as kept:
            autojump_clock.jump(TTL)
            reason = kept.lost
    assert "this process was paused or busy. A longer `ttl=`" in reason


async def test_a_delayed_attempt_does_not_undo_a_later_one(autojump_clock, cluster):
    """The attempts of a holder are numbered, and an older one is refused."""
    node = cluster.nodes["s1"]
    await node.do(Gpus.offer, QWEN, Holder("client", attempt=2))
    with pytest.raises(Refused):
        await node.do(Gpus.offer, LLAMA, Holder("client", attempt=1))


@pytest.mark.long
async def test_a_row_outlasts_an_election_and_stays_listed_through_a_long_outage(autojump_clock):
    """A subscriber never sees the row of a live holder removed."""
    async with open_cluster(Gpus) as cluster, trio.open_nursery() as nursery:
        node = cluster.nodes["c1"]
        async with node.keep(Gpus.offer, LLAMA):
            await cluster.crash(first := (await cluster.leader()).name)
            await trio.sleep(2 * TTL)
        nursery.start_soon(stay_listed, node, LLAMA)
        await trio.sleep(1)
        rows = node.watch(Gpus.listed)
        assert await anext(rows) == (LLAMA,)
        await cluster.crash(second := (await cluster.leader()).name)
        await trio.sleep(2 * TTL)
        await cluster.start(first), await cluster.start(second)
        with trio.move_on_after(3 * TTL):
            pytest.fail(f"the rows have become {await anext(rows)}")
        assert await listed(cluster) == (LLAMA,)
        nursery.cancel_scope.cancel()


def test_asyncio_and_threads_keep_rows():
    """Both can change a row, and the loss of a row cancels a block under asyncio."""
    config = catalog.AgentConfig.dev(bind="127.0.0.1:0")

    async def lose_a_row(address):
        async with (
            catalog.aio.connect(address, Admin) as node,
            node.keep(Gpus.offer, LLAMA, exclusive=True) as kept,
        ):
            await node.do(Admin.remove, "w1")
            with suppress(RowLost):
                await kept.put(QWEN)
            await asyncio.sleep(60)

    with catalog.blocking.open_catalog(config, Admin()) as server:
        with server.keep(Gpus.offer, LLAMA, exclusive=True) as kept:
            kept.put(QWEN)
            kept.check()
            assert 0 < kept.seconds_left() <= TTL, "the lease is measured by trio's clock"
            assert server.read(Gpus.listed) == (QWEN,)
        assert server.read(Gpus.listed) == ()
        with pytest.raises(RowLost, match="removed"):
            asyncio.run(lose_a_row(server.address))
        with (  # noqa: PT012
            pytest.raises(RowLost, match="removed"),
            server.keep(Gpus.offer, LLAMA, exclusive=True) as kept,
        ):
            server.do(Admin.remove, "w1")
            with suppress(RowLost):
                kept.put(QWEN)
            kept.wait_lost()


def test_a_lifespan_under_asyncio_is_not_cancelled_by_the_loss_of_its_row():
    """The row returns instead."""

    async def main():
        config = catalog.AgentConfig.dev(bind="127.0.0.1:0")
        async with (
            catalog.aio.open_catalog(config, Admin()) as node,
            node.keep(Gpus.offer, LLAMA) as kept,
        ):
            await node.do(Admin.remove, "w1")
            with suppress(RowLost):
                await kept.put(LLAMA)
            watch = node.watch(Gpus.listed)
            while not await anext(watch):
                pass
            assert watch.connected

    asyncio.run(main())


async def test_a_refused_rival_cannot_release_the_hold(autojump_clock, cluster):
    """If the refusal had the holder's ID, two blocks could believe that they have the row."""
    other = cluster.nodes["c2"]
    async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=True):
        with pytest.raises(RowHeld) as refusal:
            await other.do(Gpus.offer, QWEN, Holder("rival"))
        await other.do(Holders.release, refusal.value.rival)

        assert await listed(cluster) == (LLAMA,)


async def test_a_renewal_is_logged_only_with_the_holders_secret(autojump_clock):
    """A block with few rights still renews its row, and learns when a command has removed it."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root")
    policy = Policy(str(uuid4()), "gpus", 'feature "gpus" { policy = "write" }')
    async with open_cluster(Admin, servers=1, configure=partial(evolve, acl=acl)) as cluster:
        anonymous, raft = cluster.nodes["c1"], cluster.nodes["s1"].raft
        root = anonymous.with_token("root")
        await root.do(Tokens.set_policy, policy)
        await root.do(Tokens.set_token, Token(str(uuid4()), "worker", policies=[policy.id]))
        await trio.sleep(1)
        before = raft.applied_index
        for command in (Holders.renew, Holders.release):
            with pytest.raises(Denied):
                await anonymous.do(command, "a guess")
        assert before == raft.applied_index

        async with anonymous.with_token("worker").keep(Gpus.offer, LLAMA) as kept:
            await trio.sleep(3 * TTL)
            assert not kept.lost
            await root.do(Admin.remove, "w1")
            await trio.sleep(TTL)
            assert await root.read(Gpus.listed)  # it has written the row again


async def test_a_lagging_server_does_not_cost_an_exclusive_holder_its_row(
    autojump_clock, cluster, monkeypatch
):
    """Its watch may begin with a state from before the acquisition."""

    async def at_once(*_):
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(catalog.KeptRow, "_wait_for_release", at_once)
    async with cluster.nodes["c1"].keep(Gpus.offer, LLAMA, exclusive=True) as kept:
        await trio.sleep(TTL)
        assert not kept.lost
