"""A wait that is cancelled takes nothing, and a lock has one holder in asyncio and in threads."""

from __future__ import annotations

import asyncio
import copy
import threading
import time
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from typing import Any

import pytest
import trio

from quorum import Indeterminate, Stopped, aio, blocking, connect
from quorum.batteries import LeaseLost, Lock, Queue, Value, hold, wait_item
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, TcpLinks, open_replica
from quorum.testing import open_cluster

NAMES = ("ann", "bob", "cem")


def alone():
    """Return the arguments for a cluster of one server."""
    storage = MemoryStorage(members=Members(voters=("ann",)))
    return {"storage": storage, "links": MemoryNetwork().link("ann")}


async def cancel_after(turns, wait):
    """Cancel a call after so many turns of the event loop. Return its results: one or none."""
    results = []

    async def call():
        results.append(await wait())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call)
        for _ in range(turns):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    return results


async def test_a_wait_for_an_item_can_be_cancelled_at_any_moment(autojump_clock):
    """The caller has the item, or it is at the front of the queue again."""
    async with open_replica("ann", Queue[int](), **alone()) as queue:
        taken = []
        for number in range(60):
            await queue.do(Queue.put, number)
            taken += await cancel_after(number, lambda: wait_item(queue))

        assert 0 < len(taken) < 60
        assert taken + await queue.do(Queue.take, 60) == list(range(60))


async def test_a_wait_for_a_lock_can_be_cancelled_at_any_moment(autojump_clock):
    """The lock is free afterwards."""

    async def enter():
        async with hold(lock, ttl=1000):
            pass

    async with open_replica("ann", Lock(), **alone()) as lock:
        await lock.do(Lock.release, 1)
        for turns in range(60):
            await cancel_after(turns, enter)
            assert await lock.read(Lock.is_free)


async def test_a_lock_release_is_retried_through_an_outage(autojump_clock):
    """The others need not wait for the end of a long lease."""
    async with open_cluster(Lock) as cluster:
        leader = await cluster.leader()
        lock = cluster.replicas[leader.name]
        async with hold(lock, ttl=3600):
            cluster.network.isolate(leader.name)
        await trio.sleep(2)
        cluster.network.heal()
        await trio.sleep(3)

        assert await lock.read(Lock.is_free)


async def test_a_waiter_wakes_when_a_shorter_lease_replaces_a_long_one(autojump_clock):
    """The lock never looks free, but its long lease has given way to one that soon ends."""

    async def shorten():
        await trio.sleep(1)
        await lock.do(Lock.renew, token, 1.0)

    async with open_replica("ann", Lock(), **alone()) as lock, trio.open_nursery() as nursery:
        token, _ = await lock.do(Lock.acquire, "bob", 3600.0)
        nursery.start_soon(shorten)
        with trio.fail_after(20):
            async with hold(lock) as later:
                assert later > token


@pytest.mark.long
async def test_an_item_taken_by_a_timed_out_call_is_requeued_after_an_outage(autojump_clock):
    """The call has timed out long before its command is applied."""
    async with open_cluster(Queue[int]) as cluster:
        leader = await cluster.leader()
        queue = cluster.replicas[leader.name]
        await queue.do(Queue.put, 7)
        cluster.network.isolate(leader.name)
        with pytest.raises(Indeterminate, match="undone"):
            await wait_item(queue)
        await trio.sleep(30)
        cluster.network.heal()
        await trio.sleep(10)

        assert await queue.do(Queue.take, 2) == [7]


async def test_a_client_that_is_cancelled_as_a_whole_loses_no_item():
    """Its connection stays open for the undo."""
    links = TcpLinks("ann", "test", bind=("127.0.0.1", 0))
    async with open_replica("ann", Queue[int](), storage=alone()["storage"], links=links) as queue:

        async def take():
            async with connect([links.address]) as client:
                taken.append(await wait_item(client))

        taken = []
        for turns in range(0, 100, 3):
            await queue.do(Queue.put, turns)
            await cancel_after(turns, take)

        assert taken + await queue.do(Queue.take, 100) == list(range(0, 100, 3))


