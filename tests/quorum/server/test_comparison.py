"""Servers compare their states by default: a divergence is reported, and repaired."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from itertools import count, pairwise
from typing import Any
from warnings import simplefilter

import pytest
import trio
from attrs import define, field

from quorum import CommandFailed, Config, command
from quorum._calls.protocol import pack_error
from quorum._config import tuned
from quorum._core.events import StateAccepted
from quorum._machine.environment import describe_environment
from quorum._objects.replicated_object import INLINE_VALUES_MAX
from quorum._server.server import loop_of, simulate_crash
from quorum.batteries import LeaseLost, Leases, Lock, hold
from quorum.errors import DiskFull, StateDiverged
from quorum.health import check
from quorum.lowlevel import CommandMachine, Members, Replicated, Sessions, open_replica
from quorum.testing import Cluster
from tests.quorum.disk_cluster import until

TURNS = count()


@define
class Ledger:
    """A deterministic state, with two commands whose results are not."""

    total: int = 0
    tags: set[str] = field(factory=set)
    padding: list[int] = field(factory=list)

    @command
    def add(self) -> int:
        """Count."""
        self.total += 1
        self.tags.add(f"tag {self.total % 20}")
        return self.total

    @command
    def reset(self) -> None:
        """Make the total equal everywhere."""
        self.total = 0
        self.tags.clear()

    @command
    def guess(self) -> float:
        """Return another number on each replica."""
        return random.random()

    @command
    def gamble(self) -> None:
        """Raise on every other replica that applies it."""
        if next(TURNS) % 2:
            raise KeyError("lost")


@define
class Item:
    """A nested class of the older release."""

    name: str = ""
    count: int = 0


@define
class Old:
    """The older release."""

    items: list[Item] = field(factory=list)
    total: int = 0

    @command
    def add(self) -> None:
        """Store an item."""
        self.items.append(Item("tea", 1))


@define
class NewItem:
    """The nested class, with its fields in another order, and one more."""

    count: int = 0
    note: str = ""
    name: str = ""


@define
class New:
    """The newer release. `tests/compatibility/test_rollouts.py` has one that fills a new field."""

    total: int = 0
    calls: int = 0
    items: list[NewItem] = field(factory=list)

    @command
    def add(self) -> None:
        """Store an item."""
        self.items.append(NewItem(1, name="tea"))


class Total(CommandMachine):
    """A machine that does not ask for a comparison."""

    total = 0

    def command(self, entry):
        """Count."""
        self.total += 1

    def snapshot(self):
        """Return the total."""
        return b"%d" % self.total

    def restore(self, snapshot):
        """Set the total."""
        self.total = int(snapshot)


class ComparedTotal(Total):
    """A machine that asks for it."""

    state_digest = Total.snapshot


class DefaultCluster(Cluster[Any]):
    """Opens replicas as an application does, without `check`."""

    @asynccontextmanager
    async def _open(self, name):
        machine = self.machines[name]
        if hasattr(machine, "apply"):
            async with super()._open(name) as server:
                yield server
            return
        async with open_replica(
            name,
            machine,
            storage=self.storages[name],
            links=self.links[name],
            config=self.config,
            random=random.Random(name),
        ) as replica:
            self.replicas[name] = replica
            yield replica.server


@asynccontextmanager
async def running(machine=Ledger, names="abc", **settings):
    """Yield a cluster, its leader's name, and the other names."""
    async with trio.open_nursery() as nursery:
        cluster = DefaultCluster(
            nursery, machine, Members(voters=names), tuned(Config(), **settings)
        )
        await cluster.start()
        leader = (await cluster.leader()).name
        yield cluster, leader, [name for name in names if name != leader]
        nursery.cancel_scope.cancel()
    assert cluster.failure is None


async def write(cluster, name, seconds):
    """Keep the cluster too busy to be quiet."""
    for _ in range(round(seconds * 10)):
        await cluster.replicas[name].do(Ledger.add)
        await trio.sleep(0.1)


@pytest.fixture
def unrepaired(monkeypatch):
    """Keep a diverged server as it is, like one that has other code than the leader."""
    monkeypatch.setattr("quorum._core.extensions.repair.request_if_due", lambda *_: None)


