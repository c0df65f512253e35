"""Tests of snapshots in the driver: taken in chunks while the log goes on, and when they fail."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from quorum import Config, Stopped
from quorum._config import Tuning, tuned
from quorum.core import Entry
from quorum.errors import SnapshotFailed, StorageError
from quorum.lowlevel import (
    CommandMachine,
    JournalStorage,
    Members,
    MemoryNetwork,
    MemoryStorage,
    Sessions,
    open_server,
)
from quorum.storage import Storage
from tests.quorum.storage.faulty_disk import FaultyDisk

ALONE = Members(voters=("ann",))
CONFIG = Config(
    heartbeat=0.02, election_timeout=0.15, tail_entries=0, tuning=Tuning(snapshot_entries=20)
)


class Chunked(CommandMachine):
    """Remembers commands; its snapshots come a command at a time, when `gate` lets them."""

    def __init__(self) -> None:
        self.commands: tuple[bytes, ...] = ()
        self.gate = threading.Event()
        self.gate.set()
        self.begun = threading.Event()
        self.restored_in: list[str] = []
        self.lines: Callable[[tuple[bytes, ...]], Iterator[bytes]] = self._lines

    def command(self, entry: Entry) -> int:
        """Append; what a snapshot under way refers to stays as it is."""
        self.commands = (*self.commands, entry.payload)
        return len(self.commands)

    def snapshot(self) -> Iterator[bytes]:
        """A line for each command."""
        return self.lines(self.commands)

    def _lines(self, commands: tuple[bytes, ...]) -> Iterator[bytes]:
        for command in commands:
            self.begun.set()
            self.gate.wait()
            yield command + b"\n"

    def restore(self, snapshot: bytes) -> None:
        """Not used: see `restore_chunks`."""
        raise AssertionError("the machine would rather have chunks")

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """The inverse of `snapshot`."""
        commands = tuple(b"".join(chunks).splitlines())
        self.restored_in.append(threading.current_thread().name)

        def put_in_place() -> None:
            self.commands = commands
            self.restored_in.append(threading.current_thread().name)

        return put_in_place


def opened(machine, storage: Storage, config: Config = CONFIG):
    links = MemoryNetwork().link("ann")
    return open_server("ann", machine, storage=storage, links=links, config=config)


async def until(condition: Callable[[], bool]) -> None:
    with trio.fail_after(10):
        while not condition():  # noqa: ASYNC110 - a thread sets it
            await trio.sleep(0.005)


@pytest.fixture(params=["memory", "journal"])
def make_storage(request, tmp_path) -> Callable[[], Storage]:
    """Storages over the same place."""
    memory = MemoryStorage(members=ALONE)
    if request.param == "memory":
        return lambda: memory
    return lambda: JournalStorage(tmp_path, name="ann", cluster="test", members=ALONE)


@pytest.mark.parametrize("sessions", [False, True])
async def test_writes_are_acknowledged_while_a_slow_snapshot_is_in_progress(make_storage, sessions):
    """It has what was applied before it began; what came meanwhile is still in the log."""
    machine = Chunked()
    async with opened(Sessions(machine) if sessions else machine, make_storage()) as server:
        await server.wait_leader()
        machine.gate.clear()
        for number in range(19):
            await server.propose(b"%d" % number)
        await until(machine.begun.is_set)
        with trio.fail_after(10):
            for number in range(19, 60):
                await server.propose(b"%d" % number)
        assert 0 == server.statistics().snapshot_index
        machine.gate.set()
        await until(lambda: server.statistics().snapshot_index >= 20)
        assert server.statistics().first_index > 20
        await until(lambda: server.counters().snapshots_taken >= 1)
    again = Chunked()
    async with opened(Sessions(again) if sessions else again, make_storage()) as server:
        await until(lambda: server.applied_index > 61)
    assert tuple(b"%d" % number for number in range(60)) == again.commands
    in_thread, in_loop = again.restored_in
    assert in_thread != threading.current_thread().name == in_loop


async def test_a_server_that_stops_does_not_wait_for_its_snapshot(make_storage):
    """It waits only for the current chunk."""
    machine = Chunked()
    made = 0

    def endless(_: tuple[bytes, ...]) -> Iterator[bytes]:
        nonlocal made
        while True:
            made += 1
            machine.begun.set()
            yield b"x"

    machine.lines = endless
    with trio.fail_after(10):
        async with opened(machine, make_storage()) as server:
            await server.wait_leader()
            await server.propose_many([b"x"] * 30)
            await until(machine.begun.is_set)
    storage = make_storage()
    assert 0 == (await storage.load()).mark.index
    await storage.close()


def breaks(commands: tuple[bytes, ...]) -> Iterator[bytes]:
    """Yield half a snapshot, then fail."""
    yield commands[0]
    raise KeyError("broken")


def mixes(commands: tuple[bytes, ...]) -> Iterator[Any]:
    """Yield a chunk that is not bytes."""
    yield commands[0]
    yield commands[0].decode()


def skips(commands: tuple[bytes, ...]) -> Iterator[Any]:
    """Yield None, which must not pass for the end of the snapshot."""
    yield from (commands[0], None, *commands[1:])


def nothing(_: tuple[bytes, ...]) -> Any:
    """Return None, like a method that lacks its `return`."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("lines", "complaint"),
    [
        (breaks, "KeyError"),
        (mixes, "a chunk is bytes, not str"),
        (skips, "a chunk is bytes, not NoneType"),
        (nothing, "not iterable"),
    ],
)
async def test_a_failure_to_take_a_snapshot_does_not_stop_the_server(
    make_storage, lines, complaint, caplog
):
    """The machine fails to make one: the log keeps everything, for this run and the next one."""
    machine = Chunked()
    machine.lines = lines
    async with opened(machine, make_storage()) as server:
        await server.wait_leader()
        await server.propose_many([b"x"] * 30)
        await until(lambda: server.counters().snapshots_not_saved > 0)
        assert 31 == await server.propose(b"x")
        with pytest.raises(SnapshotFailed, match=complaint):
            await server.take_snapshot()
        assert 0 == server.statistics().snapshot_index
    assert complaint in caplog.text
    again = Chunked()
    async with opened(again, make_storage()) as server:
        await until(lambda: server.statistics().snapshot_index > 31)
    assert (b"x",) * 31 == again.commands


