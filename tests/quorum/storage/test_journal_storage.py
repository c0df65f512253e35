"""`JournalStorage`, its worker and its disk: threads, failures and the real file system."""

from __future__ import annotations

import errno
import os
import threading
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing
from attrs import evolve

from quorum._core.effects import Trim
from quorum._core.messages import Members, SnapshotMark
from quorum.errors import (
    AlreadyBootstrapped,
    ConfigError,
    SnapshotFailed,
    StorageError,
    WrongDirectory,
)
from quorum.storage import CHUNK_BYTES, SPARE_SNAPSHOTS_MAX
from quorum.storage import _journal_storage as journal_storage
from quorum.storage import _segment_writer as segment_writer
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import segment_name
from quorum.storage._journal_storage import FAST_WRITE_ENTRIES_MAX, WRITES_PER_PROBE, JournalStorage
from quorum.storage._snapshot_file import snapshot_name
from quorum.storage._worker_thread import WorkerThread
from quorum.testing._storages import entries, write
from quorumkit import _system as system
from tests.quorum.storage.faulty_disk import FaultyDisk, PowerCut

MARK = SnapshotMark(2, 1, 10)


def journal(place: Path, *, disk: FaultyDisk | None = None, node: str = "n1") -> JournalStorage:
    return JournalStorage(place, name=node, cluster="test", disk=disk, in_thread=False)


INITIAL_MEMBERS = Members(("n1", "n2"), addresses=(("n1", "here:1"),))


def bootstrapped(place: Path, members: Members | None) -> JournalStorage:
    return JournalStorage(place, name="n1", cluster="test", members=members)


async def test_a_cluster_is_bootstrapped_once(tmp_path: Path) -> None:
    """A restart may give the same members, with any addresses, or none. Others are refused."""
    for members in (INITIAL_MEMBERS, INITIAL_MEMBERS, None, Members(("n2", "n1"))):
        storage = bootstrapped(tmp_path, members)
        found = await storage.load()
        await storage.close()
        assert found.mark == SnapshotMark(members=INITIAL_MEMBERS)
    before = RealDisk().names(tmp_path)
    for members in (Members(("n1",)), Members(("n1", "n2"), learners=("n3",)), Members()):
        storage = bootstrapped(tmp_path, members)
        with pytest.raises(
            AlreadyBootstrapped, match="was bootstrapped with voters n1, n2; one that"
        ):
            await storage.load()
        await storage.close()
    assert before == RealDisk().names(tmp_path)


async def test_bootstrap_members_are_ignored_after_a_change(tmp_path: Path, caplog) -> None:
    """The bootstrap members survive snapshots with other members, and many segments."""
    storage = JournalStorage(
        tmp_path, name="n1", cluster="test", members=INITIAL_MEMBERS, segment_bytes=1000, sync=False
    )
    await storage.load()
    mark = SnapshotMark(50, 1, 10, Members(("n7", "n8")), 9)
    for first in range(1, 101, 10):
        await storage.persist([write(entries(first, *[1] * 10))])
    await storage.save_snapshot(mark, b"state")
    await storage.trim(Trim(mark, 51, 1))
    await storage.close()
    storage = bootstrapped(tmp_path, Members(("n1", "n8")))
    await storage.load()
    await storage.close()
    assert "bootstrap members n1, n8, because it has data. The members are n7, n8" in caplog.text
    storage = bootstrapped(tmp_path, INITIAL_MEMBERS)
    assert mark == (await storage.load()).mark
    await storage.close()


async def test_an_added_server_does_not_bootstrap(tmp_path: Path) -> None:
    """Its directory began without members; it is part of a cluster already."""
    storage = bootstrapped(tmp_path, None)
    await storage.load()
    await storage.close()
    with pytest.raises(AlreadyBootstrapped, match="this server was added to later; one that was"):
        await bootstrapped(tmp_path, INITIAL_MEMBERS).load()


def test_members_without_the_server_itself_are_a_mistake(tmp_path: Path) -> None:
    """Nothing is begun with them."""
    with pytest.raises(ConfigError, match="without this server, n1"):
        bootstrapped(tmp_path, Members(("n8", "n9")))


