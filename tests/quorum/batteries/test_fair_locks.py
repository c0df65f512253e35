"""Waiters get a lock in the order of their requests, and the log says who leads."""

import asyncio
import logging
import queue

import pytest
import trio

from quorum import Moment, aio, blocking
from quorum.batteries import LeaseLost, Lock, Locks, hold, leading
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica
from quorum.testing import open_cluster

both_kinds = pytest.mark.parametrize(("kind", "name"), [(Lock, None), (Locks, "pump")])


def alone():
    storage = MemoryStorage(members=Members(voters=("ann",)))
    return {"storage": storage, "links": MemoryNetwork().link("ann")}


async def test_contenders_that_lock_in_a_loop_take_turns(autojump_clock):
    """The contender at Raft's leader could release and acquire before the others hear of it."""
    turns = []

    async def work(lock):
        while len(turns) < 9:
            async with hold(lock):
                turns.append(lock.server.name)
                await trio.sleep(0.1)

    async with open_cluster(Lock, network=MemoryNetwork(delay=0.001)) as cluster:
        await cluster.leader()
        async with trio.open_nursery() as nursery:
            for lock in cluster.replicas.values():
                nursery.start_soon(work, lock)

    assert {"n1", "n2", "n3"} == set(turns[:3])
    assert turns[:3] * 3 == turns[:9]


@both_kinds
async def test_waiters_keep_their_order_for_longer_than_their_leases(autojump_clock, kind, name):
    """They renew their places."""
    order = []

    async def wait(number):
        async with hold(lock, name=name, ttl=1 + number % 2):
            order.append(number)

    async with open_replica("ann", kind(), **alone()) as lock:
        async with trio.open_nursery() as nursery, hold(lock, name=name):
            for number in range(4):
                nursery.start_soon(wait, number)
                await trio.sleep(0.1)
            await trio.sleep(5)
        assert kind() == await lock.read(lambda it: it)

    assert [0, 1, 2, 3] == order


@both_kinds
async def test_a_waiter_that_gives_up_delays_nobody(autojump_clock, kind, name):
    """It has left the queue when its call has ended."""
    async with open_replica("ann", kind(), **alone()) as lock:
        async with hold(lock, name=name):
            with trio.move_on_after(1):
                async with hold(lock, name=name):
                    pytest.fail("two holders")
        assert kind() == await lock.read(lambda it: it)


async def test_waiters_that_die_delay_the_others_for_one_lease(autojump_clock):
    """Their leases run at the same time, not one after the other."""
    async with open_replica("ann", Lock(), **alone()) as lock:
        async with hold(lock):
            for _ in range(4):
                await lock.do(Lock.acquire_in_turn, 0, "a worker that dies", 3.0)
        with trio.fail_after(3.5):
            async with hold(lock):
                assert {} == await lock.read(lambda it: it.waiters)


def test_a_caller_without_a_ticket_does_not_jump_the_queue():
    """The lock does not look free to it, so it does not spin."""
    lock = Lock()
    token, _ = lock.acquire("ann", 10.0, Moment(1, 0.0))
    assert (0, 9.0, 2) == lock.acquire_in_turn(0, "bob", 10.0, Moment(2, 1.0))
    lock.release(token)

    assert (0, 9.0) == lock.acquire("cem", 10.0, Moment(3, 2.0))
    assert not lock.is_free()
    assert (4, 0.0, 0) == lock.acquire_in_turn(2, "bob", 10.0, Moment(4, 3.0))


def test_dead_waiters_do_not_accumulate_behind_a_lasting_holder():
    """A leader may hold its lock for months, while the other workers are killed and replaced."""
    lock = Lock()
    lock.acquire("ann", 1e9, Moment(1, 0.0))
    for index in range(2, 100):
        lock.acquire_in_turn(0, "a worker that dies", 15.0, Moment(index, 60.0 * index))

    assert [99] == list(lock.waiters)


def test_a_lost_lock_is_released_when_its_asyncio_block_has_ended():
    """The others need not wait for the rest of the lease, which stands still in an outage."""

    async def main():
        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            with pytest.raises(LeaseLost):  # noqa: PT012 - the block is what raises
                async with hold(lock, ttl=3) as token:
                    token.end()  # as when the renewals get no answer
                    try:
                        await asyncio.Event().wait()
                    finally:
                        await asyncio.sleep(0.1)
                        assert not await lock.read(Lock.is_free)
            async with asyncio.timeout(60):
                async for is_free in lock.watch(Lock.is_free):
                    if is_free:
                        break

    asyncio.run(main())


def test_a_thread_that_sleeps_on_its_token_wakes_when_it_is_lost():
    events = queue.Queue()

    def job(token):
        token.wait(0.001)
        events.put("has slept")
        with pytest.raises(LeaseLost):
            token.wait()
        events.put("has woken")

    with blocking.open_replica("ann", Lock(), **alone()) as lock, leading(lock, job, ttl=1e6):
        assert "has slept" == events.get(timeout=60)
    assert "has woken" == events.get_nowait()


@pytest.mark.long
async def test_the_log_says_why_a_job_runs_nowhere_and_who_leads(autojump_clock, caplog):
    """There is one warning for an outage, however long that is."""
    caplog.set_level(logging.INFO, "quorum")
    is_running = trio.Event()

    async def job(_token):
        is_running.set()

    async with open_cluster(Lock) as cluster:
        cluster.network.isolate("n1")
        async with leading(cluster.replicas["n1"], job):
            await trio.sleep(35)
            cluster.network.heal()
            await is_running.wait()

    expected = ["lock_unreachable", "leading_began", "leading_ended"]
    assert expected == [record.event for record in caplog.records if record.event in expected]