async def test_a_snapshot_can_be_taken_at_any_time(make_storage):
    """It has everything that was applied before; with nothing new it is saved once more."""
    machine = Chunked()
    async with opened(machine, make_storage(), tuned(CONFIG, snapshot_entries=1000)) as server:
        assert 0 == await server.take_snapshot()
        await server.wait_leader()
        for number in range(3):
            await server.propose(b"%d" % number)
        index = await server.take_snapshot()
        assert (index, server.applied_index) == (server.statistics().snapshot_index, index)
        assert index == await server.take_snapshot()
        machine.gate.clear()
        await server.propose(b"3")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.take_snapshot)  # one that is under way is not enough
            await until(machine.begun.is_set)
            await server.propose(b"4")
            machine.gate.set()
            assert index + 2 == await server.take_snapshot()
    with pytest.raises(Stopped):
        await server.take_snapshot()


async def test_a_damaged_snapshot_is_replaced(tmp_path, autojump_clock):
    """The leader cannot read the file that a new server needs, but it has the state in memory."""
    members, network = Members(voters=("ann",)), MemoryNetwork()

    def storage(name: str) -> Storage:
        initial_members = members if name == "ann" else None
        return JournalStorage(
            tmp_path / name, name=name, cluster="test", members=initial_members, in_thread=False
        )

    machine, config = Chunked(), Config(tail_entries=0)
    async with (
        open_server(
            "ann", machine, storage=storage("ann"), links=network.link("ann"), config=config
        ) as ann,
        open_server("bob", Chunked(), storage=storage("bob"), links=network.link("bob")) as bob,
    ):
        await ann.wait_leader()
        await ann.propose_many([b"x"] * 30)
        await ann.take_snapshot()
        (snapshot,) = (tmp_path / "ann").glob("snapshot-*")
        snapshot.write_bytes(snapshot.read_bytes()[:-1])
        await ann.add_member("bob")
        with trio.fail_after(60):
            await bob.wait_applied(ann.applied_index)
        assert 2 == ann.counters().snapshots_taken


