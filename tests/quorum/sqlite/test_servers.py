"""Databases on real disks, with their threads: restarts, snapshots, backups and slow statements."""

from __future__ import annotations

import shutil
import threading
from typing import Any

import pytest
import trio
import trio.testing

import quorum.blocking
from quorum import (
    CommandFailed,
    Config,
    JournalStorage,
    Members,
    MemoryNetwork,
    SnapshotFailed,
    Stopped,
    StorageError,
    TcpLinks,
    command,
    connect,
    open_replica,
)
from quorum.backup import restore
from quorum.cli.recover import copy_files
from quorum.recover import recover
from quorum.trio.machine_host import READERS_MAX
from tests.quorum.sqlite.shop import (
    ENDLESS,
    NAMES,
    Shop,
    ShopWithPrices,
    change_file,
    start_cluster,
    until,
)

ITEMS = [f"item {number}" for number in range(35)]


async def fill(replica, items=ITEMS):
    """Add items one by one."""
    for item in items:
        await replica.do(Shop.add, item)


def snapshot_sizes(directory):
    """Return the sizes of the snapshots in a data directory."""
    return [path.stat().st_size for path in directory.glob("snapshot-*[0-9]")]


async def test_a_restart_applies_nothing_again_and_the_log_is_compacted_without_a_copy(
    nursery, tmp_path
):
    """The storage has only a checkpoint, and the database says where the log goes on."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    await fill(cluster.replicas["ann"])
    await until(lambda: cluster.servers["ann"].statistics().snapshot_index >= 30)
    applied = cluster.servers["ann"].applied_index
    await cluster.stop("ann")
    assert max(snapshot_sizes(tmp_path / "ann")) < 500
    await cluster.start("ann")
    assert ITEMS == cluster.replicas["ann"].peek(Shop.names)
    await cluster.replicas["ann"].do(Shop.add, "more")
    server = cluster.servers["ann"]
    assert server.counters().entries_applied <= server.applied_index - applied + 1
    assert [*ITEMS, "more"] == await cluster.replicas["ann"].read(Shop.names)


@pytest.mark.long
@pytest.mark.usefixtures("one_old_server")
async def test_a_new_server_gets_a_copy_after_an_upgrade_and_keeps_only_the_database(
    nursery, tmp_path
):
    """The migration runs once on each old server, also across restarts, and never on the new."""
    cluster = await start_cluster(nursery, tmp_path, ShopWithPrices)
    ann = cluster.replicas["ann"]
    await fill(ann)
    with pytest.raises(ValueError, match="version 2"):
        await ann.do(ShopWithPrices.set_price, ITEMS[0], 1)
    await ann.server.upgrade(2)
    await cluster.start("dan")
    await ann.server.add_member("dan")
    await until(lambda: "dan" in ann.server.statistics().members.voters)
    for name in ("bob", "dan"):
        await cluster.replicas[name].read(Shop.names)
        await cluster.stop(name)
        await cluster.start(name)
    await cluster.replicas["dan"].do(ShopWithPrices.set_price, ITEMS[0], 1)
    for replica in cluster.replicas.values():
        assert [[1], [6]] == await replica.read(Shop.select, "SELECT price FROM items LIMIT 2")
    assert max(snapshot_sizes(tmp_path / "dan")) < 500
    assert ["database-2.sqlite"] == [path.name for path in tmp_path.glob("dan/state/*.sqlite")]
    assert not list(tmp_path.glob("*/state/export-*"))
    assert not cluster.failures


@pytest.mark.long
async def test_a_slow_command_causes_no_election_and_delays_no_local_read(nursery, tmp_path):
    """It lasts for several election timeouts on all servers. They can be stopped during one."""
    release = threading.Event()

    class Slow(Shop):
        @command
        def wait(self) -> None:
            self.db.execute("INSERT INTO items (name) VALUES ('uncommitted')")
            release.wait()

    cluster = await start_cluster(nursery, tmp_path, Slow)
    leader = await cluster.leader()
    replica, term = cluster.replicas[leader.id], leader.term
    async with trio.open_nursery() as callers:
        callers.start_soon(replica.do, Slow.wait)
        await trio.sleep(4 * cluster.config.election_timeout)
        seen = await replica.look(Shop.names)
        release.set()
    assert ([], {term}) == (seen, {server.term for server in cluster.servers.values()})
    with trio.move_on_after(0.3):
        await replica.do(Shop.run, [ENDLESS])
    with trio.fail_after(8):
        for name in NAMES:
            await cluster.stop(name)
    assert not cluster.failures


@pytest.mark.long
async def test_slow_queries_block_no_write_and_end_with_their_callers(nursery, tmp_path):
    """All threads for reads are busy, and are free again after the cancellation."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    ann = cluster.replicas["ann"]
    await fill(ann, ITEMS[:1])
    async with trio.open_nursery() as readers:
        for _ in range(READERS_MAX):
            readers.start_soon(ann.look, Shop.select, ENDLESS)
        await fill(ann, ITEMS[1:])
        readers.cancel_scope.cancel()
    with trio.fail_after(20):
        assert ITEMS == await ann.read(Shop.names)