def divergences(cluster):
    found = {name: server.statistics().divergence for name, server in cluster.servers.items()}
    return {name: divergence for name, divergence in found.items() if divergence}


def warnings(caplog):
    return {record.event for record in caplog.records if record.levelname != "INFO"}


@pytest.mark.parametrize("busy", [True, False])
@pytest.mark.usefixtures("unrepaired")
async def test_a_diverged_server_reports_it_and_serves_no_reads(autojump_clock, caplog, busy):
    """It names a range that has the entry. The others go on, and it still votes."""
    async with running() as (cluster, leader, (victim, other)):
        await write(cluster, leader, 3)
        cluster.machines[victim].total += 1000
        index = cluster.servers[victim].applied_index
        await write(cluster, leader, 3 if busy else 0.1)
        await trio.sleep(0 if busy else 2)

        assert [victim] == list(divergences(cluster))
        found = divergences(cluster)[victim]
        assert 1 < found.first <= index + 1 <= found.last
        readiness = check(cluster.servers[victim].statistics())
        assert not readiness.ready
        assert f"entries {found.first} to {found.last}" in readiness.why
        assert {"state_differs", "peer_differs"} == warnings(caplog)
        with pytest.raises(StateDiverged):
            await cluster.replicas[victim].read(lambda ledger: ledger.total)
        with pytest.raises(StateDiverged):
            await cluster.replicas[victim].read_stale(lambda ledger: ledger.total)
        with pytest.raises(StateDiverged):
            await anext(cluster.replicas[victim].watch(lambda ledger: ledger.total))
        with pytest.raises(StateDiverged, match="Nothing was written") as refusal:
            await cluster.replicas[victim].do(Ledger.add)
        assert b"Unavailable" in pack_error(1, refusal.value), "so a client asks another server"
        await cluster.stop(other)
        assert await cluster.replicas[leader].do(Ledger.add) < 1000


@pytest.mark.usefixtures("unrepaired")
async def test_a_waiting_watch_fails_when_its_server_has_diverged(autojump_clock):
    """The cluster is idle, so no entry wakes the watch."""
    async with running() as (cluster, leader, (victim, _)):
        await write(cluster, leader, 1)
        await trio.sleep(5)
        watch = cluster.replicas[victim].watch(lambda ledger: ledger.total)
        await anext(watch)
        cluster.machines[victim].total += 1000
        with trio.fail_after(120), pytest.raises(StateDiverged):
            await anext(watch)


@pytest.mark.usefixtures("unrepaired")
async def test_divergence_without_a_command_is_detected_in_an_idle_cluster(autojump_clock):
    """The comparison writes nothing to the log."""
    async with running() as (cluster, leader, (victim, _)):
        await trio.sleep(2)
        index = cluster.servers[leader].statistics().last_index
        cluster.machines[victim].total += 1
        await trio.sleep(7)

        assert [victim] == list(divergences(cluster))
        assert index == cluster.servers[leader].statistics().last_index


@pytest.mark.usefixtures("unrepaired")
async def test_a_diverged_leader_transfers_leadership(autojump_clock):
    """The majority decides, not the leader."""
    async with running() as (cluster, leader, (other, _)):
        cluster.machines[leader].total += 1000
        await write(cluster, other, 4)

        assert [leader] == list(divergences(cluster))
        assert leader != (await cluster.leader()).name


async def test_a_diverged_leader_that_cannot_step_down_does_not_spread_its_state(
    autojump_clock, monkeypatch
):
    """It answers no read under its lease, and sends no snapshot."""
    monkeypatch.setattr("quorum._core.extensions.comparison._transfer_leadership", lambda _: None)
    async with running(tail_entries=0, read_lease=60.0) as (cluster, leader, (other, wiped)):
        await trio.sleep(1)
        await cluster.servers[leader].read_barrier(lease=True)
        cluster.machines[leader].total += 1000
        await write(cluster, other, 3)
        with pytest.raises(StateDiverged):
            await cluster.servers[leader].read_barrier(lease=True)
        await cluster.stop(wiped)
        await write(cluster, other, 1)
        await cluster.servers[leader].take_snapshot()
        await cluster.start(wiped)
        await trio.sleep(3)

        assert 0 == cluster.servers[wiped].counters().snapshots_received


