"""A large state is read in a child process or in a thread, while the event loop goes on."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import define, field

from quorum import Config, command, health
from quorum._machine import child_process, memory_limit
from quorum._machine.child_process import ChildLost, can_fork, chunks_from_child
from quorum._objects.object_snapshot import ObjectSnapshots
from quorum._objects.replicated_object import INLINE_VALUES_MAX
from quorum._server.applying.offloader import Offloader
from quorum._server.server import loop_of
from quorum._values.conversion import Form
from quorum.errors import SnapshotFailed
from quorum.lowlevel import Replicated, open_replica
from quorum.testing import open_cluster

SIZE = 2 * INLINE_VALUES_MAX


@define
class Numbers:
    """A large state."""

    items: list[Any] = field(factory=lambda: list(range(SIZE)))

    @command
    def add(self) -> None:
        """Grow by one."""
        self.items.append(0)

    @command
    def spoil(self) -> None:
        """Store what no snapshot can hold."""
        self.items.append(object())


def quick(*, fork=True):
    return Config(heartbeat=0.01, election_timeout=0.05, tail_entries=0, fork=fork)


@pytest.fixture
def forks(monkeypatch):
    """The process IDs of all forked children. Threads of other tests do not prevent a fork."""
    if sys.platform != "linux":
        pytest.skip("only Linux takes snapshots in a forked process")
    children, fork = [], os.fork

    def counted():
        children.append(fork())
        return children[-1]

    monkeypatch.setattr(os, "fork", counted)
    monkeypatch.setattr("quorum._server.applying.offloader.can_fork", lambda: True)
    return children


async def snapshot_during_a_command(config):
    """Return the size of the state after a restart from that snapshot, without the first items."""
    async with open_cluster(Numbers, names=["a"], config=config) as cluster:
        await cluster.replicas["a"].do(Numbers.add)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.servers["a"].take_snapshot)
            for _ in range(3):
                await cluster.replicas["a"].do(Numbers.add)
        await cluster.stop("a")
        await cluster.start("a")
        assert cluster.servers["a"].statistics().snapshot_index
        return await cluster.replicas["a"].read(lambda state: len(state.items) - SIZE)


@pytest.mark.long
@pytest.mark.parametrize("fork", [True, False])
async def test_a_snapshot_excludes_later_commands(forks, monkeypatch, fork):
    """A child has its own copy, and for a thread the commands wait."""
    take = Replicated.snapshot

    def take_slowly(machine):
        time.sleep(0.1)
        return take(machine)

    monkeypatch.setattr(Replicated, "snapshot", take_slowly)

    assert 4 == await snapshot_during_a_command(quick(fork=fork))
    assert fork == len(forks)


@pytest.mark.long
async def test_a_returning_server_makes_no_write_wait_for_a_running_digest(forks, monkeypatch):
    """The digests that run at its return would never end, so their processes are stopped."""

    def open_as_in_production(*arguments, **options):
        del options["check"]
        return open_replica(*arguments, **options)

    monkeypatch.setattr("quorum.testing._cluster.open_replica", open_as_in_production)
    monkeypatch.setattr(child_process, "IDLE_POLLS_MAX", 10_000)
    monkeypatch.setattr("quorum._server.applying.digest_taker.PAUSE_COST_FACTOR", 0)
    async with open_cluster(Numbers) as cluster:
        leader = (await cluster.leader()).name
        await cluster.replicas[leader].do(Numbers.add)
        away = next(name for name in cluster.servers if name != leader)
        await cluster.stop(away)
        with monkeypatch.context() as patch, trio.fail_after(60):
            patch.setattr(ObjectSnapshots, "digest_with_trial", lambda *_, **__: time.sleep(90))
            forks.clear()
            await cluster.replicas[leader].do(Numbers.add)
            while len(forks) < 2:  # noqa: ASYNC110 - there is no event
                await trio.sleep(0.05)
        endless = list(forks)

        await cluster.start(away)
        with trio.fail_after(60):
            await cluster.replicas[away].do(Numbers.add)
            while any(map(os.path.exists, (f"/proc/{pid}" for pid in endless))):
                await cluster.replicas[leader].do(Numbers.add)
                await trio.sleep(0.05)


@pytest.mark.long
async def test_a_restarted_server_that_loses_its_child_becomes_ready(forks, monkeypatch):
    """Under writes, it used to wait for a regular comparison, which here never comes."""

    def open_as_in_production(*arguments, **options):
        del options["check"]
        return open_replica(*arguments, **options)

    monkeypatch.setattr("quorum.testing._cluster.open_replica", open_as_in_production)
    monkeypatch.setattr("quorum._server.applying.digest_taker.OFFLOADED_COST_MIN", 1000.0)
    async with open_cluster(Numbers) as cluster:
        leader = (await cluster.leader()).name

        async def write_until(condition):
            with trio.fail_after(60):
                while not condition():
                    await cluster.replicas[leader].do(Numbers.add)
                    await trio.sleep(0.05)

        await write_until(lambda: all(it.statistics().compared for it in cluster.servers.values()))
        away = next(name for name in cluster.servers if name != leader)
        await cluster.stop(away)
        await cluster.start(away)
        monkeypatch.setattr(
            loop_of(cluster.servers[away]).digests._offloader, "run", lose_child_once()
        )
        await write_until(lambda: health.check(cluster.servers[away].statistics()).ready)


def lose_child_once():
    """Return a replacement for `Offloader.run` whose first child is killed."""
    faults = [crash]

    async def run(read):
        return chunks_from_child(faults.pop()) if faults else read()

    return run


async def test_heartbeats_continue_without_a_fork(monkeypatch):
    """The snapshot here ends only when the leader has sent twenty more messages."""
    take, done = Replicated.snapshot, threading.Event()
    async with open_cluster(Numbers, config=Config(fork=False)) as cluster:
        leader = await cluster.leader()
        monkeypatch.setattr(Replicated, "snapshot", lambda self: done.wait(30) and take(self))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.take_snapshot)
            goal = leader.counters().messages_sent + 20
            while leader.counters().messages_sent < goal:  # noqa: ASYNC110 - there is no event
                await trio.sleep(0.01)
            assert 0 == leader.counters().snapshots_taken
            done.set()


@pytest.mark.parametrize("count", [0, 3, 4, 8, 30])
def test_a_large_set_is_sorted_in_slices(monkeypatch, count):
    """The event loop runs between slices. The order is the same as with `sorted`."""
    monkeypatch.setattr("quorum._values.cattrs_types._RUN_ITEMS", 4)
    words = {str(number) for number in range(count)}
    assert sorted(words, key=int) == Form(set[str]).plain(words)


def crash():
    os.kill(os.getpid(), signal.SIGKILL)


def refuse():
    raise OSError("no memory")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["refused", "crash", "hang"])
async def test_a_thread_takes_over_when_the_child_fails(forks, monkeypatch, caplog, fault):
    """A library's fork handler may crash the child or block it. The caller notices nothing."""
    fork, handler = os.fork, crash if fault == "crash" else threading.Event().wait
    monkeypatch.setattr(os, "fork", refuse if fault == "refused" else lambda: fork() or handler())
    monkeypatch.setattr(child_process, "IDLE_POLLS_MAX", 2)

    assert 4 == await snapshot_during_a_command(quick())
    assert ["fork_failed"] == [
        record.event for record in caplog.records if record.levelname != "INFO"
    ]