@pytest.mark.parametrize(("node", "cluster"), [("n2", "test"), ("n1", "other")])
async def test_a_foreign_directory_is_refused(tmp_path: Path, node: str, cluster: str) -> None:
    """A directory of another server or cluster is not touched, and both are named."""
    storage = journal(tmp_path)
    await storage.load()
    await storage.close()
    before = RealDisk().names(tmp_path)
    foreign = JournalStorage(tmp_path, name=node, cluster=cluster)
    with pytest.raises(WrongDirectory, match="belongs to server 'n1' of cluster 'test'") as raised:
        await foreign.load()
    await foreign.close()

    is_renamed = node == "n1"
    assert is_renamed == ("`cluster='test'`" in str(raised.value))
    assert before == RealDisk().names(tmp_path)


async def test_a_data_directory_is_locked_while_open(tmp_path: Path) -> None:
    """While one storage has the directory, another is refused; afterwards it is not."""
    first, second, third = (journal(tmp_path) for _ in range(3))
    await first.load()
    with pytest.raises(StorageError, match="in use by another process"):
        await second.load()
    await first.persist([write(entries(1, 1))])
    await first.close()
    await second.close()
    assert entries(1, 1) == (await third.load()).entries
    await third.close()


async def test_storage_refuses_calls_before_load_and_after_close(tmp_path: Path) -> None:
    """A storage that is not open says so."""
    storage = journal(tmp_path / "deep" / "er")
    with pytest.raises(StorageError, match="load it first"):
        await storage.persist([write()])
    await storage.load()
    await storage.close()
    for call in (storage.persist([write()]), storage.save_snapshot(MARK, b"")):
        with pytest.raises(StorageError, match="closed"):
            await call


def failing(name: str, at: int, code: int) -> Callable[[str, int], None]:
    """The `at`-th operation of this name fails once; the next ones would work."""
    seen = 0

    def before(operation: str, _number: int) -> None:
        nonlocal seen
        seen += operation == name
        if operation == name and seen == at:
            raise OSError(code, os.strerror(code))

    return before


@pytest.mark.parametrize("operation", ["write", "sync"])
async def test_a_write_failure_is_permanent(operation: str) -> None:
    """After one failed write or sync nothing is acknowledged any more, though the disk works."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    await storage.persist([write(entries(1, 1))])
    disk.before = failing(operation, 1, errno.EIO)
    for _ in range(3):
        with pytest.raises(StorageError, match="acknowledges nothing more"):
            await storage.persist([write(entries(2, 1))])
    for call in (storage.trim(Trim(SnapshotMark(), 1, 0)), storage.save_snapshot(MARK, b"")):
        with pytest.raises(StorageError, match="acknowledges nothing more"):
            await call
    operations = disk.operations
    await storage.close()

    assert operations == disk.operations
    again = journal(Path("/j"), disk=next(disk.survivors()))
    assert entries(1, 1) == (await again.load()).entries
    await again.close()


async def test_a_full_disk_is_reported() -> None:
    """Without space the error says what to do, and what was acknowledged is safe."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    disk.before = failing("write", 1, errno.ENOSPC)
    for _ in range(2):
        with pytest.raises(StorageError, match=r"no space is left for .j.* Free some space"):
            await storage.persist([write()])
    await storage.close()


@pytest.mark.parametrize(
    ("operation", "at"), [("create", 1), ("write", 1), ("write", 2), ("sync", 1), ("rename", 1)]
)
async def test_a_failed_snapshot_save_loses_nothing_else(operation: str, at: int) -> None:
    """Its space is free again, the older one is active, and the journal continues."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    await storage.persist([write(entries(1, 1, 1, 1))])
    older = SnapshotMark(1, 1)
    await storage.save_snapshot(older, b"old")
    await storage.trim(Trim(older, 2, 1))
    disk.remove(Path("/j/reserve"))  # with it a failed write would be repeated
    before = disk.names(Path("/j"))
    disk.before = failing(operation, at, errno.ENOSPC)
    with pytest.raises(SnapshotFailed, match=r"at index 2 was not saved: no space is left \(.j\)"):
        await storage.save_snapshot(MARK, [b"a", b"b", b"c"])
    left = [name for name in disk.names(Path("/j")) if name not in before]
    assert (operation in ("create", "rename")) == bool(left)  # as far as the disk lets us
    await storage.persist([write(entries(4, 1))])
    await storage.save_snapshot(MARK, [b"a", b"b", b"c"])
    await storage.trim(Trim(MARK, 3, 1))
    await storage.close()
    again = journal(Path("/j"), disk=next(disk.survivors()))
    found = await again.load()
    snapshot = await again.open_snapshot(MARK)
    assert (MARK, entries(3, 1, 1)) == (found.mark, found.entries)
    assert await snapshot.read(0, 9) == b"abc"
    await again.close()


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
async def test_a_failed_incoming_snapshot_leaves_no_files(operation: str) -> None:
    """Each step reports the failure, and the journal continues."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    before = disk.names(Path("/j"))
    disk.before = failing(operation, 1, errno.EIO)
    with pytest.raises(SnapshotFailed, match=r"at index 2 was not saved: \[Errno 5\]"):  # noqa: PT012 - the block is the point
        incoming = await storage.receive_snapshot(MARK)
        try:
            await incoming.write(b"abc")
            await incoming.save()
        finally:
            incoming.discard()
    if operation != "create":
        assert before == disk.names(Path("/j"))
    await storage.persist([write(entries(1, 1))])
    await storage.close()