@pytest.mark.long
@pytest.mark.parametrize("names", ["ab", "abc", "abcd"])
async def test_a_digest_tie_replaces_nothing_until_an_operator_chooses(autojump_clock, names):
    """Nothing else shows which state is right. Meanwhile the servers serve only stale reads."""
    async with running(names=names) as (cluster, _, (chosen, *_)):
        before = {name: at if len(names) % 2 else at % 2 for at, name in enumerate(names)}
        for name, total in before.items():
            cluster.machines[name].total = total
        await trio.sleep(12)
        for name, replica in cluster.replicas.items():
            assert before[name] == await replica.read_stale(lambda ledger: ledger.total)
            assert "quorum accept" in check(replica.server.statistics()).why
            with pytest.raises(StateDiverged, match='"Replicas diverge" in the runbook'):
                await replica.read(lambda ledger: ledger.total)

        loop_of(cluster.servers[chosen]).inbox.put(StateAccepted())
        await trio.sleep(12)
        await expect_converged(cluster, before[chosen])


async def totals(cluster):
    return {
        name: await cluster.replicas[name].read(lambda ledger: ledger.total)
        for name in cluster.servers
    }


async def expect_converged(cluster, total):
    assert dict.fromkeys(cluster.members.voters, total) == await totals(cluster)
    for server in cluster.servers.values():
        assert "" == check(server.statistics()).why


@pytest.mark.long
@pytest.mark.parametrize("damaged", ["leader", "follower"])
async def test_two_diverging_servers_report_it_and_the_third_breaks_the_tie(
    autojump_clock, damaged
):
    """The third server is down at first. The range of entries is still known after the repair."""
    async with running() as (cluster, leader, (follower, absent)):
        victim = leader if damaged == "leader" else follower
        await cluster.stop(absent)
        cluster.machines[victim].total += 1000
        await write(cluster, leader, 8)
        assert [False, False] == [
            divergence.is_decided for divergence in divergences(cluster).values()
        ]

        await cluster.start(absent)
        await trio.sleep(10)
        await expect_converged(cluster, 80)
        assert cluster.servers[victim].statistics().last_divergence.is_decided


async def test_the_third_server_decides_a_tie_after_the_others_have_restarted(autojump_clock):
    """Their clean stops keep the log that it needs."""
    async with running() as (cluster, leader, (follower, absent)):
        await write(cluster, leader, 1)
        await cluster.stop(absent)
        cluster.machines[leader].total += 1000
        await write(cluster, leader, 7)
        for name in (follower, leader):
            await cluster.stop(name)
        await cluster.start()
        await trio.sleep(15)
        await expect_converged(cluster, 80)


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_copy_of_the_leaders_state_does_not_decide_a_tie(autojump_clock, restarts):
    """The third server needs a snapshot, so it knows nothing of the right state."""
    async with running(tail_entries=0) as (cluster, leader, (right, absent)):
        await write(cluster, leader, 1)
        await cluster.stop(absent)
        cluster.machines[leader].total += 1000
        await write(cluster, leader, 7)
        await cluster.servers[leader].take_snapshot()
        if restarts:
            await cluster.stop(right)
            await cluster.stop(leader)
            await cluster.start(leader)
        await cluster.start(absent)
        await trio.sleep(10)
        assert 0 == cluster.servers[absent].counters().snapshots_received

        if restarts:
            await cluster.start(right)
        loop_of(cluster.servers[right]).inbox.put(StateAccepted())
        await trio.sleep(20)
        await expect_converged(cluster, 80)


async def test_a_diverged_server_is_repaired_at_most_once_per_term(autojump_clock):
    """A command that is not deterministic must not cause one snapshot after another."""
    async with running(ComparedTotal) as (cluster, leader, (victim, other)):
        for expected in (0, 5):
            cluster.machines[victim].total = 5
            await trio.sleep(10)
            assert expected == cluster.machines[victim].total
        await cluster.servers[leader].transfer_leadership(other)
        await trio.sleep(5)
        assert (0, {}) == (cluster.machines[victim].total, divergences(cluster))


