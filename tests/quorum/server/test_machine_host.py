"""State machines in a thread of their own, and on disk. These tests use the real clock."""

from __future__ import annotations

import threading
from io import BytesIO
from typing import Any, ClassVar

import pytest
import trio
import trio.testing
from attrs import define, field

from quorum import Config, ConfigError, command
from quorum._config import tuned
from quorum._server.applying import applier
from quorum.errors import MachineFailed, Overloaded
from quorum.lowlevel import MemoryNetwork, MemoryStorage, Sessions, open_server
from quorum.storage._backup_file import open_backup
from tests.quorum.conftest import Journal
from tests.quorum.disk_cluster import SMALL_LOG, FileJournal, start_cluster, until


class SlowJournal(Journal):
    """Applies commands only while `running` is set, and notes the threads that call it."""

    in_thread = True

    def __init__(self) -> None:
        super().__init__()
        self.running = threading.Event()
        self.running.set()
        self.threads = set()

    def __getattribute__(self, name):
        if name in ("command", "snapshot", "restore"):
            return lambda *arguments: self._call(getattr(Journal, name), arguments)
        return super().__getattribute__(name)

    def _call(self, method, arguments):
        self.threads.add(threading.current_thread().name)
        self.running.wait()
        return method(self, *arguments)


COMMANDS = [b"%d" % number for number in range(35)]


@pytest.mark.long
async def test_a_slow_machine_causes_back_pressure_and_no_election(nursery, tmp_path):
    """The leader refuses commands while too many wait, and all accepted ones are applied."""
    config = tuned(SMALL_LOG, unapplied_bytes_max=10_000)
    cluster = await start_cluster(nursery, tmp_path, SlowJournal, config=config)
    leader = await cluster.leader()
    machine, term = cluster.machines[leader.name], leader.term
    machine.running.clear()
    accepted = []
    for _ in range(10):
        last = leader.statistics().last_index
        accepted.append(leader.submit(bytes(1000)))
        await until(lambda: leader.statistics().commit > last)  # noqa: B023 - it is awaited here
    with pytest.raises(Overloaded):
        await leader.propose(b"one too many")
    await trio.sleep(3 * config.election_timeout)
    machine.running.set()
    assert list(range(1, 11)) == [await future.wait() for future in accepted]
    await leader.take_snapshot()
    assert 10 == await leader.read_stale(lambda: len(machine.commands))
    assert {term} == {server.term for server in cluster.servers.values()}
    await cluster.stop(leader.name)
    await cluster.start(leader.name)
    await cluster.settle()
    assert {"state machine"} == machine.threads == cluster.machines[leader.name].threads


async def test_commands_stay_in_order_behind_a_slow_threaded_apply(nursery, tmp_path):
    """Each caller gets its own result, although the first run was begun within a step."""
    cluster = await start_cluster(nursery, tmp_path, SlowJournal, names=("ann",))
    ann, machine = await cluster.leader(), cluster.machines["ann"]
    await ann.read_barrier()
    await trio.testing.wait_all_tasks_blocked()
    machine.running.clear()
    accepted = []
    for payload in COMMANDS[:3]:
        last = ann.statistics().last_index
        accepted.append(ann.submit(payload))
        await until(lambda: ann.statistics().commit > last)  # noqa: B023 - it is awaited here
    machine.running.set()
    assert [1, 2, 3] == [await future.wait() for future in accepted]
    await until(lambda: ann.statistics().applied == ann.statistics().commit)
    assert COMMANDS[:3] == machine.commands


@pytest.mark.parametrize("reason", ["read", "watch", "full slice"])
async def test_a_follower_defers_applying_entries_until_they_are_needed(
    nursery, tmp_path, monkeypatch, reason
):
    """Its thread is called rarely, but no reader waits for the end of the collection."""
    config = tuned(SMALL_LOG, snapshot_entries=1000)
    cluster = await start_cluster(nursery, tmp_path, SlowJournal, config=config)
    leader = await cluster.leader()
    follower = cluster.followers(leader)[0]
    monkeypatch.setattr(applier, "BATCHING_SECONDS", 3600)
    await follower.read_barrier()  # this ends any collection that began with the default time
    await trio.testing.wait_all_tasks_blocked()
    for payload in COMMANDS[:3]:
        await leader.propose(payload)
        await until(lambda: follower.statistics().commit >= leader.applied_index)
        await trio.testing.wait_all_tasks_blocked()  # two runs in one turn are applied at once
    index = leader.applied_index
    assert [] == cluster.machines[follower.name].commands

    with trio.fail_after(30):
        if reason == "read":
            await follower.read_barrier()
        elif reason == "watch":
            await follower.wait_applied(index)
        else:
            await leader.propose_many([bytes(applier.SLICE_BYTES_MAX)] * 2)
            await until(lambda: follower.applied_index >= index)
    assert COMMANDS[:3] == cluster.machines[follower.name].commands[:3]


async def test_a_threaded_object_is_read_only_in_its_thread(nursery, tmp_path):
    """A query in the event loop would race with the commands."""

    @define
    class Counter:
        in_thread: ClassVar[bool] = True
        total: int = 0

        @command
        def add(self, number: int) -> bool:
            self.total += number
            return trio.lowlevel.in_trio_run()

    cluster = await start_cluster(nursery, tmp_path, Counter, names=("ann",))
    ann = cluster.replicas["ann"]
    assert not await ann.do(Counter.add, 2)
    assert (2, False) == await ann.read(lambda it: (it.total, trio.lowlevel.in_trio_run()))
    assert 2 == await anext(ann.watch(lambda it: it.total))
    assert not await ann.read_stale(lambda _: trio.lowlevel.in_trio_run())