@pytest.mark.long
async def test_a_large_snapshot_is_never_whole_in_memory(tmp_path: Path) -> None:
    """A snapshot of 64 MiB needs only a few MiB of memory."""
    storage = JournalStorage(tmp_path, name="n1", cluster="test")
    await storage.load()
    chunk = Random(1).randbytes(CHUNK_BYTES)
    tracemalloc.start()
    try:
        await storage.save_snapshot(MARK, (bytes(chunk[::-1]) for _ in range(64)))
        incoming = await storage.receive_snapshot(SnapshotMark(3, 1))
        snapshot = await storage.open_snapshot(MARK)
        for offset in range(0, snapshot.size, CHUNK_BYTES):
            await incoming.write(await snapshot.read(offset, CHUNK_BYTES))
        await incoming.save()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    snapshot.close()
    incoming.discard()
    await storage.close()

    assert incoming.size == snapshot.size == 64 * CHUNK_BYTES
    assert peak < 8 * CHUNK_BYTES


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_directory"])
async def test_a_first_start_that_fails_can_be_repeated(operation: str) -> None:
    """Whatever it left in the directory does not disturb the next one."""
    disk = FaultyDisk(failing(operation, 1, errno.EIO))
    storage = journal(Path("/j"), disk=disk)
    with pytest.raises(StorageError):
        await storage.load()
    await storage.close()
    storage = journal(Path("/j"), disk=disk)
    assert len((await storage.load()).entries) == 0
    await storage.persist([write(entries(1, 1))])
    await storage.close()


@pytest.mark.parametrize("operation", ["write", "sync", "sync_directory"])
async def test_a_start_that_fails_can_be_repeated(operation: str) -> None:
    """An error while opening is reported, unlocks the directory, and loses nothing."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    await storage.persist([write(entries(1, 1))])
    await storage.close()
    disk.before = failing(operation, 1, errno.EIO)
    storage = journal(Path("/j"), disk=disk)
    with pytest.raises(StorageError):
        await storage.load()
    await storage.close()
    storage = journal(Path("/j"), disk=disk)
    assert entries(1, 1) == (await storage.load()).entries
    await storage.close()


async def test_an_error_names_the_file() -> None:
    """The file may belong to another user, for example."""

    def before(_operation: str, _number: int) -> None:
        raise PermissionError(errno.EACCES, "not yours", "/j/some-file")

    storage = journal(Path("/j"), disk=FaultyDisk(before))
    with pytest.raises(StorageError, match=r"not yours: '/j/some-file'.* the server's user"):
        await storage.load()
    await storage.close()


async def test_a_torn_write_is_reported(caplog) -> None:
    """A torn write is dropped, and its size is reported."""
    disk = FaultyDisk()
    storage = journal(Path("/j"), disk=disk)
    await storage.load()
    assert storage.report is not None
    assert (storage.report.segments, storage.report.dropped_bytes) == (0, 0)

    def cut_power(operation: str, _number: int) -> None:
        if operation == "sync":
            raise PowerCut

    disk.before = cut_power
    with pytest.raises(StorageError):
        await storage.persist([write(entries(1, 1))])
    reports = []
    for survivor in disk.survivors():
        storage = journal(Path("/j"), disk=survivor)
        await storage.load()
        assert storage.report is not None
        reports.append((storage.report.records, storage.report.dropped_bytes))
        assert bool(reports[-1][1]) == (f"has cut {reports[-1][1]} bytes" in caplog.text)
        caplog.clear()
        await storage.close()

    assert (1, 0) in reports
    assert (2, 0) in reports
    assert (1, 1) in reports


async def test_the_event_loop_blocks_on_a_sync_only_if_the_disk_is_fast(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It waits while syncs take less than a task switch, and notices when the disk changes."""
    now = duration = 0.0
    short = 100.0  # so that a busy machine is no slow disk

    def before(operation: str, _number: int) -> None:
        nonlocal now
        now += duration if operation == "sync" else 0.0

    disk = FaultyDisk(before)
    monkeypatch.setattr(segment_writer, "perf_counter", lambda: now)
    monkeypatch.setattr(journal_storage, "FAST_WRITE_SECONDS", short)
    storage = JournalStorage("/j", name="n1", cluster="test", disk=disk)
    await storage.load()
    modes = []
    for seconds in (short / 2, 100 * short, short / 2):
        duration = seconds
        for _ in range(3 * WRITES_PER_PROBE):
            at_once = storage.persist_nowait(write())
            if not at_once:
                await storage.persist([write()])
        modes.append(at_once)
    await storage.close()

    assert modes == [True, False, True]