@pytest.mark.long
async def test_a_changed_database_is_found_by_the_comparison(nursery, tmp_path):
    """Equal rows agree, whatever their files look like, and the odd server is outvoted."""
    cluster = await start_cluster(nursery, tmp_path)
    await fill(cluster.replicas["ann"], ITEMS[:3])
    await cluster.replicas["cem"].read(Shop.names)
    await cluster.stop("cem")
    change_file(tmp_path / "cem", "UPDATE items SET name = 'other' WHERE id = 1")
    change_file(tmp_path / "bob", "VACUUM")
    await cluster.start("cem")
    await until(lambda: cluster.servers["cem"].statistics().difference)
    assert ("ann", "bob") == cluster.servers["cem"].statistics().difference.others
    assert cluster.servers["bob"].statistics().difference is None


@pytest.mark.long
@pytest.mark.parametrize("source", ["backup", "directory"])
async def test_a_new_cluster_begins_with_a_backup_or_a_survivor(nursery, tmp_path, source):
    """It has all rows, tells the object once, and restarts."""

    class Noticing(Shop):
        def _after_recovery(self, at) -> None:
            self.db.execute("INSERT INTO items (name) VALUES ('recovered')")

    old = await start_cluster(nursery, tmp_path / "old", Noticing)
    await fill(old.replicas["ann"])
    await old.servers["ann"].backup(tmp_path / "backup")
    for name in NAMES:
        await old.stop(name)
    storage = JournalStorage(tmp_path / "ann", node="ann", cluster="shop")
    if source == "backup":
        await restore(tmp_path / "backup", storage, Members(voters=("ann",)))
    else:
        copy_files(tmp_path / "old" / "ann", tmp_path / "ann")
        await recover(storage, Members(voters=("ann",)))
    new = await start_cluster(nursery, tmp_path, Noticing, names=("ann",))
    await new.replicas["ann"].do(Shop.add, "more")
    await new.stop("ann")
    await new.start("ann")
    assert [*ITEMS, "recovered", "more"] == await new.replicas["ann"].read(Shop.names)