@pytest.mark.parametrize("seconds_full", [5, 200])
async def test_a_diverged_server_is_repaired_after_its_disk_was_full(
    autojump_clock, monkeypatch, seconds_full
):
    """Its write waits for a snapshot, the snapshot for the repair, and the repair for the write."""

    async def fail(_):
        raise DiskFull("no space left")

    async with running() as (cluster, leader, (victim, _)):
        server, storage = cluster.servers[victim], cluster.storages[victim]
        await write(cluster, leader, 1)
        cluster.machines[victim].total += 1000
        await until(lambda: server.statistics().needs_state)
        with monkeypatch.context() as full_disk:
            full_disk.setattr(storage, "persist_nowait", lambda _: False)
            full_disk.setattr(storage, "persist", fail)
            await write(cluster, leader, 1)
            await trio.sleep(seconds_full)
        await trio.sleep(60)

        assert check(server.statistics()).ready
        await cluster.servers[leader].transfer_leadership(victim)
        assert 21 == await cluster.replicas[victim].do(Ledger.add)


@pytest.mark.usefixtures("unrepaired")
async def test_a_raw_state_machine_remembers_that_it_has_diverged(autojump_clock):
    """It has no other use for the record."""
    async with running(ComparedTotal) as (cluster, _, (victim, _)):
        cluster.machines[victim].total = 5
        await trio.sleep(3)
        found = divergences(cluster)[victim]
        await cluster.stop(victim)
        await cluster.start(victim)
        assert found == divergences(cluster)[victim]


@pytest.mark.parametrize("pause", [0, 10])
@pytest.mark.usefixtures("unrepaired")
async def test_a_restart_does_not_let_a_diverged_server_answer(autojump_clock, pause):
    """It has recorded the finding."""
    async with running() as (cluster, leader, (victim, _)):
        cluster.machines[victim].total += 1000
        await write(cluster, leader, 3)
        await cluster.servers[victim].take_snapshot()
        for call in (lambda it: it.read(lambda ledger: ledger.total), lambda it: it.do(Ledger.add)):
            simulate_crash(cluster.servers[victim])
            await cluster.stop(victim)
            await trio.sleep(pause)
            await cluster.start(victim)
            with pytest.raises(StateDiverged):
                await call(cluster.replicas[victim])


@pytest.mark.parametrize("kill", [False, True])
async def test_a_restarted_diverged_server_is_ready_only_if_repaired(
    autojump_clock, monkeypatch, unrepaired, kill
):
    """It takes the leader's state, although its own snapshot has the divergence."""
    async with running() as (cluster, leader, (victim, _)):
        cluster.machines[victim].total += 1000
        await write(cluster, leader, 3)
        await cluster.servers[victim].take_snapshot()
        if kill:
            simulate_crash(cluster.servers[victim])
        await cluster.stop(victim)
        monkeypatch.undo()
        await cluster.start(victim)
        with trio.fail_after(10):
            while not await cluster.replicas[victim].is_ready():  # noqa: ASYNC110 - as a probe does
                await trio.sleep(0.01)
        assert 30 == await cluster.replicas[victim].read_stale(lambda ledger: ledger.total)


@pytest.mark.usefixtures("unrepaired")
async def test_a_lock_at_a_diverged_server_is_lost_and_waits_without_spinning(autojump_clock):
    """The virtual clock advances only while all tasks sleep."""
    async with running(Lock, names="abcde") as (cluster, _, (victim, without_session, *_)):
        cluster.machines[without_session].recovered_at = 1.0
        with pytest.raises(LeaseLost):  # noqa: PT012 - the block of a lock
            async with hold(cluster.replicas[victim], ttl=10):
                cluster.machines[victim].recovered_at = 0.0
                await trio.sleep_forever()
        for name in (victim, without_session):
            with trio.move_on_after(2):
                async with hold(cluster.replicas[name]):
                    pytest.fail("a diverged server has granted the lock")