def stallable() -> tuple[FaultyDisk, threading.Event]:
    """A disk whose operations wait while the event is cleared."""
    works = threading.Event()
    works.set()

    def before(_name: str, _number: int) -> None:
        if not works.wait(10):
            works.set()  # the test has failed: let it end

    return FaultyDisk(before), works


async def test_a_stalled_disk_does_not_block_the_loop() -> None:
    """A sync takes forever on a disk that was fast; the loop continues, and the write with it."""
    disk, works = stallable()
    storage = JournalStorage("/j", name="n1", cluster="test", disk=disk)
    await storage.load()
    for index in range(1, 2 * WRITES_PER_PROBE):
        order = write(entries(index, 1))
        if not storage.persist_nowait(order):
            await storage.persist([order])
    works.clear()
    order = write(entries(index + 1, 1))
    assert not storage.persist_nowait(order)  # it returns although the disk does not answer
    assert not storage.persist_nowait(write())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(storage.persist, [order, write(entries(index + 2, 1))])
        await trio.testing.wait_all_tasks_blocked()
        works.set()
    await storage.close()
    storage = journal(Path("/j"), disk=disk)

    assert index + 2 == (await storage.load()).entries.last


async def test_closing_does_not_wait_forever(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A server can stop although its disk does not answer; the directory stays locked."""
    disk, works = stallable()
    storage = JournalStorage("/j", name="n1", cluster="test", disk=disk)
    await storage.load()
    works.clear()
    monkeypatch.setattr(journal_storage, "CLOSE_SECONDS_MAX", 0.01)
    with trio.CancelScope() as scope:
        scope.cancel()
        await storage.persist([write(entries(1, 1))])
    await storage.close()
    with pytest.raises(StorageError, match="in use"):
        await journal(Path("/j"), disk=disk).load()
    works.set()

    assert f"the disk of {Path('/j')} has not answered" in caplog.text


async def test_a_directory_does_not_grow() -> None:
    """The files stay few and small through writes, snapshots and restarts."""
    disk, place = FaultyDisk(), Path("/j")
    storage, most, last = journal(place, disk=disk), 0, 0
    await storage.load()
    for cycle in range(1, 60):
        for _ in range(20):
            await storage.persist([write(evolve(entries(last + 1, 1), payloads=(bytes(2000),)))])
            last += 1
        last += 100 * (cycle % 4 == 0)
        mark = SnapshotMark(last, 1)
        await storage.save_snapshot(mark, bytes(10_000))
        if cycle % 4 == 0:  # the leader sent it
            await storage.persist([write(reset=mark)])
        elif cycle % 4 == 1:
            await storage.trim(Trim(mark, last - 5, 1))
        if cycle % 5 == 0:
            await storage.close()
            storage = journal(place, disk=disk)
            await storage.load()
        names = disk.names(place)
        snapshots = [name for name in names if name.startswith("snapshot")]
        assert len(snapshots) <= 1 + SPARE_SNAPSHOTS_MAX
        size = sum(len(disk.read(place / name)) for name in names)
        most = max(most, size) if cycle <= 12 else most
        assert size <= most, cycle
    await storage.close()


async def test_a_large_write_goes_to_the_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even on a fast disk, because the loop has other work meanwhile."""
    monkeypatch.setattr(journal_storage, "FAST_WRITE_SECONDS", 100.0)
    storage = JournalStorage(tmp_path, name="n1", cluster="test", sync=False)
    await storage.load()
    large = write(entries(1, *[1] * (FAST_WRITE_ENTRIES_MAX + 1)))
    assert not storage.persist_nowait(large)
    await storage.persist([large])
    assert storage.persist_nowait(write(entries(FAST_WRITE_ENTRIES_MAX + 2, 1)))
    await storage.close()


async def test_writes_trims_and_snapshots_may_overlap(tmp_path: Path) -> None:
    """Tasks that write, trim and save at once do not disturb each other."""
    storage = JournalStorage(tmp_path, name="n1", cluster="test", segment_bytes=2000)
    await storage.load()

    async def snapshots() -> None:
        for index in range(1, 10):
            mark = SnapshotMark(index, 1)
            await storage.save_snapshot(mark, b"x" * 1000)
            await storage.trim(Trim(mark, index, 1 if index > 1 else 0))

    await storage.persist([write(entries(1, *[1] * 10))])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(snapshots)
        for index in range(11, 60):
            await storage.persist([write(entries(index, 1))])
    await storage.close()
    storage = journal(tmp_path)
    found = await storage.load()
    await storage.close()

    assert (found.mark, found.entries) == (SnapshotMark(9, 1), entries(9, *[1] * 51))


async def test_a_cancelled_write_is_finished(tmp_path: Path) -> None:
    """A write in the thread cannot be taken back: it is durable when the storage is closed."""
    storage = JournalStorage(tmp_path, name="n1", cluster="test")
    await storage.load()
    with trio.CancelScope() as scope:
        scope.cancel()
        await storage.persist([write(entries(1, 1))])
    await storage.close()
    storage = journal(tmp_path)
    found = await storage.load()
    await storage.close()

    assert entries(1, 1) == found.entries


async def test_the_thread_ends_with_the_storage(tmp_path: Path) -> None:
    """Closing leaves no thread behind."""
    storage = JournalStorage(tmp_path, name="lonely", cluster="test")
    await storage.load()
    mine = [thread for thread in threading.enumerate() if "lonely" in thread.name]
    await storage.close()
    for thread in mine:
        thread.join(5)

    assert len(mine) == 1
    assert not mine[0].is_alive()


async def test_a_worker_returns_and_raises_what_its_job_does() -> None:
    """Results and errors of jobs come back to the task that asked, one job after the other."""
    worker = WorkerThread("test")
    assert await worker.start(lambda: threading.current_thread().name).result() == "test"
    with pytest.raises(ZeroDivisionError):
        await worker.start(lambda: 1 // 0).result()
    quick = worker.start(lambda: 5)
    assert quick.ends_within(60)
    assert quick.result_now() == 5
    worker.close()


def test_short_writes_are_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system may write less than it was asked to; the file has all of it."""
    whole = system.write_at
    monkeypatch.setattr(system, "write_at", lambda fd, data, offset: whole(fd, data[:3], offset))
    file = RealDisk().create(tmp_path / "file")
    file.write_at(b"0123456789", 2)
    file.sync()
    file.close()

    assert (tmp_path / "file").read_bytes() == b"\0\0" + b"0123456789"


@pytest.mark.skipif(system.IS_WINDOWS, reason="there files get the permissions of their folder")
async def test_files_are_for_their_owner_only(tmp_path: Path) -> None:
    """Other users must not be able to read the commands."""
    storage = JournalStorage(tmp_path / "data", name="n1", cluster="test")
    await storage.load()
    await storage.close()
    modes = {path.stat().st_mode & 0o077 for path in (tmp_path / "data").iterdir()}

    assert modes == {0}


@pytest.mark.parametrize("kind", ["snapshot", "segment"])
async def test_a_file_that_another_program_reads_is_deleted_later(tmp_path, monkeypatch, kind):
    """Windows refuses to delete an open file. The journal carries on, and can restart meanwhile."""
    held = tmp_path / (segment_name(1) if kind == "segment" else snapshot_name(SnapshotMark(50, 1)))
    remove = RealDisk.remove

    def remove_as_on_windows(disk, path):
        if path == held and not reader.closed:
            raise PermissionError(errno.EACCES, "it is being used by another process")
        remove(disk, path)

    async def save(last):
        for first in range(last - 49, last, 10):
            await storage.persist([write(entries(first, *[1] * 10))])
        await storage.save_snapshot(SnapshotMark(last, 1), b"state")
        return Trim(SnapshotMark(last, 1), last + 1, 1)

    if not system.IS_WINDOWS:
        monkeypatch.setattr(RealDisk, "remove", remove_as_on_windows)
    storage = JournalStorage(tmp_path, name="n1", cluster="test", segment_bytes=1000, sync=False)
    await storage.load()
    order = await save(50)
    with held.open("rb") as reader:
        await storage.trim(order)
        await storage.trim(await save(100))
        await storage.close()
        storage = journal(tmp_path)
        assert 100 == (await storage.load()).mark.index
        assert held.exists()
    await storage.trim(await save(150))
    await storage.close()

    assert not held.exists()
