"""Slow disks, slow links and other calls that merely wait are not overload."""

from __future__ import annotations

from functools import partial
from random import Random
from threading import Event

import pytest
import trio
from attrs import Factory, define

import quorum
from quorum._calls import throttle
from quorum._replica import replica as replica_module
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.calls.load import (
    Disks,
    Outcomes,
    Shop,
    both,
    burst,
    caller_at,
    client_of,
    cluster_with,
    compute,
    flood,
)
from tests.quorum.replica import test_releases as releases

NAMES = ("n1", "n2", "n3")


async def at_leader(cluster):
    return cluster.replicas[(await cluster.leader()).name]


async def check_half_the_capacity(seed):
    """Draw disks and links with which a write takes up to about 4 s."""
    random, disks = Random(seed), Disks()
    sync_max, share = random.choice((0.05, 0.3, 0.6, 1.0, 1.5)), random.choice((0.05, 0.3, 0.49))
    sync_min, rate = sync_max * random.choice((0, 0.2, 1)), random.choice((5, 20, 40))
    delay, link_delay = (random.choice((0.001, 0.03, 0.15)) for _ in range(2))
    async with cluster_with(disks, names=NAMES, config=quorum.Config.wan()) as cluster:
        replica, kind = cluster.replicas[random.choice(NAMES)], random.choice(("replica", "client"))
        async with caller_at(replica, kind, delay=link_delay) as shop:
            disks.sync_seconds = partial(random.uniform, sync_min, sync_max)
            cluster.network.delay = delay
            outcomes = await flood(
                partial(shop.do, Shop.order, share / rate / len(NAMES)), rate, 30
            )
    assert outcomes.keys() == {"success"}, f"seed {seed}"


@pytest.mark.parametrize("seed", range(4))
async def test_a_cluster_under_half_its_capacity_refuses_nothing(seed, autojump_clock):
    await check_half_the_capacity(seed)


@pytest.mark.long
async def test_fresh_seeds_refuse_nothing_under_half_the_capacity(fresh_seeds, autojump_clock):
    for seed in fresh_seeds(4):
        await check_half_the_capacity(seed)


@both
@pytest.mark.parametrize(
    ("syncs", "start_calls", "seconds_max"),
    [
        ((0.3, 0.3), partial(flood, rate=100, seconds=3), 1.0),
        ((0.1, 0.6), partial(flood, rate=20, seconds=20), 2.0),
        ((0.6, 0.6), partial(burst, count=1000), 2.5),
    ],
    ids=["steady", "varying", "burst"],
)
async def test_writes_wait_only_for_the_disks_when_those_become_slow(
    kind, syncs, start_calls, seconds_max, autojump_clock
):
    async with (
        cluster_with(disks := Disks(), names=NAMES) as cluster,
        caller_at(await at_leader(cluster), kind, timeout=7) as shop,
    ):
        disks.sync_seconds = partial(Random(2).uniform, *syncs)
        outcomes = await start_calls(partial(shop.do, Shop.order, 0.0))
    assert outcomes.keys() == {"success"}
    assert outcomes.slowest < seconds_max


@both
async def test_slow_disks_are_no_overload_while_other_work_keeps_the_loop_busy(
    kind, autojump_clock
):
    async def work_nine_tenths_of_the_time():
        while True:
            compute(0.045)
            await trio.sleep(0.005)

    async with (
        cluster_with(disks := Disks()) as cluster,
        caller_at(cluster.replicas["n1"], kind) as shop,
        background_tasks() as nursery,
    ):
        disks.sync_seconds = lambda: 0.6
        nursery.start_soon(work_nine_tenths_of_the_time)
        outcomes = await flood(partial(shop.do, Shop.order, 0.0), 20, 30)
    assert outcomes.keys() == {"success"}
    assert outcomes.slowest < 2.5