async def test_a_full_disk_in_the_middle_of_a_snapshot_stops_nothing(autojump_clock, caplog):
    """The old snapshot and the log remain. The error is logged, and the server retries."""
    disk, full = FaultyDisk(), False

    def before(name: str, _: int) -> None:
        if full and name == "write" and any(".new" in file for file in disk.names(Path("/j"))):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    disk.before = before
    storage = JournalStorage(
        Path("/j"), name="ann", cluster="test", members=ALONE, disk=disk, in_thread=False
    )
    machine = Chunked()
    async with opened(machine, storage) as server:
        await server.wait_leader()
        await server.propose_many([b"x"] * 30)
        await trio.sleep(1)
        before_it = server.statistics().snapshot_index
        assert before_it > 0
        full = True
        for number in range(60):
            assert 31 + number == await server.propose(b"y")
        assert before_it == server.statistics().snapshot_index
        assert 1 == server.counters().snapshots_not_saved
        assert "no space is left" in caplog.text
        full = False
        await trio.sleep(11)
        assert server.statistics().last_index == server.statistics().snapshot_index
        assert 0 == sum(".new" in name for name in disk.names(Path("/j")))


async def test_a_snapshot_that_cannot_be_read_back_does_not_replace_the_log(
    machine, autojump_clock
):
    """The disk has damaged it on the way."""

    class Damaging(MemoryStorage):
        async def open_snapshot(self, mark):
            raise StorageError("the checksum is wrong")

    async with opened(machine, Damaging(members=ALONE)) as server:
        await server.wait_leader()
        await server.propose(b"x")
        with pytest.raises(SnapshotFailed, match="cannot be read back"):
            await server.take_snapshot()
        assert 1 == server.statistics().first_index


async def test_a_caller_of_take_snapshot_is_answered_when_the_server_stops(machine, autojump_clock):
    """This holds even while the snapshot is being saved."""

    class Stalled(MemoryStorage):
        async def save_snapshot(self, mark, data):
            await trio.sleep_forever()

    async def ask(server):
        with pytest.raises(Stopped), trio.fail_after(10):
            await server.take_snapshot()

    async with trio.open_nursery() as nursery, opened(machine, Stalled(members=ALONE)) as server:
        await server.wait_leader()
        await server.propose(b"x")
        nursery.start_soon(ask, server)
        await trio.sleep(1)


async def leave_behind(cluster, leader, name):
    """Write so much without a follower that it needs a snapshot."""
    cluster.network.isolate(name)
    for _ in range(50):
        await leader.propose(b"x")
    await trio.sleep(1)
    cluster.network.heal()
    await trio.sleep(1)


async def test_a_snapshot_that_is_replaced_before_it_is_restored_is_skipped(
    cluster, autojump_clock
):
    """The newer snapshot has deleted it; that must not stop the server."""
    cluster.config = CONFIG
    await cluster.start()
    leader = await cluster.leader()
    name = cluster.followers(leader)[0].name
    open_now, gate = cluster.storages[name].open_snapshot, trio.Event()

    async def open_late(mark):
        await gate.wait()
        return await open_now(mark)

    cluster.storages[name].open_snapshot = open_late
    await leave_behind(cluster, leader, name)
    cluster.network.isolate(name)
    await trio.sleep(10)
    await leave_behind(cluster, leader, name)
    gate.set()

    assert 100 == len(await cluster.agree())
    assert 2 == cluster.servers[name].counters().snapshots_received


async def test_a_leader_that_steps_down_aborts_its_snapshot_transfers(cluster, autojump_clock):
    """Otherwise the follower would receive the snapshots of two leaders at once."""
    cluster.config = CONFIG
    await cluster.start()
    leader = await cluster.leader()
    behind, successor = cluster.followers(leader)

    async def hang(*_):
        await trio.sleep_forever()

    cluster.links[leader.name].send_snapshot = hang
    await leave_behind(cluster, leader, behind.name)

    await leader.transfer_leadership(successor.name)
    assert 50 == len(await cluster.agree())
    assert 1 == leader.counters().snapshots_failed
