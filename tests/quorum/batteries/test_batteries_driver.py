"""Tests of quorum.batteries on real servers in virtual time: locks, leaders and waiting."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from attrs import define, field

from quorum import Replica
from quorum.batteries import Counter, LeaseLost, Lock, Locks, Queue, Value, hold, leading, wait_item
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica

NAMES = ("ann", "bob", "cem")


@define
class App:
    """Several batteries in one log."""

    lock: Lock = field(factory=Lock)
    locks: Locks = field(factory=Locks)
    jobs: Queue[str] = field(factory=Queue)
    done: Counter = field(factory=Counter)
    limit: Value[int] = field(factory=Value)


@pytest.fixture
def network() -> MemoryNetwork:
    """A network that can be cut."""
    return MemoryNetwork()


@pytest.fixture
async def apps(nursery, network) -> list[Replica[App]]:
    """Three replicas. Tests ask for `autojump_clock`, too."""

    async def serve(name, *, task_status):
        storage = MemoryStorage(members=Members(voters=NAMES))
        async with open_replica(name, App(), storage=storage, links=network.link(name)) as replica:
            task_status.started(replica)
            await trio.sleep_forever()

    return [await nursery.start(serve, name) for name in NAMES]


@pytest.mark.long
async def test_a_lock_provides_mutual_exclusion(apps: list[Replica[App]], network, autojump_clock):
    """Under repeated partitions, fencing tokens increase and lost leases are reported in time."""
    inside: list[str] = []
    tokens: list[int] = []
    lost = []

    async def work(app):
        lock = app.part(lambda app: app.lock)
        while len(tokens) < 40:
            try:
                async with hold(lock, ttl=3.0) as token:
                    inside.append(app.server.name)
                    tokens.append(token)
                    try:
                        assert 1 == len(inside)
                        await trio.sleep(5.0)
                    finally:
                        inside.remove(app.server.name)
            except LeaseLost:
                lost.append(app.server.name)

    async with trio.open_nursery() as workers:
        for app in apps:
            workers.start_soon(work, app)
        while len(tokens) < 40:
            await trio.sleep(7.0)
            network.isolate(*inside or "ann")
            await trio.sleep(6.0)
            network.heal()
    assert sorted(set(tokens)) == tokens
    assert lost


async def test_a_dead_holder_keeps_the_lock_until_its_lease_expires(
    apps: list[Replica[App]], network, autojump_clock
):
    """A waiter acquires the lock when the lease expires, with a higher token."""
    ann, bob, _ = (app.part(lambda app: app.lock) for app in apps)
    await ann.read(Lock.is_free)
    began = trio.current_time()
    first, _ = await ann.do(Lock.acquire, "somebody who dies", 5.0)
    async with hold(bob) as token:
        assert 5.0 <= trio.current_time() - began < 6.0
        assert token > first
        assert "bob" == await ann.read(lambda lock: lock.holder)
    assert await ann.read(Lock.is_free)


async def test_named_locks_are_independent(apps: list[Replica[App]], autojump_clock):
    """Named locks are created on demand and deleted on release."""
    ann, bob, _ = (app.part(lambda app: app.locks) for app in apps)
    async with hold(ann, name="pump"), hold(bob, name="valve"):
        assert {"pump", "valve"} == await ann.read(lambda locks: set(locks.held))
        with trio.move_on_after(20.0) as waited:
            async with hold(bob, name="pump"):
                pass
        assert waited.cancelled_caught, "two holders"
    elected = trio.Event()

    async def job(_token):
        elected.set()

    async with leading(bob, job, name="pump"):
        await elected.wait()
    assert {} == await ann.read(lambda locks: locks.held)


async def test_an_error_in_the_block_releases_the_lock(apps: list[Replica[App]], autojump_clock):
    """The lock is released, and the error propagates unchanged."""
    lock = apps[0].part(lambda app: app.lock)
    with pytest.raises(KeyError):
        async with hold(lock):
            raise KeyError
    assert await lock.read(Lock.is_free)


@pytest.mark.long
async def test_another_candidate_takes_over_when_the_leader_loses_its_lease(
    apps: list[Replica[App]], network, autojump_clock
):
    """Work is cancelled where the lease is lost, and begins where it is won."""
    began: list[str] = []
    working: list[str] = []

    async def work(name, token):
        began.append(name)
        working.append(name)
        try:
            await trio.sleep_forever()
        finally:
            working.remove(name)

    async def campaign(app):
        election = app.part(lambda app: app.lock)
        async with leading(election, partial(work, app.server.name), ttl=3.0):
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for app in apps:
            nursery.start_soon(campaign, app)
        for turns in (1, 2, 3):
            await trio.sleep(20)
            assert turns == len(began)
            assert working == [began[-1]]
            network.heal()
            await trio.sleep(20)
            network.isolate(began[-1])
        nursery.cancel_scope.cancel()


async def test_workers_share_a_queue(apps: list[Replica[App]], autojump_clock):
    """Each item goes to exactly one waiting worker."""

    async def work(app):
        jobs, done = app.part(lambda app: app.jobs), app.part(lambda app: app.done)
        while True:
            await done.do(Counter.add, int(await wait_item(jobs)))

    async with trio.open_nursery() as workers:
        for app in apps:
            workers.start_soon(work, app)
        await trio.sleep(2)
        for number in range(20):
            await apps[number % 3].part(lambda app: app.jobs).do(Queue.put, str(number))
        done = apps[0].part(lambda app: app.done)
        async for total in done.watch(Counter.get):
            if total == sum(range(20)):
                break
        workers.cancel_scope.cancel()


async def test_any_stored_item_can_be_taken(apps: list[Replica[App]], autojump_clock):
    """The result limit is large enough to return any item that could be stored."""
    jobs, job = apps[0].part(lambda app: app.jobs), "x" * 1_000_000
    await jobs.do(Queue.put, job)
    assert [job] == await jobs.do(Queue.take)


async def test_a_setting_is_watched(apps: list[Replica[App]], autojump_clock):
    """Every server sees the initial None, and then each change."""
    here, there = (app.part(lambda app: app.limit) for app in apps[:2])
    updates = there.watch(Value.get)
    assert await anext(updates) is None
    await here.do(Value.put, 5)
    assert 5 == await anext(updates)
    assert (1, 5) == await there.read_stale(Value.versioned)
