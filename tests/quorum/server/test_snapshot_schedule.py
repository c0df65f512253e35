"""A snapshot is due when the log has become expensive to apply."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import Mock

import trio

from quorum import Config
from quorum._machine.child_process import ChildLost
from quorum._server.applying import snapshot_schedule
from quorum._server.inbox import Inbox
from quorum.core import Entry
from quorum.lowlevel import CommandMachine, Members, MemoryStorage, Sessions
from quorum.testing import Cluster
from quorum.testing._cluster import open_cluster

CONFIG = Config(heartbeat=1.0, election_timeout=60.0, disk_grace=60.0, campaign_at_start=True)


class Slow(CommandMachine):
    """A command is the number of simulated seconds that it takes."""

    version = 2

    def __init__(self) -> None:
        self.snapshot_seconds = 0.0
        self.taken: list[float] = []
        self.fails = False

    def command(self, entry: Entry) -> None:
        """Let the time pass."""
        spend(float(entry.payload))

    def snapshot(self) -> bytes:
        """Note the time."""
        self.taken.append(trio.current_time())
        spend(self.snapshot_seconds)
        if self.fails:
            raise ValueError("not now")
        return b"-"

    def restore(self, snapshot: bytes) -> None:
        """There is no state."""

    def migrate(self, version: int) -> None:
        """Take longer than a restart should."""
        spend(2)


def spend(seconds: float) -> None:
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock)
    clock.jump(seconds)


@asynccontextmanager
async def running(names="a"):
    """Yield a function that applies commands and lets the servers rest, and their machines."""
    machines: list[Slow] = []

    def make():
        machines.append(Slow())
        return Sessions(machines[-1])

    async def apply(*seconds: float, rest: float = 5) -> list[int]:
        await (await cluster.leader()).propose_many([b"%f" % duration for duration in seconds])
        await trio.sleep(rest)
        return [len(machine.taken) for machine in machines]

    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, make, Members(voters=tuple(names)), CONFIG)
        await cluster.start()
        yield apply, machines
        nursery.cancel_scope.cancel()
    assert cluster.failure is None


async def test_a_few_slow_commands_cause_a_snapshot(autojump_clock):
    """Time without commands causes none."""
    async with running() as (apply, _):
        assert [0] == await apply(0.4, 0.4)
        assert [1] == await apply(0.4)
        assert [1] == await apply(0.4)


async def test_many_quick_commands_cause_a_snapshot(autojump_clock, monkeypatch):
    """A restart would have to read them."""
    monkeypatch.setattr(snapshot_schedule, "ENTRY_SECONDS", 0.01)
    async with running() as (apply, _):
        assert [0] == await apply(*[0] * 60)
        assert [1] == await apply(*[0] * 60)


async def test_expensive_snapshots_are_rare(autojump_clock):
    """The commands between two of them take twice as long as one."""
    async with running() as (apply, (machine,)):
        machine.snapshot_seconds = 3
        assert [1] == await apply(1.1)
        assert [1] == await apply(5.9)
        assert [2] == await apply(0.2)


async def test_a_failed_snapshot_is_retried_after_a_backoff(autojump_clock):
    """The retry needs no further entry, and the schedule continues."""
    async with running() as (apply, (machine,)):
        machine.fails = True
        assert [1] == await apply(1.1)
        machine.fails = False
        assert [1] == await apply(1.1, rest=1)
        await trio.sleep(10)
        assert 2 == len(machine.taken)
        assert [2] == await apply(0)
        assert [3] == await apply(1.1)


async def test_a_snapshot_whose_process_is_killed_is_repeated(autojump_clock, monkeypatch):
    """No further entry is needed for that."""

    async def lose_once(*_):
        monkeypatch.undo()
        raise ChildLost

    monkeypatch.setattr(MemoryStorage, "save_snapshot", lose_once)
    async with running() as (apply, _):
        assert [2] == await apply(1.1)


async def test_a_slow_migration_causes_a_snapshot(autojump_clock):
    """Each restart would repeat it."""
    async with open_cluster(Slow) as cluster:
        await (await cluster.leader()).upgrade(2)
        await trio.sleep(5)

        assert all(machine.taken for machine in cluster.machines.values())


async def test_entries_during_a_snapshot_cause_the_next_one(autojump_clock):
    """No further entry is needed for that."""
    requests: Any = Mock(Inbox)
    schedule = snapshot_schedule.SnapshotSchedule(requests, lambda: 0)
    schedule.begun()
    schedule.applied(1, 2.0)
    schedule.ended(is_saved=True)
    with trio.move_on_after(5):
        await schedule.run()

    requests.put.assert_called_once()


async def test_servers_stagger_their_snapshots(autojump_clock, monkeypatch):
    """The snapshot is due on all of them at the same entry."""
    monkeypatch.setattr(snapshot_schedule, "ENTRY_SECONDS", 0.01)
    monkeypatch.setattr(snapshot_schedule, "STAGGER_SECONDS_MIN", 2.0)
    async with running("abc") as (apply, machines):
        assert [1, 1, 1] == await apply(*[0] * 120)

    first, second, third = sorted(machine.taken[0] for machine in machines)
    assert [2, 2] == [round(second - first), round(third - second)]