@pytest.mark.usefixtures("unrepaired")
async def test_a_server_whose_state_agrees_again_serves_again(autojump_clock):
    """A later command has overwritten the divergence."""
    async with running() as (cluster, leader, (victim, _)):
        cluster.machines[victim].total += 1
        await trio.sleep(3)
        assert divergences(cluster)
        await cluster.replicas[leader].do(Ledger.reset)
        await trio.sleep(3)
        assert 1 == await cluster.replicas[victim].do(Ledger.add)


@pytest.mark.long
async def test_restarts_and_snapshots_cause_no_false_divergence(autojump_clock, caplog):
    """Each server restarts from its own snapshot, or from the leader's."""
    async with running(snapshot_entries=12, tail_entries=0) as (cluster, _, _):
        for name, writer in zip("abc", "bca", strict=True):
            await cluster.stop(name)
            await write(cluster, writer, 3)
            await cluster.start(name)
            await write(cluster, writer, 3)
        await trio.sleep(2)

        assert not any("differ" in event for event in warnings(caplog))
        for server in cluster.servers.values():
            assert server.applied_index == server.statistics().compared


@pytest.mark.long
@pytest.mark.parametrize("releases", [(Old, Old, New), (Old, New, New)])
@pytest.mark.parametrize("writer", "ac")
@pytest.mark.usefixtures("unrepaired")
async def test_two_releases_cause_no_false_divergence(autojump_clock, caplog, releases, writer):
    """Either may write. A real divergence is still found."""
    machines = (release() for release in releases)
    async with running(machines.__next__) as (cluster, _, _):
        await cluster.replicas["a"].do(Old.add)  # so the older release is active
        for _ in range(6):
            await trio.sleep(2)
            await cluster.replicas[writer].do(type(cluster.machines[writer]).add)
        await trio.sleep(2)
        assert not any("differ" in event for event in warnings(caplog))

        cluster.machines["b"].total += 1
        await trio.sleep(10)
        assert "b" in divergences(cluster)
        assert writer == "c" or divergences(cluster)["b"].is_decided


async def test_two_releases_of_leased_values_cause_no_false_divergence(autojump_clock):
    """`Leases` stores the size of its history."""
    machines = iter((Leases[Item](), Leases[Item](), Leases[NewItem]()))
    async with running(machines.__next__) as (cluster, _, _):
        await cluster.replicas["a"].do(Leases.put, "key", Item("tea"))
        await trio.sleep(5)

        assert {} == divergences(cluster)


@pytest.mark.parametrize("culprit", [Ledger.guess, Ledger.gamble])
async def test_different_results_are_logged(autojump_clock, caplog, culprit):
    """The states are equal, so all servers continue. This works after a restart, too."""
    async with running(names="ab") as (cluster, leader, (other,)):
        await write(cluster, leader, 1)
        await cluster.servers[other].take_snapshot()
        await cluster.stop(other)
        await cluster.start(other)
        await write(cluster, leader, 3)
        assert "results_differ" not in warnings(caplog)
        with suppress(CommandFailed):
            await cluster.replicas[leader].do(culprit)
        await trio.sleep(3)

        assert "results_differ" in warnings(caplog)
        assert {} == divergences(cluster)


async def test_different_results_in_a_batch_are_logged(autojump_clock, caplog, monkeypatch):
    """Under load nearly all commands are in batches."""
    monkeypatch.setattr("quorum._replica.batches.Batches.is_idle", False)
    async with running(names="ab") as (cluster, leader, _):
        await write(cluster, leader, 3)
        for method in (Ledger.add, Ledger.guess):
            assert "results_differ" not in warnings(caplog)
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(cluster.replicas[leader].do, method)
            await trio.sleep(3)

        assert "results_differ" in warnings(caplog)


async def test_different_interpreters_are_logged_once(autojump_clock, monkeypatch, caplog):
    """The warning has only the settings that differ."""
    names = {}

    def describe():
        return (
            f"Python 3.11\ntime zone {names.setdefault(trio.lowlevel.current_task(), len(names))}"
        )

    monkeypatch.setattr("quorum._server.applying.digest_taker.describe_environment", describe)
    async with running(names="ab"):
        await trio.sleep(20)
    lines = [
        record.getMessage() for record in caplog.records if record.event == "environment_differs"
    ]
    assert 2 == len(lines)
    assert all("time zone 1" in line and "Python" not in line for line in lines)


