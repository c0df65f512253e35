"""Work that grows with the state has no fixed timeout, and does not block the event loop."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
from contextlib import nullcontext
from dataclasses import dataclass

import pytest
import trio

import quorum
from quorum import backup
from quorum._server.applying.applier import SLICE_GROWTH_MAX
from quorum._server.server import loop_of
from quorum.batteries import Counter
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, Replicated, open_replica
from quorum.testing import open_cluster
from tests.quorum.replica.service.test_polls import client_of

ALONE = Members(voters=["n1"])


class SlowStorage(MemoryStorage):
    """Saves a snapshot at a rate that a working disk may have."""

    seconds_per_byte = 0.9 / (1 << 20)

    async def save_snapshot(self, mark, data):
        await trio.sleep(len(data) * self.seconds_per_byte)
        await super().save_snapshot(mark, data)


def serve(state, storage):
    return open_replica("n1", state, storage=storage, links=MemoryNetwork().link("n1"))


def delay_snapshots(server, monkeypatch, seconds):
    take_snapshot = server.take_snapshot

    async def take_slowly(_self):
        await trio.sleep(seconds)
        return await take_snapshot()

    monkeypatch.setattr(type(server), "take_snapshot", take_slowly)


async def test_a_backup_waits_for_a_snapshot_that_outlasts_the_timeout(
    autojump_clock, monkeypatch, tmp_path
):
    async with serve(Counter(), MemoryStorage(members=ALONE)) as counter:
        await counter.do(Counter.add, 1)
        delay_snapshots(counter.server, monkeypatch, 100)
        async with client_of(counter) as (client, _):
            assert await client.backup(tmp_path / "backup") > 0


async def test_a_backup_times_out_if_its_server_falls_silent(autojump_clock, monkeypatch, tmp_path):
    async def fall_silent():
        await trio.sleep(30)
        async with wire.stall:
            await trio.sleep_forever()

    async with serve(Counter(), MemoryStorage(members=ALONE)) as counter:
        await counter.do(Counter.add, 1)
        delay_snapshots(counter.server, monkeypatch, 100)
        async with client_of(counter) as (client, wire), trio.open_nursery() as nursery:
            nursery.start_soon(fall_silent)
            with pytest.raises(quorum.Unavailable, match="no success within 15 s"):
                await client.backup(tmp_path / "backup")
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("has_majority", [True, False])
async def test_a_backup_waits_for_a_follower_that_lags_because_of_its_snapshot(
    autojump_clock, monkeypatch, tmp_path, has_majority
):
    """Without a fork, it applies nothing meanwhile. It must still be a part of its cluster."""

    async def take_without_a_fork(server):
        async with loop_of(server).applier.paused():
            for _ in range(100):
                await cluster.replicas[leader].do(Counter.add, 1)
                await trio.sleep(1)
            for name in () if has_majority else (leader, other):
                await cluster.stop(name)
            await trio.sleep(100)
        return await take_snapshot(server)

    async with open_cluster(Counter) as cluster:
        leader = (await cluster.leader()).name
        follower, other = (name for name in cluster.servers if name != leader)
        take_snapshot = type(cluster.servers[follower]).take_snapshot
        monkeypatch.setattr(type(cluster.servers[follower]), "take_snapshot", take_without_a_fork)
        async with client_of(cluster.replicas[follower]) as (client, _):
            with nullcontext() if has_majority else pytest.raises(quorum.Unavailable):
                assert await client.backup(tmp_path / "backup") > 0
            assert trio.current_time() > 100


async def test_a_backup_says_what_it_waits_for(autojump_clock, monkeypatch, tmp_path):
    steps: list[str] = []
    monkeypatch.setattr("quorum._client.client.note_progress", steps.append)
    async with serve(Counter(), MemoryStorage(members=ALONE)) as counter:
        await counter.do(Counter.add, 1)
        delay_snapshots(counter.server, monkeypatch, 100)
        async with client_of(counter) as (client, _):
            with trio.move_on_after(50):
                await client.backup(tmp_path / "backup")

    assert ["waiting for a server to take a snapshot of its state"] == steps


async def test_a_server_logs_that_it_saves_or_loads_a_large_state(monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(Replicated, "is_large", lambda _: True)
    monkeypatch.setattr("quorum._server.applying.applier.LARGE_SNAPSHOT_BYTES", 1)
    storage = MemoryStorage(members=ALONE)
    async with serve(Counter(), storage) as counter:
        await counter.do(Counter.add, 1)
    assert "n1 saves its state before it stops" in caplog.text

    async with serve(Counter(), storage):
        assert "loading a snapshot of 0 MB" in caplog.text


@dataclass
class Archive:
    content: bytes = b""

    @quorum.command
    def fill(self, size: int) -> None:
        self.content = bytes(size)


async def test_a_stop_waits_for_a_slow_disk_as_long_as_the_state_needs(
    autojump_clock, monkeypatch, caplog
):
    monkeypatch.setattr("quorum._server.lifecycle.clean_stop.SAVE_SECONDS_MAX", 0.1)
    async with serve(Archive(), SlowStorage(members=ALONE)) as archive:
        await archive.do(Archive.fill, 1 << 20)

    assert "could not save its state" not in caplog.text


EXITS_WITHOUT_CLOSING = """
import sys, time
from quorum.batteries import Counter
from quorum.blocking import serve
from quorum.lowlevel import Replicated
from quorumkit._bridge import portal