@pytest.mark.long
@pytest.mark.parametrize("fork", [True, False])
async def test_an_error_of_the_state_reaches_the_caller(forks, fork):
    """It names the field, and is not mistaken for a failure of the fork."""
    async with open_cluster(Numbers, names=["a"], config=quick(fork=fork)) as cluster:
        await cluster.replicas["a"].do(Numbers.spoil)
        with pytest.raises(SnapshotFailed, match="field `items"):
            await cluster.servers["a"].take_snapshot()


def test_a_process_with_a_native_thread_does_not_fork():
    """Libraries such as gRPC have threads that Python does not know."""
    libc, thread, (reader, writer) = ctypes.CDLL(None), ctypes.c_ulong(), os.pipe()
    stream = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p)(("fdopen", libc))
    file = ctypes.c_void_p(stream(reader, b"r"))
    assert 0 == libc.pthread_create(ctypes.byref(thread), None, libc.fgetc, file)
    try:
        assert not can_fork()
    finally:
        os.close(writer)
        libc.pthread_join(thread, None)
        libc.fclose(file)


@pytest.mark.long
def test_a_child_that_is_killed_gives_an_error():
    """An incomplete snapshot must not be saved."""
    with pytest.raises(ChildLost, match="ended without a result"):
        b"".join(chunks_from_child(crash))


