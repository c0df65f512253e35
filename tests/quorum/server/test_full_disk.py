"""A log that fills its disk is compacted, in the space that was reserved for a snapshot."""

from __future__ import annotations

import errno
import shutil
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from quorum import Config, Unavailable
from quorum._core.effects import Persist
from quorum._core.messages import Entries
from quorum._server import full_disk
from quorum._server.full_disk import POLL_SECONDS, RETRY_SECONDS
from quorum.errors import DiskFull, Overloaded, SnapshotFailed, StorageError
from quorum.lowlevel import CommandMachine, JournalStorage, Members, MemoryNetwork, open_server
from tests.quorum.disk_cluster import FileJournal
from tests.quorum.storage.faulty_disk import FaultyDisk
from tests.quorum.storage.test_journal_storage import failing

SPACE = 400_000
QUICK = Config(heartbeat=0.02, election_timeout=0.1)


class Counter(CommandMachine):
    """Counts commands. Its snapshots have a chosen size."""

    def __init__(self, size: int = 20_000) -> None:
        self.total, self.size = 0, size

    def command(self, entry):
        self.total += 1
        return self.total

    def snapshot(self):
        return b"%*d" % (self.size, self.total)

    def restore(self, snapshot):
        self.total = int(snapshot)


def journal(disk, name="ann", voters=("ann",), **options):
    options |= {"fill_bytes": 10_000, "disk": disk, "in_thread": False}
    return JournalStorage(Path("/j"), name=name, cluster="x", members=Members(voters), **options)


def alone(disk, machine, **options):
    links = MemoryNetwork().link("ann")
    return open_server("ann", machine, storage=journal(disk, **options), links=links)


@pytest.mark.parametrize("segment_bytes", [70_000, 10 * SPACE])
@pytest.mark.parametrize("command_bytes", [2_000, 50_000])
async def test_a_server_continues_when_its_log_has_filled_the_disk(
    autojump_clock, caplog, segment_bytes, command_bytes
):
    """It does so repeatedly, with one segment or many, and loses nothing."""
    disk, count = FaultyDisk(space=SPACE), 3 * SPACE // command_bytes
    async with alone(disk, Counter(), segment_bytes=segment_bytes) as server:
        await server.wait_leader()
        for number in range(count):
            assert number + 1 == await server.propose(bytes(command_bytes))
    assert "the disk of ann is full" in caplog.text
    async with alone(next(disk.survivors()), Counter()) as server:
        await server.wait_leader()
        assert count + 1 == await server.propose(b"")


async def test_the_snapshot_that_frees_space_may_take_long(autojump_clock, monkeypatch):
    """The write that waits for it makes the disk count as stalled, but the server continues."""
    save = JournalStorage.save_snapshot

    async def save_slowly(*arguments):
        await trio.sleep(2 * Config().disk_grace)
        await save(*arguments)

    monkeypatch.setattr(JournalStorage, "save_snapshot", save_slowly)
    async with alone(FaultyDisk(space=SPACE), Counter()) as server:
        await server.wait_leader()
        while not server.statistics().snapshot_index:
            await server.propose(bytes(50_000))
        await server.wait_leader()
        await server.propose(bytes(50_000))


