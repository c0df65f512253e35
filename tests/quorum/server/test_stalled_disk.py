"""A server whose disk hangs is not ready and refuses requests; every call ends at its timeout."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from math import inf

import pytest
import trio
import trio.testing

import quorum
from quorum import Config, Indeterminate, Unavailable
from quorum.batteries import Counter
from quorum.health import check
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage
from quorumkit import free_ports
from tests.quorum.server.test_full_disk import Counter as Padded

NAMES = ("ann", "bob", "cem")


class Volume(MemoryStorage):
    """A storage whose writes hang on demand."""

    hangs = False

    def persist_nowait(self, order):
        return not self.hangs and super().persist_nowait(order)

    async def persist(self, batch):
        while self.hangs:  # noqa: ASYNC110
            await trio.sleep(0.1)
        await super().persist(batch)

    async def save_snapshot(self, mark, data):
        while self.hangs:  # noqa: ASYNC110
            await trio.sleep(0.1)
        await super().save_snapshot(mark, data)


@asynccontextmanager
async def counters(make_link=None, **options):
    """Yield three replicas and their disks, both with the leader first."""
    disks = {name: Volume(members=Members(voters=NAMES)) for name in NAMES}
    make_link = make_link or MemoryNetwork().link

    async def serve(name, task_status):
        parts = {"storage": disks[name], "links": make_link(name)}
        async with quorum.lowlevel.open_replica(name, Counter(), **parts, **options) as counter:
            task_status.started(counter)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        replicas = [await nursery.start(serve, name) for name in NAMES]
        for replica in replicas:
            await replica.server.wait_leader()
            await replica.do(Counter.add, 0)
        replicas.sort(key=lambda replica: not replica.server.is_leader)
        try:
            yield replicas, [disks[replica.server.name] for replica in replicas]
        except BaseException:
            for disk in disks.values():  # otherwise a failed test could hang while a server stops
                disk.hangs = False
            raise
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("sick", [0, 1], ids=["leader", "follower"])
async def test_a_stalled_server_refuses_requests_until_its_disk_answers(autojump_clock, sick):
    """The others continue. A command that was in flight there is applied once."""
    async with counters() as (replicas, disks), trio.open_nursery() as nursery:
        server = replicas[sick].server
        disks[sick].hangs = True
        nursery.start_soon(replicas[sick].do, Counter.add, 1)
        await trio.sleep(Config().disk_grace + 2)

        assert "the disk has stalled" in check(server.statistics()).why
        for request in (partial(server.propose, b""), server.read_barrier, server.take_snapshot):
            with (
                trio.fail_after(1),
                pytest.raises(quorum.errors.DiskStalled, match="Nothing was written"),
            ):
                await request()
        assert 3 == await replicas[2].do(Counter.add, 2)

        disks[sick].hangs = False
        assert 3 == await replicas[sick].read(Counter.get)
        assert check(server.statistics()).ready


@pytest.mark.parametrize("seconds", [1.0, 3.0])
@pytest.mark.parametrize("sick", [0, 1], ids=["leader", "follower"])
async def test_calls_end_at_their_timeout(autojump_clock, sick, seconds):
    """It may be shorter or longer than the time after which the disk counts as stalled."""
    async with counters(timeout=seconds) as (replicas, disks):
        disks[sick].hangs = True
        with trio.fail_after(seconds + 0.1), pytest.raises(Indeterminate):
            await replicas[sick].do(Counter.add, 1)
        with trio.fail_after(seconds + 0.1), pytest.raises(Unavailable):
            await replicas[sick].read(Counter.get)


async def test_calls_queued_behind_a_command_without_a_timeout_still_time_out(
    autojump_clock, monkeypatch
):
    """The command without a timeout keeps the session's window from moving."""
    monkeypatch.setattr("quorum._replica.replica.WINDOW_MAX", 2)

    async def add(counter, _result=None):
        await counter.do(Counter.add, 1)

    async with counters(timeout=1) as ((replica, *_), disks):
        disks[0].hangs = True
        with pytest.raises(Indeterminate):
            await replica.do_or_undo(add, add)
        for _ in range(3):
            with trio.fail_after(1.1), pytest.raises((Indeterminate, Unavailable)):
                await add(replica)