def test_warning_filters_are_among_the_compared_interpreter_settings(monkeypatch):
    """They make a command raise on one server only, just as `-W error` does."""
    monkeypatch.setattr("warnings.filters", [])
    outside = Context()  # without the GIL, pytest's context has filters of its own
    before = describe_environment()
    outside.run(simplefilter, "ignore", UserWarning)
    assert before == describe_environment()
    outside.run(simplefilter, "error", DeprecationWarning)
    assert "warnings as errors DeprecationWarning" in describe_environment()


@pytest.mark.parametrize("wrap", [lambda machine: machine, Sessions])
@pytest.mark.parametrize("kind", [Total, ComparedTotal])
@pytest.mark.usefixtures("unrepaired")
async def test_a_raw_state_machine_is_compared_if_it_opts_in(autojump_clock, kind, wrap):
    """Its snapshots may differ for equal states."""
    async with running(lambda: wrap(kind())) as (cluster, _, (victim, _)):
        getattr(cluster.machines[victim], "machine", cluster.machines[victim]).total = 5
        await trio.sleep(3)
        assert (kind is ComparedTotal) == (victim in divergences(cluster))


async def test_a_digest_that_fails_stops_no_server(autojump_clock, caplog):
    """The log says that the state is not compared."""
    async with running() as (cluster, leader, (victim, _)):
        cluster.machines[victim].padding.append(object())
        await write(cluster, leader, 3)
        assert {"state_not_compared"} == warnings(caplog)


@pytest.mark.long
@pytest.mark.usefixtures("unrepaired")
async def test_slow_digests_take_at_most_a_twentieth_of_the_time(autojump_clock, monkeypatch):
    """Here each seems to take 0.1 s, and a divergence is still found."""
    ticks, times = count(), {}
    monkeypatch.setattr(
        "quorum._server.applying.digest_taker.thread_time", lambda: next(ticks) / 10
    )

    def state_digest(machine):
        times.setdefault(machine, []).append(trio.current_time())
        return b"%d" % machine.state.total

    monkeypatch.setattr(Replicated, "state_digest", state_digest)
    async with running() as (cluster, leader, (victim, _)):
        await write(cluster, leader, 5)
        cluster.machines[victim].total += 1
        await write(cluster, leader, 15)
        assert [victim] == list(divergences(cluster))
    for moments in times.values():
        known_to_be_slow = moments[2:]  # one slow digest may be chance, so a server measures two
        assert min(later - earlier for earlier, later in pairwise(known_to_be_slow)) >= 2


@pytest.mark.long
async def test_entries_that_only_carry_the_time_need_no_new_digest(autojump_clock, monkeypatch):
    """They are compared nevertheless."""
    calls = count()
    monkeypatch.setattr(Replicated, "state_digest", lambda _: bytes(0 * next(calls)))
    monkeypatch.setattr("quorum._server.applying.digest_taker.REPEAT_SECONDS_MIN", 1000)
    monkeypatch.setattr("quorum._server.applying.recorder.Recorder._take_digest", lambda _: None)
    async with running(stamp_interval=2.0) as (cluster, leader, _):
        await trio.sleep(70)  # the pauses between these entries double
        assert 3 == next(calls)
        assert cluster.servers[leader].statistics().compared > 5


@pytest.mark.long
@pytest.mark.parametrize("fork", [True, False])
@pytest.mark.usefixtures("unrepaired")
async def test_a_large_state_is_compared_outside_the_event_loop(fork):
    """This uses the real clock, because a child process or a thread does the work."""
    large = lambda: Ledger(padding=list(range(2 * INLINE_VALUES_MAX)))
    async with running(large, fork=fork, election_timeout=1.0) as (cluster, _, (victim, _)):
        assert Replicated(large()).is_large()
        cluster.machines[victim].padding[7] = 0
        with trio.fail_after(60):
            while not check(cluster.servers[victim].statistics()).why.count("the right one"):  # noqa: ASYNC110
                await trio.sleep(0.05)