@pytest.mark.parametrize("seconds", [90, 150])
async def test_a_snapshot_frees_space_after_the_write_has_stopped_waiting(
    autojump_clock, monkeypatch, seconds
):
    """It outlasts one or both of the write's waits, and the server still needs no operator."""
    save = JournalStorage.save_snapshot

    async def save_slowly(*arguments):
        await trio.sleep(seconds)
        await save(*arguments)

    monkeypatch.setattr(JournalStorage, "save_snapshot", save_slowly)
    async with alone(FaultyDisk(space=SPACE), Counter()) as server:
        await server.wait_leader()
        await server.propose(bytes(SPACE // 2))
        server.submit(bytes(SPACE // 2))
        await trio.sleep(seconds - 1)
        assert server.statistics().stalled
        await trio.sleep(3 * seconds)
        assert await server.propose(b"") == 3


async def test_a_snapshot_on_a_full_disk_replaces_the_whole_log(autojump_clock):
    """The server starts on that disk, and keeps no tail."""
    disk = FaultyDisk(space=SPACE)
    storage = journal(disk)
    await storage.load()
    with pytest.raises(DiskFull):  # noqa: PT012 - until it is full
        for index in range(1, SPACE):
            entries = Entries(index, (1,), (0,), b"\x00", (bytes(2_000),))
            await storage.persist([Persist(index, 1, None, entries)])
    await storage.close()
    async with alone(disk, Counter()) as server:
        await server.wait_leader()
        await server.read_barrier()
        await server.take_snapshot()
        assert index == await server.propose(bytes(2_000))
    assert SPACE / 2 > sum(len(disk.read(Path("/j", name))) for name in disk.names(Path("/j")))


class CounterWithFiles(Counter):
    """Stands for a machine on disk: it has a folder, and needs space before each snapshot."""

    def __init__(self, disk: FaultyDisk) -> None:
        super().__init__(size=1)
        self.disk = disk
        disk.put(Path("/j/state"), b"")

    def snapshot(self):
        self.disk.check_space(20_000)
        return super().snapshot()


async def test_an_on_disk_machine_gets_the_reserved_space_before_the_log(
    autojump_clock, monkeypatch
):
    """The reserve lets the machine sync, so the log is compacted repeatedly."""
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=SPACE))
    disk = FaultyDisk(space=SPACE)
    async with alone(disk, CounterWithFiles(disk)) as server:
        await server.wait_leader()
        for _ in range(200):
            await server.propose(bytes(5_000))


async def test_an_on_disk_machine_gets_the_reserved_space_when_starting_on_a_full_disk(
    tmp_path, monkeypatch
):
    """It may have stopped at a command. The log is compacted before it takes another one."""

    async def add(name):
        storage = JournalStorage(tmp_path, name="ann", cluster="x", members=Members(("ann",)))
        links = MemoryNetwork().link("ann")
        async with open_server(
            "ann", FileJournal(), storage=storage, links=links, config=QUICK
        ) as ann:
            reserved = (tmp_path / "reserve").stat().st_size
            await ann.wait_leader()
            await ann.propose(name.encode())
            return bool(reserved), bool(ann.statistics().snapshot_index)

    assert (True, False) == await add("a")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    assert (False, True) == await add("b")
    assert (tmp_path / "reserve").stat().st_size


async def test_the_reserved_disk_space_grows_with_the_state(autojump_clock):
    """A snapshot that is larger than the first reserve fits, once one like it was taken."""
    async with alone(FaultyDisk(space=SPACE), Counter(100_000)) as server:
        await server.wait_leader()
        await server.propose(b"")
        await server.take_snapshot()
        for _ in range(100):
            await server.propose(bytes(5_000))


async def fill(server, size=5_000):
    """Propose commands until one is refused, and return how many were applied."""
    for count in range(SPACE):
        try:
            await server.propose(bytes(size))
        except Overloaded as refusal:
            assert "disk is full" in str(refusal)  # noqa: PT017 - the count is the result
            return count
    raise AssertionError("the disk never became full")


@pytest.mark.long
@pytest.mark.parametrize("has_failed_before", [False, True])
async def test_a_server_refuses_commands_and_serves_reads_until_a_snapshot_fits(
    autojump_clock, caplog, has_failed_before
):
    """An earlier snapshot that did not fit has left the reserve for the last write."""
    disk, machine = FaultyDisk(space=SPACE), Counter(SPACE)
    async with alone(disk, machine) as server:
        await server.wait_leader()
        await server.propose(b"")
        if has_failed_before:
            with pytest.raises(SnapshotFailed):
                await server.take_snapshot()
        count = 1 + await fill(server)
        await trio.sleep(10 * RETRY_SECONDS)
        await server.read_barrier()
        assert (count, 0) == (machine.total, await fill(server))
        assert "Free some space" in caplog.text

        disk.space = 4 * SPACE
        await trio.sleep(2 * RETRY_SECONDS)
        assert count + 1 == await server.propose(b"")


async def test_commands_are_accepted_soon_after_space_is_freed(autojump_clock, monkeypatch):
    """The server watches the free space, and does not wait for its next periodic attempt."""
    disk = FaultyDisk(space=SPACE)

    async def free_bytes(_):
        return disk.space

    monkeypatch.setattr(full_disk, "_free_bytes", free_bytes)
    async with alone(disk, Counter(SPACE)) as server:
        await server.wait_leader()
        count = await fill(server)
        await trio.sleep(2 * POLL_SECONDS)
        disk.space = 10 * SPACE
        await trio.sleep(2 * POLL_SECONDS)
        assert count + 1 == await server.propose(b"")


async def test_a_write_that_does_not_fit_at_all_waits_for_free_space(autojump_clock):
    """Meanwhile the server counts as stalled, so that its clients go elsewhere."""
    disk, machine = FaultyDisk(space=SPACE), Counter()
    async with alone(disk, machine) as server:
        await server.wait_leader()
        server.submit(bytes(SPACE))
        await trio.sleep(10 * RETRY_SECONDS)
        assert server.statistics().stalled
        disk.space = 4 * SPACE
        await trio.sleep(2 * RETRY_SECONDS)
        assert await server.propose(b"") == 2


@pytest.mark.long
@pytest.mark.parametrize("are_all_full", [False, True])
async def test_a_leader_with_a_full_disk_transfers_leadership(autojump_clock, are_all_full):
    """If all disks are full, all servers still serve reads."""
    names, network = ("ann", "bob", "cem"), MemoryNetwork()
    disks, machines = {n: FaultyDisk() for n in names}, {n: Counter(SPACE) for n in names}
    async with AsyncExitStack() as stack:
        servers = {}
        for name in names:
            parts = {"storage": journal(disks[name], name, names), "links": network.link(name)}
            opened = open_server(name, machines[name], config=Config(forward=True), **parts)
            servers[name] = await stack.enter_async_context(opened)
        first = await servers["ann"].wait_leader()
        for name in names if are_all_full else [first]:
            disks[name].space = SPACE
        other, count = servers[min(set(names) - {first})], 0
        for _ in range(200):
            with suppress(Unavailable):
                count = await other.propose(bytes(5_000))
            await trio.sleep(0.5)
        assert (count < 100) == are_all_full
        for server in servers.values() if are_all_full else [other]:
            await server.read_barrier()

        for disk in disks.values():
            disk.space = None
        await trio.sleep(2 * RETRY_SECONDS)
        await other.propose(b"")
        await trio.sleep(3)
    assert [count + 1] * 3 == [machine.total for machine in machines.values()]


async def test_an_on_disk_machine_may_defer_its_sync(tmp_path):
    """Its server keeps the log, and continues."""

    class WithoutRoom(FileJournal):
        is_full = True

        def sync(self, index):
            if self.is_full:
                raise DiskFull("no room for the state")
            super().sync(index)

    storage = JournalStorage(tmp_path, name="ann", cluster="x", members=Members(("ann",)))
    machine, links = WithoutRoom(), MemoryNetwork().link("ann")
    async with open_server("ann", machine, storage=storage, links=links, config=QUICK) as ann:
        await ann.wait_leader()
        await ann.propose(b"a")
        with pytest.raises(SnapshotFailed, match="no room for the state"):
            await ann.take_snapshot()
        await ann.propose(b"b")
        machine.is_full = False
        assert await ann.take_snapshot()


async def test_requested_snapshots_that_fail_are_logged_once_per_backoff_interval(
    autojump_clock, caplog
):
    """They do not lengthen the backoff either, so the time that the log names is true."""

    class Unsaved(Counter):
        def snapshot(self):
            raise OSError("no room")

    storage, links = journal(FaultyDisk(), "ann", ("ann",)), MemoryNetwork().link("ann")
    async with open_server("ann", Unsaved(), storage=storage, links=links) as ann:
        await ann.wait_leader()
        await ann.propose(b"a")
        for _ in range(30):
            with pytest.raises(SnapshotFailed, match="no room"):
                await ann.take_snapshot()
            await trio.sleep(0.5)
        pauses = [text.partition("the next attempt is in ")[2] for text in caplog.messages]
    assert [pause.split()[0] for pause in pauses if pause] == ["10", "20"]


async def test_leaders_and_followers_recover_from_full_disks(autojump_clock):
    """Their disks are full at different times."""
    names, network, machines = ("ann", "bob", "cem"), MemoryNetwork(), []
    async with AsyncExitStack() as stack:
        servers = {}
        for number, name in enumerate(names):
            machines.append(Counter())
            storage = journal(FaultyDisk(space=SPACE - 70_000 * number), name, names)
            opened = open_server(name, machines[-1], storage=storage, links=network.link(name))
            servers[name] = await stack.enter_async_context(opened)
        leader = servers[await servers["ann"].wait_leader()]
        for _ in range(200):
            await leader.propose(bytes(5_000))
        await trio.sleep(3)
    assert [200] * 3 == [machine.total for machine in machines]


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        (errno.ENOSPC, "Free some space, then restart it"),
        (errno.EACCES, "to the server's user, then restart it"),
        (errno.EIO, "Repair the disk, then restart it"),
    ],
)
async def test_a_server_restarts_with_its_data_after_a_disk_error(autojump_clock, code, advice):
    """The write that failed was not acknowledged, so it may or may not have been stored."""
    disk = FaultyDisk()

    async def write_until_it_fails():
        async with alone(disk, Counter()) as server:
            await server.wait_leader()
            await server.propose(b"acknowledged")
            disk.before = failing("sync", 1, code)
            server.submit(b"failed")
            await trio.sleep(60)

    with pytest.raises(StorageError, match=advice):
        await write_until_it_fails()
    async with alone(disk, Counter()) as server:
        await server.wait_leader()
        assert await server.propose(b"") in (2, 3)