@pytest.mark.long
def test_a_child_holds_no_files_of_its_parent_and_ends_with_its_reader(tmp_path):
    """It would keep ports and the lock of the data directory."""
    reader, writer = os.pipe()
    path = tmp_path / "pid"

    def hang():
        path.symlink_to(str(os.getpid()))
        time.sleep(90)

    chunks = chunks_from_child(hang)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        assert b"" == pipe.read()
    while not path.is_symlink():
        assert b"" == next(chunks)
    del chunks
    with pytest.raises(ProcessLookupError):
        os.kill(int(path.readlink().name), 0)


MIB = 1 << 20
CGROUP_LAYOUTS = {
    "v1": ("4:memory:", "memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
    "v2": ("0::", "", "memory.max", "memory.current", ""),
}


@pytest.fixture(params=CGROUP_LAYOUTS)
def set_limit(request, tmp_path, monkeypatch):
    """Stand-ins for the kernel's files. A process of 100 MiB is in the cgroup `pod/container`."""
    line, mount, limit_file, usage_file, total = CGROUP_LAYOUTS[request.param]
    unlimited = "max" if request.param == "v2" else 9223372036854771712
    monkeypatch.setattr(memory_limit, "PROCESS", tmp_path)
    monkeypatch.setattr(memory_limit, "CGROUPS", tmp_path)
    monkeypatch.setattr(child_process, "running_children", children := set())
    monkeypatch.setattr("quorum._server.applying.offloader.running_children", children)
    (tmp_path / "cgroup").write_text(f"1:cpu:/other\n{line}/pod/container\n")
    (tmp_path / "status").write_text("Name:\tpython\nRssAnon:\t  102400 kB\n")

    def set_limit(limit, *, used=100, cache=0, group=""):
        (folder := tmp_path / mount / group).mkdir(parents=True, exist_ok=True)
        (folder / limit_file).write_text(f"{limit * MIB if limit else unlimited}\n")
        (folder / usage_file).write_text(f"{used * MIB}\n")
        (folder / "memory.stat").write_text(f"shmem {MIB}\n{total}inactive_file {cache * MIB}\n")

    return set_limit


@pytest.mark.parametrize("group", ["", "pod", "pod/container"])
def test_a_fork_must_fit_the_memory_limit_of_each_ancestor_cgroup(set_limit, group):
    """Other processes count against the limit, and the page cache does not."""
    set_limit(None, group="pod/container")
    assert 0 == memory_limit.missing_bytes(children=1)
    set_limit(500, used=490, group=group)
    assert 290 * MIB == memory_limit.missing_bytes(children=1)
    set_limit(500, used=490, cache=390, group=group)
    assert 0 == memory_limit.missing_bytes(children=1)


async def test_a_server_forks_only_while_its_memory_limit_allows(forks, set_limit, caplog):
    """Otherwise a thread takes its snapshots, and the log says so once."""
    set_limit(140)
    async with open_cluster(Numbers, names=["a"], config=quick()) as cluster:
        for limit, has_forked in ((140, False), (140, False), (1000, True)):
            set_limit(limit)
            await cluster.replicas["a"].do(Numbers.add)
            await cluster.servers["a"].take_snapshot()
            assert has_forked == bool(forks)

    assert 1 == caplog.text.count("raise the limit by at least 260 MiB")


async def test_two_children_do_not_count_on_the_same_memory(forks, set_limit):
    """A digest and a snapshot may begin at the same entry."""
    set_limit(500)
    offloader = Offloader(fork=True)
    for expected in (1, 2):
        results = [await offloader.run(lambda: b"state") for _ in range(2)]
        assert [b"state"] * 2 == [await offloader.collect(result) for result in results]
        assert expected == len(forks)


def test_a_fork_does_not_depend_on_the_limit_of_open_files(forks, monkeypatch):
    """Some Pythons close a range one by one. The child still keeps no file but its pipe."""
    close_range, sizes = os.closerange, []

    def count_and_close(low, high):
        sizes.append(high - low)
        close_range(low, min(high, 10_000))

    def report():
        files = [path for path in list(Path("/proc/self/fd").iterdir()) if path.exists()]
        return b"%d %d" % (sum(sizes), len(files))

    monkeypatch.setattr(os, "sysconf", lambda _: 1 << 30)
    monkeypatch.setattr(os, "closerange", count_and_close)
    below, above = os.pipe(), os.pipe()
    for descriptor in below:  # the child's pipe gets these numbers
        os.close(descriptor)
    attempts, still_open = map(int, b"".join(chunks_from_child(report)).split())
    for descriptor in above:
        os.close(descriptor)

    assert (True, 1) == (attempts < 10_000, still_open)