async def test_a_session_gives_up_an_attempt_that_never_ends(autojump_clock):
    """`propose` is the user's function, which knows nothing of the timeout."""

    async def propose(command):
        await trio.sleep_forever()

    async with quorum.lowlevel.open_session(propose, timeout=1) as session:
        with trio.fail_after(1.1), pytest.raises(Unavailable):
            await session.propose(b"")


async def test_a_client_with_short_deadlines_fails_over_from_a_stalled_server():
    """Its caller cancels each call long before the client's own timeout."""
    ports = dict(zip(NAMES, free_ports(3), strict=True))
    at = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    config = Config(heartbeat=0.03, election_timeout=0.3, disk_grace=0.3)

    def link(name):
        return quorum.lowlevel.TcpLinks(name, "test", bind=("127.0.0.1", ports[name]), addresses=at)

    async with counters(link, config=config) as (replicas, disks):
        servers = [at[replica.server.name] for replica in reversed(replicas)]
        async with quorum.connect(servers, timeout=60) as client:
            await client.do(Counter.add, 0)
            disks[-1].hangs, total = True, 0
            with trio.fail_after(10):
                while not total:
                    with trio.move_on_after(0.2):
                        total = await client.do(Counter.add, 1)
            disks[-1].hangs = False  # or the stop would wait a minute of real time for this disk


async def test_shutdown_abandons_a_disk_that_has_just_begun_to_hang(autojump_clock, caplog):
    """The disk does not count as stalled yet, so the server tries to save its state."""
    disk = Volume(members=Members(voters=["ann"]))
    links = MemoryNetwork().link("ann")
    async with quorum.lowlevel.open_replica("ann", Counter(), storage=disk, links=links) as counter:
        await counter.do(Counter.add, 1)
        disk.hangs = True

    assert "the disk has made no progress for at least 60 s" in caplog.text


@pytest.mark.parametrize("sick", [0, 1], ids=["leader", "follower"])
async def test_a_snapshot_in_progress_fails_when_the_disk_stalls(autojump_clock, sick):
    """Its caller has no timeout. The next snapshot succeeds once the disk answers."""
    async with counters() as (replicas, disks), trio.open_nursery() as nursery:
        server = replicas[sick].server
        disks[sick].hangs = True
        nursery.start_soon(replicas[0].do, Counter.add, 1)
        with trio.fail_after(5), pytest.raises(quorum.errors.DiskStalled):
            await server.take_snapshot()
        disks[sick].hangs = False
        await replicas[sick].do(Counter.add, 1)
        assert server.applied_index <= await server.take_snapshot()


@pytest.mark.parametrize("sick", [0, 1], ids=["leader", "follower"])
async def test_a_snapshot_fails_when_only_its_own_write_hangs(autojump_clock, sick, tmp_path):
    """The server is idle. The second caller waits behind the first one's snapshot."""
    async with counters() as (replicas, disks):
        server = replicas[sick].server
        await trio.sleep(1)
        disks[sick].hangs = True
        for request in (server.take_snapshot, partial(server.backup, tmp_path / "backup")):
            with trio.fail_after(12), pytest.raises(quorum.errors.DiskStalled):
                await request()
        assert not server.statistics().stalled
        disks[sick].hangs = False
        assert server.applied_index == await server.take_snapshot()


async def test_the_snapshot_timeout_allows_for_size_and_serialization_time(autojump_clock):
    """Here the machine needs 20 s for a chunk, and the disk 20 s for 16 MiB."""

    class Slow(MemoryStorage):
        async def save_snapshot(self, mark, data):
            next(data)
            await trio.sleep(20)
            autojump_clock.autojump_threshold = inf  # the machine's thread moves the clock now
            await super().save_snapshot(mark, data)
            autojump_clock.autojump_threshold = 0

    class Large(Padded):
        def snapshot(self):
            return self.chunks()

        def chunks(self):
            yield bytes(16 << 20)
            for _ in range(20):
                trio.from_thread.run_sync(autojump_clock.jump, 1)
                trio.from_thread.run(trio.testing.wait_all_tasks_blocked)

    storage, links = Slow(members=Members(["ann"])), MemoryNetwork().link("ann")
    async with quorum.lowlevel.open_server("ann", Large(), storage=storage, links=links) as server:
        await server.wait_leader()
        await server.propose(b"")
        assert server.applied_index == await server.take_snapshot()