@both
async def test_writes_share_batches_once_their_session_is_nearly_full(
    kind, monkeypatch, autojump_clock
):
    """Each call arrives alone, and a round trip has more of them than a session has room for."""
    monkeypatch.setattr(replica_module, "WINDOW_MAX", replica_module.WINDOW_MAX // 32)
    monkeypatch.setattr(throttle, "BATCHES_MAX", throttle.BATCHES_MAX // 32)
    async with (
        cluster_with(disks := Disks()) as cluster,
        caller_at(cluster.replicas["n1"], kind) as shop,
    ):
        disks.sync_seconds = lambda: 1.0
        outcomes = await flood(partial(shop.do, Shop.order, 0.0), 50, 15)
    assert outcomes.keys() == {"success"}
    assert outcomes.slowest < 5


@both
async def test_a_pool_of_workers_recovers_from_a_stall(kind, autojump_clock):
    """The queue never empties, but must return to its order, or the oldest calls would starve."""
    early, late = Outcomes(), Outcomes()

    async def order():
        with trio.fail_after(5):
            await shop.do(Shop.order, 0.04)

    async def work():
        while (elapsed := trio.current_time() - started_at) < 60:
            await (early if elapsed < 30 else late).record(order)

    async with (
        cluster_with(disks := Disks()) as cluster,
        caller_at(cluster.replicas["n1"], kind) as shop,
        trio.open_nursery() as nursery,
    ):
        started_at = trio.current_time()
        for _ in range(40):
            nursery.start_soon(work)
        await trio.sleep(5)
        disks.sync_seconds = lambda: max(0.003, started_at + 11 - trio.current_time())
    assert early["TooSlowError"]
    assert late.keys() == {"success"}


@both
async def test_calls_that_await_an_upgrade_delay_no_other_writes(kind, nursery, autojump_clock):
    """During a rollout, a call that is too new waits for two seconds before it fails."""
    cluster = releases.Cluster(nursery)
    await (await cluster.start(releases.Old, *releases.NAMES)).do(
        releases.Old.add, releases.Job("first")
    )
    replica = await cluster.start(releases.New, releases.NAMES[0])
    await replica.read(releases.New.count)
    async with client_of(replica) as client, background_tasks() as tasks:
        jobs = replica if kind == "replica" else client
        add = partial(jobs.do, releases.New.add, releases.NewJob("old enough"))
        await add()
        too_new = Outcomes()
        clear = partial(too_new.record, partial(jobs.do, releases.New.clear))
        tasks.start_soon(flood, clear, 10, 10)
        outcomes = await flood(add, 20, 6)
    assert outcomes.keys() == {"success"}
    assert outcomes.slowest < 0.5
    assert too_new.keys() == {"NotUpgraded"}
    assert too_new.slowest >= 2


@define
class Archive:
    def lookup(self, number: int) -> int:
        MAY_FINISH.wait(60)
        return number

    @quorum.command
    def clear(self) -> None:
        pass


@define
class Reports:
    archive: Archive = Factory(Archive)

    def lookup(self) -> int:
        return 1

    @quorum.command
    def clear(self) -> None:
        pass


MAY_FINISH = Event()


@pytest.mark.parametrize("read", ["read", "read_stale"])
async def test_slow_queries_do_not_delay_the_quick_ones_of_their_client(read):
    """Twenty slow queries fill their own window, and end after quick ones of the same name."""
    MAY_FINISH.clear()
    async with (
        cluster_with(Disks(), machine=Reports) as cluster,
        client_of(await at_leader(cluster)) as client,
        trio.open_nursery() as nursery,
    ):
        lookup = partial(getattr(client, read), Reports.lookup)
        await client.do(Reports.clear)
        await flood(lookup, 100, 0.05)
        archive = client.part(lambda it: it.archive)
        for number in range(20):
            nursery.start_soon(getattr(archive, read), Archive.lookup, number)
        try:
            outcomes = await flood(lookup, 100, 0.2)
        finally:
            MAY_FINISH.set()
    assert outcomes == {"success": 20}
