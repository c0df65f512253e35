"""The calls of a storage may overtake each other, and none of their orders may stop a server."""

from __future__ import annotations

import pytest
import trio

from quorum.errors import DiskFull
from quorum.lowlevel import Members, MemoryStorage
from quorum.storage import SPARE_SNAPSHOTS_MAX
from tests.quorum.conftest import NAMES, Journal, JournalCluster
from tests.quorum.disk_cluster import FileJournal
from tests.quorum.server.test_snapshots import CONFIG, leave_behind


def hold(storage, method: str) -> trio.Event:
    """Let the calls of a method wait until the returned event is set."""
    call, released = getattr(storage, method), trio.Event()

    async def call_late(argument):
        await released.wait()
        await call(argument)

    setattr(storage, method, call_late)
    return released


async def start(cluster):
    """Return the leader, a follower, and the follower's storage, which writes only in `persist`."""
    cluster.config = CONFIG
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"x")
    await cluster.agree()
    follower = cluster.followers(leader)[0]
    storage = cluster.storages[follower.name]
    storage.persist_nowait = lambda _: False
    return leader, follower, storage


async def test_newer_snapshots_do_not_displace_one_whose_trim_is_slow(cluster, autojump_clock):
    """A storage keeps only a few snapshots that are not current yet."""
    leader, follower, storage = await start(cluster)
    released = hold(storage, "trim")
    for _ in range(100):
        await leader.propose(b"x")
        await trio.sleep(0.01)
    released.set()
    await trio.sleep(1)

    assert 101 == len(await cluster.agree())
    assert await follower.take_snapshot() > 100


async def test_newer_snapshots_do_not_displace_one_whose_reset_is_slow(cluster, autojump_clock):
    """A follower asks for no further snapshot until the previous one is current."""
    leader, follower, storage = await start(cluster)
    released = hold(storage, "persist")
    for _ in range(SPARE_SNAPSHOTS_MAX + 1):
        await leave_behind(cluster, leader, follower.name)
        cluster.network.isolate(follower.name)
        await trio.sleep(10)  # until the leader keeps no entries for it
    cluster.network.heal()
    released.set()
    await trio.sleep(1)

    assert 151 == len(await cluster.agree())


@pytest.mark.parametrize("make", [Journal, FileJournal])
async def test_a_reset_is_retried_after_a_full_disk(nursery, autojump_clock, tmp_path, make):
    """A state machine on disk waits for that write, so it cannot take a snapshot to make room."""
    members = Members(voters=NAMES)

    def make_storage(name):
        storage = MemoryStorage(members=members)
        storage.state_directory = tmp_path / name
        return storage

    cluster = JournalCluster(nursery, make, members, make_storage=make_storage)
    leader, follower, storage = await start(cluster)
    persist = storage.persist

    async def fail_at_reset(batch):
        if any(order.reset for order in batch):
            storage.persist = persist
            raise DiskFull("no space left")
        await persist(batch)

    storage.persist = fail_at_reset
    await leave_behind(cluster, leader, follower.name)
    await leader.propose(b"x")

    assert storage.persist is persist
    with trio.fail_after(10):
        assert 52 == len(await cluster.agree())