@pytest.mark.parametrize(
    ("lost", "complaint"), [("state", "were lost or replaced"), ("log", "do not belong together")]
)
async def test_a_server_stops_if_its_database_or_its_log_is_missing(
    nursery, tmp_path, lost, complaint
):
    """It never serves an empty database, or applies a new log to an old one."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    await fill(cluster.replicas["ann"])
    await cluster.stop("ann")
    if lost == "state":
        shutil.rmtree(tmp_path / "ann" / "state")
    else:
        for path in tmp_path.glob("ann/*-0*"):
            path.unlink()
    assert cluster.make_storage is not None
    storage, links = cluster.make_storage("ann"), MemoryNetwork().link("ann")
    with pytest.raises(StorageError, match=complaint), trio.fail_after(30):
        async with open_replica("ann", Shop(), storage=storage, links=links):
            await trio.sleep_forever()


async def test_a_damaged_database_is_not_copied(nursery, tmp_path):
    """So the damage reaches neither a backup nor another server."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    await fill(cluster.replicas["ann"])
    await cluster.stop("ann")
    change_file(tmp_path / "ann", "PRAGMA wal_checkpoint")
    (path,) = tmp_path.glob("ann/state/*.sqlite")
    data = bytearray(path.read_bytes())
    page = data.index(ITEMS[0].encode()) // 4096 * 4096
    data[page : page + 100] = bytes(100)
    path.write_bytes(data)
    await cluster.start("ann")
    with pytest.raises(SnapshotFailed, match="malformed"):
        await (await cluster.leader()).backup(tmp_path / "backup")


async def test_clients_write_read_watch_and_take_backups(tmp_path):
    """`connect` needs nothing special."""
    storage = JournalStorage(tmp_path, node="ann", cluster="shop", members=Members(voters=("ann",)))
    links = TcpLinks("ann", cluster="shop", listen=("127.0.0.1", 0))
    async with (
        open_replica("ann", Shop(), storage=storage, links=links) as replica,
        connect(links.address) as client,
    ):
        watches = [client.watch(Shop.names), replica.watch(Shop.names)]
        assert [[], []] == [await anext(watch) for watch in watches]
        assert 1 == await client.do(Shop.add, "pear")
        assert [["pear"], ["pear"]] == [await anext(watch) for watch in watches]
        with pytest.raises(CommandFailed, match="readonly"):
            await client.read(Shop.select, "DELETE FROM items")
        await client.backup(tmp_path / "backup")
    assert b"pear" in (tmp_path / "backup").read_bytes()


def test_the_facades_read_outside_the_event_loop(tmp_path):
    """Their `peek` may be as slow as a `read`."""
    storage = JournalStorage(tmp_path, node="ann", cluster="shop", members=Members(voters=("ann",)))
    parts: dict[str, Any] = {
        "links": MemoryNetwork().link("ann"),
        "config": Config(campaign_at_start=True),
    }
    with quorum.blocking.open_replica("ann", Shop(), storage=storage, **parts) as shop:
        shop.do(Shop.add, "pear")
        assert (["pear"], False) == shop.peek(lambda it: (it.names(), trio.lowlevel.in_trio_run()))


async def test_a_query_that_meets_the_stop_of_its_server_raises_stopped(nursery, tmp_path):
    """So its caller asks another server, and does not take SQLite's error for an answer."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    replica, has_begun = cluster.replicas["ann"], threading.Event()

    def endless(shop: Shop) -> None:
        has_begun.set()
        shop.select(ENDLESS)

    async def stop() -> None:
        await until(has_begun.is_set)
        await cluster.stop("ann")

    nursery.start_soon(stop)
    with pytest.raises(Stopped):
        await replica.look(endless)
    with pytest.raises(Stopped):
        replica.peek(Shop.names)


async def test_many_watchers_leave_threads_for_other_reads(nursery, tmp_path):
    """Their queries take turns, so a read does not wait behind all of them."""
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    ann, release = cluster.replicas["ann"], threading.Event()
    await fill(ann, ITEMS[:1])
    async with trio.open_nursery() as watchers:
        for _ in range(3 * READERS_MAX):
            watchers.start_soon(ann.watch(lambda _: release.wait(30)).__anext__)
        await trio.testing.wait_all_tasks_blocked()
        try:
            with trio.fail_after(20):
                assert ITEMS[:1] == await ann.read(Shop.names)
        finally:
            release.set()