def snapshot_slowly(self, snapshot=Replicated.snapshot):
    time.sleep(2 * portal.EXIT_SECONDS)
    print("saving")
    return snapshot(self)

serve(Counter(), data_dir=sys.argv[1], bind="127.0.0.1:0").open().do(Counter.add, 1)
portal.EXIT_SECONDS = 2
Replicated.snapshot = snapshot_slowly
"""


@pytest.mark.long
def test_an_exiting_interpreter_waits_until_a_server_has_saved_its_state(tmp_path):
    command = [sys.executable, "-c", EXITS_WITHOUT_CLOSING, tmp_path]

    assert "saving\n" == subprocess.check_output(command, text=True, timeout=120)


async def test_the_restore_of_a_large_state_is_completed_in_a_thread(tmp_path, monkeypatch):
    """With a million rows, the server reported itself as stuck."""
    async with serve(Counter(), MemoryStorage(members=ALONE)) as counter:
        await counter.do(Counter.add, 1)
        await counter.server.backup(tmp_path / "backup")
    await backup.restore(tmp_path / "backup", storage := MemoryStorage(), ALONE, replace=True)
    threads = []
    monkeypatch.setattr(Replicated, "is_large", lambda _: True)
    monkeypatch.setattr(
        Replicated, "after_recovery", lambda *_: threads.append(threading.current_thread())
    )
    async with serve(Counter(), storage):
        assert [False] == [thread is threading.current_thread() for thread in threads]


async def test_a_server_that_catches_up_begins_with_a_short_slice(monkeypatch):
    """It applied up to a thousand commands at once, however slow they were."""

    def open_as_in_production(*arguments, **options):
        del options["check"]
        return open_replica(*arguments, **options)

    def apply_and_count(self, entries):
        sizes.append(len(entries))
        return apply(self, entries)

    sizes: list[int] = []
    apply = Replicated.apply
    monkeypatch.setattr("quorum.testing._cluster.open_replica", open_as_in_production)
    config = quorum.Config(heartbeat=0.02, election_timeout=0.2)
    async with open_cluster(Counter, config=config) as cluster:
        leader = (await cluster.leader()).name
        away, other = (name for name in cluster.servers if name != leader)
        await cluster.replicas[away].do(Counter.add, 0)
        await cluster.stop(away)
        for _ in range(50):
            await cluster.replicas[leader].do(Counter.add, 1)
        await cluster.replicas[other].read(Counter.get)
        monkeypatch.setattr(Replicated, "apply", apply_and_count)
        await cluster.start(away)
        assert 50 == await cluster.replicas[away].read(Counter.get)

    assert sizes[0] <= SLICE_GROWTH_MAX, sizes