@pytest.mark.long
def test_a_wait_for_an_item_in_asyncio_loses_nothing():
    """The item may be on its way between the two threads when the task is cancelled."""

    async def main():
        queue: Any  # `wait_item` is annotated for trio
        async with aio.open_replica("ann", Queue[int](), **alone()) as queue:
            taken = []
            for number in range(40):
                await queue.do(Queue.put, number)
                with suppress(TimeoutError):
                    taken.append(await asyncio.wait_for(wait_item(queue), number * 5e-5))
            while len(taken) < 40:
                taken.append(await asyncio.wait_for(wait_item(queue), 20))
            return taken

    assert sorted(asyncio.run(main())) == list(range(40))


async def test_a_fencing_token_is_an_integer(autojump_clock):
    """It can be copied and passed to a command, and is invalid after its block."""
    async with (
        open_replica("ann", Lock(), **alone()) as lock,
        open_replica("ann", Value[int](), **alone()) as value,
    ):
        async with hold(lock) as token:
            token.check()
            await value.do(Value.put, token)
        assert (type(copy.deepcopy(token)), f"{token}") == (int, str(await value.read(Value.get)))
        with pytest.raises(LeaseLost):
            token.check()


@pytest.mark.parametrize(("lease", "error"), [(0, ValueError), (0.0005, LeaseLost)])
async def test_a_lease_that_is_too_short_is_an_error(autojump_clock, lease, error):
    """The block does not run, and the caller does not wait forever."""
    async with open_replica("ann", Lock(), **alone()) as lock:
        with pytest.raises(error):
            async with hold(lock, ttl=lease):
                pytest.fail("the block ran")
        assert await lock.read(Lock.is_free)


@pytest.mark.long
def test_an_asyncio_block_is_cancelled_before_the_next_one_begins():
    """Its server is cut off, so an attempt to release the lock takes long."""
    network, inside = MemoryNetwork(), []

    async def work(lock, has_begun):
        while not has_begun.is_set():
            with suppress(LeaseLost):
                async with hold(lock, ttl=1.0):
                    inside.append("begin")
                    has_begun.set()
                    try:
                        await asyncio.Event().wait()
                    finally:
                        inside.append("end")

    async def main():
        async with AsyncExitStack() as stack:
            locks = {}
            for name in NAMES:
                storage = MemoryStorage(members=Members(voters=NAMES))
                opening = aio.open_replica(name, Lock(), storage=storage, links=network.link(name))
                locks[name] = await stack.enter_async_context(opening)
            leader = await locks["ann"].server.wait_leader()
            tasks = []
            for name in sorted(set(NAMES) - {leader}):
                has_begun = asyncio.Event()
                tasks.append(asyncio.create_task(work(locks[name], has_begun)))
                await has_begun.wait()
                await locks[name].server.read_stale(partial(network.isolate, name))
            await asyncio.wait(tasks)

    asyncio.run(main())
    assert inside == ["begin", "end"] * 2


@pytest.mark.long
def test_an_asyncio_block_is_cancelled_while_the_trio_thread_is_busy():
    """Servers in other processes could hand the lock on meanwhile."""
    has_ended = threading.Event()

    async def main():
        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            with pytest.raises(LeaseLost):  # noqa: PT012 - the block is what raises
                async with hold(lock, ttl=0.2):
                    busy = asyncio.create_task(lock.server.read_stale(lambda: has_ended.wait(30)))
                    try:
                        await asyncio.Event().wait()
                    finally:
                        has_ended.set()
            return await busy

    assert asyncio.run(main())


@pytest.mark.long
def test_a_thread_notices_a_lost_lock_while_the_trio_thread_is_busy():
    """`check` looks at the clock itself."""

    def wait_for_loss(token):
        for _ in range(600):
            time.sleep(0.01)
            token.check()

    with (
        blocking.open_replica("ann", Lock(), **alone()) as lock,
        pytest.raises(LeaseLost),
        hold(lock, ttl=1.0) as token,
    ):
        lock.server.read_stale(lambda: wait_for_loss(token))


@pytest.mark.long
def test_a_lock_is_not_released_while_its_thread_still_runs():
    """Another thread closes the holder's client. The lease has to expire, as after a crash."""
    links = TcpLinks("ann", "test", bind=("127.0.0.1", 0))
    with ExitStack() as stack:
        lock = stack.enter_context(
            blocking.open_replica("ann", Lock(), storage=alone()["storage"], links=links)
        )
        client = blocking.connect([links.address]).open()
        stack.enter_context(suppress(Stopped))
        token = stack.enter_context(hold(client, ttl=1000))
        client.close()

        with pytest.raises(LeaseLost):
            token.check()
        assert not lock.read(Lock.is_free)
