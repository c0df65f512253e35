"""The calls of a storage may overtake each other, and none of their orders may stop a server."""

from __future__ import annotations

import trio

from quorum.errors import DiskFull
from quorum.storage import SPARE_SNAPSHOTS_MAX
from tests.quorum.trio.test_snapshots import CONFIG, leave_behind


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
    storage = cluster.storages[follower.id]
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
    """The same holds for the snapshots that a leader sends."""
    leader, follower, storage = await start(cluster)
    released = hold(storage, "persist")
    for _ in range(SPARE_SNAPSHOTS_MAX + 1):
        await leave_behind(cluster, leader, follower.id)
        cluster.network.isolate(follower.id)
        await trio.sleep(10)  # until the leader keeps no entries for it
    cluster.network.heal()
    released.set()
    await trio.sleep(1)

    assert 151 == len(await cluster.agree())


async def test_a_trim_does_not_overtake_the_reset_to_its_snapshot(cluster, autojump_clock):
    """On a full disk, earlier writes still wait, and would not fit the trimmed log."""
    leader, follower, storage = await start(cluster)
    persist = storage.persist

    async def fail_once(_batch):
        storage.persist, storage.is_full = persist, True
        raise DiskFull("no space left")

    storage.persist = fail_once
    released = hold(storage, "persist")
    await leader.propose(b"x")
    await trio.sleep(0.1)
    cluster.network.isolate(follower.id)
    await trio.sleep(1)
    await leave_behind(cluster, leader, follower.id)
    released.set()
    await trio.sleep(1)
    await leader.propose(b"x")

    assert 53 == len(await cluster.agree())
    assert 1 == follower.counters().snapshots_received
