"""A lock can be tried, and a block learns that its lock was broken."""

import pytest
import trio

from quorum import Indeterminate, blocking
from quorum.batteries import LeaseLost, Lock, LockHeld, hold
from quorum.lowlevel import open_replica
from quorum.testing import open_cluster
from tests.quorum.batteries.test_fair_locks import alone, both_kinds


async def attempt(lock, name=None):
    async with hold(lock, name=name, wait=False) as token:
        return token


@both_kinds
async def test_a_refused_try_lock_leaves_no_waiter(autojump_clock, kind, name):
    """A successful one is renewed like any other lock."""
    async with open_replica("ann", kind(), **alone()) as lock:
        async with hold(lock, name=name, ttl=3, wait=False) as token:
            await trio.sleep(10)
            with pytest.raises(LockHeld), trio.fail_after(0.1):
                await attempt(lock, name)
        assert kind() == await lock.read(lambda it: it)
        assert token < await attempt(lock, name)


async def test_try_lock_in_an_outage_times_out_without_acquiring(autojump_clock):
    """An outage is not reported as another holder."""
    async with open_cluster(Lock) as cluster:
        lock = cluster.replicas[(await cluster.leader()).name]
        await attempt(lock)
        cluster.network.isolate(lock.server.name)
        with pytest.raises(Indeterminate):
            await attempt(lock)
        cluster.network.heal()
        await trio.sleep(5)
        assert await lock.read(Lock.is_free)


async def test_try_lock_respects_holders_lost_in_a_recovery(autojump_clock):
    """The lock looks free, but such a holder may still run."""
    async with open_replica("ann", Lock(recovered_at=0.0), **alone()) as lock:
        with pytest.raises(LockHeld, match="recovery"):
            await attempt(lock)
        assert await lock.read(Lock.is_free)
        await trio.sleep(15)
        assert await attempt(lock)


def test_a_thread_tries_a_lock_and_learns_at_exit_that_it_was_broken():
    """The block ends long before its first renewal."""
    with blocking.open_replica("ann", Lock(), **alone()) as lock:
        with hold(lock), pytest.raises(LockHeld), hold(lock, wait=False):
            pytest.fail("two holders")
        with pytest.raises(LeaseLost, match="released or taken"), hold(lock, wait=False) as token:
            lock.do(Lock.release, int(token))
        with hold(lock, wait=False):
            pass