async def test_a_watch_that_is_cancelled_during_its_query_misses_nothing(nursery, tmp_path):
    """The next call asks again, although no further entry has come."""

    @define
    class Numbers:
        in_thread: ClassVar[bool] = True
        numbers: list[int] = field(factory=list)

        @command
        def add(self, number: int) -> None:
            self.numbers.append(number)

    def query(it):
        token.run_sync_soon(scope.cancel)
        cancelled.wait()
        return it.numbers

    cluster = await start_cluster(nursery, tmp_path, Numbers, names=("ann",))
    ann, token = cluster.replicas["ann"], trio.lowlevel.current_trio_token()
    await ann.do(Numbers.add, 2)
    watch, cancelled = ann.watch(query), threading.Event()
    with trio.CancelScope() as scope:
        await anext(watch)
    cancelled.set()
    with trio.fail_after(10):
        assert [2] == await anext(watch)


@pytest.mark.long
async def test_an_on_disk_machine_is_exported_only_for_a_server_that_needs_it(nursery, tmp_path):
    """A restart applies only what followed the last sync, and a failed transfer is repeated."""
    cluster = await start_cluster(nursery, tmp_path, FileJournal)
    leader = await cluster.leader()
    machine, (lagging, restarted) = cluster.machines[leader.name], cluster.followers(leader)
    await cluster.stop(lagging.name)
    for payload in COMMANDS:
        await leader.propose(payload)
    await cluster.settle()
    await cluster.stop(restarted.name)
    await cluster.start(restarted.name)
    await cluster.servers[restarted.name].wait_leader()  # or it and `lagging` could elect another
    await cluster.settle()
    assert cluster.machines[restarted.name].applied < 20
    assert 0 == machine.exports

    link = cluster.links[leader.name]
    send = link.send_snapshot

    async def fail_once(*_):
        link.send_snapshot = send  # type: ignore[method-assign]
        raise ConnectionError

    link.send_snapshot = fail_once  # type: ignore[method-assign]
    await cluster.start(lagging.name)
    assert [COMMANDS] * 3 == [state.commands for state in await cluster.settle()]
    assert 1 == sum(state.exports for state in cluster.machines.values())


async def test_an_on_disk_machine_can_stream_its_export(nursery, tmp_path):
    """A backup and a new server read the file object, which is then closed."""
    exports: list[BytesIO] = []

    class Streaming(FileJournal):
        def export(self):
            exports.append(BytesIO(self.snapshot()))
            return exports[-1]

    cluster = await start_cluster(nursery, tmp_path, Streaming, names=("ann",))
    leader = await cluster.leader()
    await leader.propose_many(COMMANDS)
    await leader.take_snapshot()
    await leader.backup(tmp_path / "backup")
    with open_backup(tmp_path / "backup") as (_, chunks):
        assert cluster.machines["ann"].snapshot() == b"".join(chunks)
    await cluster.start("bob")
    await leader.add_member("bob")
    await until(lambda: COMMANDS == cluster.machines["bob"].commands)
    await until(lambda: all(export.closed for export in exports))


async def test_an_on_disk_machine_gets_a_snapshot_only_after_the_log_has_adopted_it(
    nursery, tmp_path
):
    """Otherwise a crash could leave it ahead of its log."""
    cluster = await start_cluster(nursery, tmp_path, FileJournal, names=("ann",))
    leader = await cluster.leader()
    await leader.propose_many(COMMANDS)
    await leader.take_snapshot()
    await cluster.start("bob")
    storage, before_reset = cluster.storages["bob"], []
    persist = storage.persist

    async def persist_slowly(batch):
        if any(order.reset for order in batch):
            await trio.sleep(0.3)
            before_reset.append(list(cluster.machines["bob"].commands))
        await persist(batch)

    storage.persist = persist_slowly  # type: ignore[method-assign]
    storage.persist_nowait = lambda order: False  # type: ignore[method-assign]
    await leader.add_member("bob")
    await until(lambda: before_reset and COMMANDS == cluster.machines["bob"].commands)
    assert [[]] == before_reset


async def test_a_failed_sync_stops_the_server_and_keeps_the_log(nursery, tmp_path):
    """A second sync could report success for data that the system has dropped."""
    cluster = await start_cluster(nursery, tmp_path, FileJournal, names=("ann",))
    await (await cluster.leader()).propose(b"kept")
    cluster.machines["ann"].path = tmp_path / "missing" / "journal"
    with pytest.raises(MachineFailed, match="while syncing"):
        await cluster.servers["ann"].take_snapshot()
    await cluster.wait_ended("ann")
    await cluster.start("ann")
    await until(lambda: [b"kept"] == cluster.machines["ann"].commands)


async def test_sessions_in_memory_refuse_an_on_disk_machine():
    """They would be lost at a restart, and commands would be applied twice."""
    parts: dict[str, Any] = {
        "storage": MemoryStorage(),
        "links": MemoryNetwork().link("ann"),
        "config": Config(),
    }
    with pytest.raises(ConfigError, match="store request IDs"):
        async with open_server("ann", Sessions(FileJournal()), **parts):
            pass
