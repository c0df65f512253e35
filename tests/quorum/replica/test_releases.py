"""Two releases of a class in one cluster: rolling upgrades, rollbacks, migrations and clients."""

from __future__ import annotations

import sqlite3
import weakref
from contextlib import suppress
from enum import Enum
from random import Random
from typing import Any

import cbor2
import pytest
import trio
from attrs import define, field

from quorum import NOW, Config, Indeterminate, Moment, command, connect, migration
from quorum._calls.retry import retry
from quorum._machine import session_snapshot
from quorum._machine.snapshot_header import split_header
from quorum._objects.commands import command_of
from quorum._objects.object_snapshot import plain_fields
from quorum._replica.releases import POLL_SECONDS
from quorum._server.server import simulate_crash, skip_transfer
from quorum.batteries import Value
from quorum.errors import ChangeRefused, MachineTooOld, NotLeader, SnapshotFailed
from quorum.lowlevel import (
    CommandMachine,
    Entries,
    Members,
    MemoryNetwork,
    MemoryStorage,
    Replicated,
    Sessions,
    TcpLinks,
    open_replica,
    open_server,
)
from quorumkit._tasks.nursery import background_tasks

NAMES = ("ann", "bob", "cem")

Kind = Enum("Kind", {"FAST": "fast"})
NewKind = Enum("NewKind", {"FAST": "fast", "SLOW": "slow"})


@define
class Job:
    name: str
    kind: Kind = Kind.FAST


@define
class NewJob:
    name: str
    kind: NewKind = NewKind.FAST
    priority: int = 0


@define
class Old:
    jobs: list[Job] = field(factory=list)

    @command
    def add(self, job: Job) -> Job:
        self.jobs.append(job)
        return job

    def last(self) -> Job:
        return self.jobs[-1]


@define
class New:
    migrated: list[int] = field(factory=list)
    jobs: list[NewJob] = field(factory=list)

    @command(added={"times": 2})
    def add(self, job: NewJob, times: int = 1, at: Moment = NOW) -> NewJob:
        self.jobs += [job] * times
        return job

    @command(since=2)
    def clear(self) -> None:
        self.jobs.clear()

    @command
    def undeclared(self) -> None:
        """Lacks its `since`."""

    @migration(2)
    def count_jobs(self) -> None:
        self.migrated.append(len(self.jobs))

    @migration(3)
    def count_again(self) -> None:
        self.migrated.append(-len(self.jobs))

    def last(self, skip: int = 0) -> NewJob:
        return self.jobs[-1 - skip]

    def count(self) -> int:
        return len(self.jobs)


@define
class Wider:
    """Has new fields, and declares no version."""

    paused: bool = False
    jobs: list[NewJob] = field(factory=list)

    @command
    def add(self, job: NewJob) -> NewJob:
        self.jobs.append(job)
        return job


class Cluster:
    """Three servers that can be restarted with any release. A server's error fails the test."""

    def __init__(self, nursery) -> None:
        self.nursery, self.network = nursery, MemoryNetwork(delay=0.001)
        self.storages = {name: MemoryStorage(members=Members(voters=NAMES)) for name in NAMES}
        self.replicas: dict[str, Any] = {}
        self.scopes: dict[str, trio.CancelScope] = {}

    async def start(self, release, *names) -> Any:
        for name in names:
            await self.stop(name)
            await self.nursery.start(self._serve, name, release)
        return self.replicas[names[0]]

    async def stop(self, name) -> None:
        if name in self.scopes:
            self.scopes.pop(name).cancel()
            await trio.sleep(0.01)

    async def names(self) -> list[str]:
        """Return the names of the jobs, on which all servers agree."""
        found = [await replica.read(lambda it: it.jobs) for replica in self.replicas.values()]
        (names,) = {tuple(job.name for job in jobs) for jobs in found}
        return list(names)

    async def _serve(self, name, release, *, task_status) -> None:
        parts: Any = {"storage": self.storages[name], "links": self.network.link(name)}
        config, random = Config(tail_entries=0), Random(name)
        with trio.CancelScope() as self.scopes[name]:
            async with open_replica(name, release(), config=config, random=random, **parts) as it:
                skip_transfer(it.server)  # `start` waits neither for the stop, nor for readiness
                self.replicas[name] = it
                task_status.started()
                await trio.sleep_forever()


@pytest.fixture
async def cluster(nursery, autojump_clock):
    """Runs the old release, and has one job."""
    cluster = Cluster(nursery)
    await (await cluster.start(Old, *NAMES)).do(Old.add, Job("first"))
    return cluster


async def test_nothing_new_is_written_before_the_upgrade(cluster, autojump_clock):
    ann = await cluster.start(New, "ann")
    for words, call in (
        (
            r"`job.priority` = 5 for New.add is new.*once all servers",
            (New.add, NewJob("a", priority=5)),
        ),
        ("`job.kind` = 'slow'", (New.add, NewJob("a", NewKind.SLOW))),
        ("`times` = 2 for New.add is new", (New.add, NewJob("a"), 2)),
        ("New.undeclared is new", (New.undeclared,)),
    ):
        with pytest.raises(ValueError, match=words):
            await ann.do(*call)
    assert NewJob("second") == await ann.do(New.add, NewJob("second"))
    assert ["first", "second"] == await cluster.names()

    async def stored(name):
        await cluster.replicas[name].server.take_snapshot()
        await cluster.stop(name)
        storage = cluster.storages[name]
        snapshot = await storage.open_snapshot((await storage.load()).mark)
        sessions, state = session_snapshot.unpack(await snapshot.read(0, snapshot.size))
        return (
            sessions,
            cbor2.loads(split_header(state)[1])["schema"],
            cbor2.dumps(plain_fields(state)),
        )

    assert await stored("bob") == await stored("ann")


async def test_a_server_that_has_applied_nothing_waits_for_the_active_schema(
    cluster, autojump_clock
):
    """Without the record of its applied entries, it starts out empty."""
    simulate_crash(cluster.replicas["ann"].server)
    await cluster.stop("ann")
    await cluster.storages["ann"].save_applied(b"")
    ann = await cluster.start(New, "ann")

    with pytest.raises(ValueError, match=r"`job.priority` = 5 for New.add is new"):
        await ann.do(New.add, NewJob("a", priority=5))


async def test_a_server_can_roll_back_after_a_snapshot_of_the_new_release(cluster, autojump_clock):
    """An old server that was away restores that snapshot, too."""
    ann = await cluster.start(New, "ann")
    await ann.do(New.add, NewJob("second"))
    await cluster.replicas[await ann.server.wait_leader()].server.transfer_leadership("ann")
    await cluster.stop("cem")
    await ann.do(New.add, NewJob("third"))
    await ann.server.take_snapshot()
    cem = await cluster.start(Old, "cem")
    assert ["first", "second", "third"] == await cluster.names()
    assert 1 == cem.server.counters().snapshots_received
    await cluster.start(Old, "ann")
    assert ["first", "second", "third"] == await cluster.names()


async def test_a_server_can_roll_back_until_the_data_needs_the_new_release(autojump_clock):
    """The new release is active here, but at first nobody has used its fields."""

    async def go_back(job: NewJob) -> list[str]:
        async with background_tasks() as nursery:
            cluster = Cluster(nursery)
            await (await cluster.start(Wider, *NAMES)).do(Wider.add, job)
            await cluster.start(Old, "ann")
            return await cluster.names()

    assert ["first"] == await go_back(NewJob("first"))
    with pytest.raises(MachineTooOld, match=r"priority` = 5, which this release would lose"):
        await go_back(NewJob("first", priority=5))


@pytest.mark.long
@pytest.mark.parametrize("new", [Wider, New])
@pytest.mark.parametrize("older", [*NAMES, "ann bob", "ann cem", "bob cem"])
async def test_a_cluster_bootstrapped_from_mixed_releases_starts_with_the_oldest(
    nursery, autojump_clock, new, older
):
    """Whoever is elected, and although the first command comes from the new release."""
    cluster = Cluster(nursery)
    await cluster.start(Old, *older.split())
    newer = await cluster.start(new, *(name for name in NAMES if name not in older))
    with pytest.raises(ValueError, match="is new in this release"):
        await newer.do(new.add, NewJob("a", priority=5))
    await newer.do(new.add, NewJob("first"))
    assert ["first"] == await cluster.names()

    await cluster.start(new, *older.split())
    await trio.sleep(3)
    assert 5 == (await newer.do(new.add, NewJob("a", priority=5))).priority


def test_two_releases_may_send_their_first_commands_at_once():
    """Each carries its schema. The old release skips the new fields of the second one."""
    old = Replicated(Old())
    first = old.encode_call((), command_of(Old.add), [Job("a")], {})
    second = Replicated(Wider()).encode_call((), command_of(Wider.add), [NewJob("b")], {})
    old.apply(Entries(1, (1, 1), (0, 0), bytes(2), (first, second)))
    assert [Job("a"), Job("b")] == old.state.jobs


def test_a_snapshot_before_the_first_command_can_be_read_by_the_old_release():
    """No schema is recorded then, so the snapshot has that of its writer."""
    old = Replicated(Old([Job("gone")]))
    old.restore(Replicated(New()).snapshot())
    assert (Old(), None) == (old.state, old.schema)


async def test_a_new_field_that_changes_too_early_is_not_saved(nursery, autojump_clock):
    """The snapshot would make a rollback impossible."""

    @define
    class Careless(Old):
        calls: int = 0

        @command(changed=2)
        def add(self, job: Job) -> Job:
            self.calls += 1
            return Old.add(self, job)

    cluster = Cluster(nursery)
    await (await cluster.start(Old, *NAMES)).do(Old.add, Job("first"))
    ann = await cluster.start(Careless, "ann")
    await ann.do(Careless.add, Job("second"))
    with pytest.raises(SnapshotFailed, match="the older release could not read `calls` = 1"):
        await ann.server.take_snapshot()


async def test_upgrade_and_new_commands_work_just_after_a_restart(cluster, autojump_clock):
    """The server neither knows the leader then, nor the active version."""
    await cluster.start(New, "ann", "bob")
    with pytest.raises(ChangeRefused):
        await cluster.replicas["ann"].server.upgrade(2)
    await (await cluster.start(New, "cem")).server.upgrade(2)
    await (await cluster.start(New, "bob")).do(New.clear)
    job = NewJob("second", NewKind.SLOW, 5)
    await (await cluster.start(New, "ann")).do(New.add, job, 2)
    assert [job, job] == await cluster.replicas["cem"].read(lambda it: it.jobs)


async def test_new_commands_work_as_soon_as_the_upgrade_returns(cluster, autojump_clock):
    """They do not wait until the leader records the new schema by itself."""
    await cluster.start(New, "ann", "bob")
    cem = await cluster.start(New, "cem")
    await cem.server.upgrade(2)
    began = trio.current_time()
    await cem.do(New.clear)
    assert trio.current_time() - began < POLL_SECONDS  # of the simulated clock


@pytest.mark.usefixtures("one_old_server")
async def test_an_upgrade_is_refused_just_after_a_rollback(cluster, autojump_clock):
    """The leader still has the server's report from before its restart."""
    await cluster.start(New, *NAMES)
    await cluster.names()
    leader = cluster.replicas[await cluster.replicas["ann"].server.wait_leader()].server
    await trio.sleep(0.2)
    await cluster.start(Old, next(name for name in NAMES if name != leader.name))
    with pytest.raises(ChangeRefused):
        await leader.upgrade(2)


async def test_each_migration_runs_once(cluster, autojump_clock):
    """Versions are skipped and repeated; servers replay, restore, and receive a snapshot."""
    ann = await cluster.start(New, *NAMES)
    await cluster.names()
    await trio.sleep(1)
    await cluster.stop("cem")
    await ann.server.upgrade(3)
    await ann.do(New.add, NewJob("second"))
    await ann.server.upgrade(3)
    await cluster.start(New, "bob")
    await cluster.replicas["bob"].read(New.count)
    for name in ("ann", "bob"):
        await cluster.replicas[name].server.take_snapshot()
    await cluster.start(New, "ann", "cem")
    for replica in cluster.replicas.values():
        assert [1, -1] == await replica.read(lambda it: it.migrated)


@define
class Strict(Old):
    """Its migration changes the state, and then fails if two jobs have the same name."""

    @command
    def forget(self) -> None:
        self.jobs.pop()

    @migration(2)
    def require_unique_names(self) -> None:
        self.jobs.insert(0, Job("migrated"))
        if len({job.name for job in self.jobs}) < len(self.jobs):
            raise LookupError("a name occurs twice")


@define
class Corrected(Strict):
    """Its migration accepts any state."""

    @migration(2)
    def require_unique_names(self) -> None:
        self.jobs[:] = [Job("corrected")]


@pytest.mark.long
@pytest.mark.parametrize("name", NAMES)
async def test_a_failed_migration_changes_nothing_and_stops_no_server(
    cluster, autojump_clock, name
):
    """Its caller gets the error. A replay agrees, with the old release and with a corrected one."""
    await cluster.replicas["ann"].do(Old.add, Job("first"))
    await cluster.start(Strict, *NAMES)
    with pytest.raises(LookupError, match=r"occurs twice.*has changed nothing"):
        await cluster.replicas[name].server.upgrade(2)
    for release in (Old, Corrected):
        await cluster.start(release, "bob")
        assert ["first", "first"] == await cluster.names()
    assert {1} == {replica.server.statistics().version for replica in cluster.replicas.values()}
    await cluster.start(Corrected, *NAMES)
    await cluster.replicas[name].server.upgrade(2)
    assert ["corrected"] == await cluster.names()


async def test_an_upgrade_succeeds_among_writes_that_could_make_it_fail(nursery, autojump_clock):
    """The migration sees the same state as its dry run, and the writers only wait."""
    cluster = Cluster(nursery)
    ann = await cluster.start(Strict, *NAMES)
    await ann.do(Old.add, Job("first"))

    async def write() -> None:
        while True:
            await ann.do(Old.add, Job("first"))
            await ann.do(Strict.forget)

    async with trio.open_nursery() as writers:
        writers.start_soon(write)
        while ann.server.statistics().version == 1:
            with suppress(LookupError):
                await cluster.replicas["bob"].server.upgrade(2)
        writers.cancel_scope.cancel()
    await trio.sleep(1)
    assert ["migrated", "first"] == (await cluster.names())[:2]


class Database(CommandMachine):
    """Keeps its state in SQLite."""

    version = 2

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self.calls: list[str] = []
        weakref.finalize(self, self.db.close)

    def command(self, entry):
        self.db.execute(entry.payload.decode())

    def upgrade(self, version):
        self.rules = version

    def migrate(self, version):
        self.calls.append(f"migrate {version}")
        self.db.execute("alter table items add column price integer default 0")

    def snapshot(self):
        return self.db.serialize()

    def restore(self, snapshot):
        self.db.deserialize(snapshot)


class MigratesInUpgrade(Database):
    """Changes its state in `upgrade`, instead of in `migrate`."""

    def upgrade(self, version):
        super().upgrade(version)
        if version == 2:
            super().migrate(version)

    def migrate(self, version):
        pass


@pytest.mark.parametrize("kind", [Database, MigratesInUpgrade])
async def test_a_migrated_machine_restarts_from_its_snapshot(autojump_clock, kind):
    """It learns the version, and `migrate` is not called again."""
    storage = MemoryStorage(members=Members(voters=("ann",)))
    for machine, is_first in ((kind(), True), (kind(), False)):
        links = MemoryNetwork().link("ann")
        async with open_server("ann", Sessions(machine), storage=storage, links=links) as server:
            await server.wait_leader()
            if is_first:
                await server.propose(b"create table items(name text)")
                await server.propose(b"insert into items values('pear')")
                await server.upgrade(2)
                await server.upgrade(2)
                await server.take_snapshot()
            await server.read_barrier()
        assert [("pear", 0)] == machine.db.execute("select * from items").fetchall()
        assert 2 == machine.rules
        assert kind is not Database or ["migrate 2"] * is_first == machine.calls
        machine.db.close()


class Rules(CommandMachine):
    """Each version switches on one rule, which is not in the snapshot."""

    version = 3

    def __init__(self) -> None:
        self.rules: set[int] = set()

    def upgrade(self, version):
        self.rules.add(version)

    def command(self, entry):
        return sorted(self.rules)

    def snapshot(self):
        return b""

    def restore(self, snapshot):
        pass


async def test_a_restored_machine_has_the_rules_of_all_versions(autojump_clock):
    """Otherwise it would differ from the servers that have applied the upgrade themselves."""
    storage = MemoryStorage(members=Members(voters=("ann",)))
    for _ in range(2):
        links = MemoryNetwork().link("ann")
        async with open_server("ann", Rules(), storage=storage, links=links) as server:
            await server.upgrade(3)
            await server.take_snapshot()
            assert [1, 2, 3] == await server.propose(b"")


async def serve_over_tcp(name, state, members, *, task_status):
    links, storage = TcpLinks(name, "test", bind=("127.0.0.1", 0)), MemoryStorage(members=members)
    async with open_replica(name, state, storage=storage, links=links) as replica:
        task_status.started((replica, links))
        await trio.sleep_forever()


async def test_a_new_client_works_with_old_and_new_servers(nursery):
    """A method for reading that the first server lacks is called at the second."""
    ann, old = await nursery.start(serve_over_tcp, "ann", Old(), Members(voters=("ann",)))
    async with connect([old.address]) as client:
        assert NewJob("first") == await client.do(New.add, NewJob("first"))
        assert NewJob("first") == await client.read(New.last)
        with pytest.raises(TypeError, match=r"`job.priority` = 5"):
            await client.do(New.add, NewJob("a", priority=5))
        with pytest.raises(TypeError, match="Old has no method 'count'"):
            await client.read(New.count)
    _, new = await nursery.start(serve_over_tcp, "bob", New(), Members())
    await ann.server.add_member("bob", new.address)
    async with connect([old.address]) as client:
        assert 1 == await client.read(New.count)
        with pytest.raises(ValueError, match=r"`job.priority` = 5"):
            await client.do(New.add, NewJob("a", priority=5))
        with pytest.raises(TypeError, match="is a migration"):
            await client.read(New.count_jobs)


async def test_an_old_client_works_after_the_upgrade(nursery):
    """It skips the fields of a result that it does not know."""
    ann, links = await nursery.start(serve_over_tcp, "ann", New(), Members(voters=("ann",)))
    await ann.server.upgrade(3)
    async with connect([links.address]) as client:
        assert Job("first") == await client.do(Old.add, Job("first"))
        await ann.do(New.add, NewJob("second", priority=5))
        assert Job("second") == await client.read(Old.last)


@pytest.mark.parametrize(
    "refusal",
    [TypeError("a wrong type"), ChangeRefused("a conflict"), NotLeader(None)],
)
async def test_no_error_claims_failure_while_an_attempt_is_indeterminate(autojump_clock, refusal):
    """Later attempts are refused for good, or until the timeout."""
    errors = [Indeterminate("no answer")]

    async def attempt():
        raise errors.pop() if errors else refusal

    with pytest.raises(Indeterminate, match="may have happened") as raised:
        await retry(attempt, random=Random(1), timeout=5)
    assert "Nothing was" not in str(raised.value)


async def test_an_idle_cluster_records_its_schema(nursery, autojump_clock):
    """The first command may come from the newer release, and still introduces nothing new."""
    cluster = Cluster(nursery)
    await (await cluster.start(Old, *NAMES)).server.wait_leader()
    await trio.sleep(2)
    ann = await cluster.start(New, "ann")
    with pytest.raises(ValueError, match="is new in this release"):
        await ann.do(New.add, NewJob("first", priority=1))


async def test_the_version_rises_when_the_last_server_is_upgraded(cluster, autojump_clock):
    """Nobody calls `upgrade`."""
    ann = await cluster.start(New, "ann", "bob")
    await trio.sleep(10)
    assert 1 == ann.server.statistics().version
    cem = await cluster.start(New, "cem")
    await trio.sleep(2)
    await cem.do(New.add, NewJob("second"))
    await ann.do(New.clear)
    assert [1, -1] == await ann.read(lambda it: it.migrated)


@pytest.mark.parametrize(("release", "names"), [(Corrected, ["corrected"]), (Strict, ["a", "a"])])
async def test_the_only_server_migrates_before_its_block_begins(autojump_clock, release, names):
    """The first calls see the migrated state. A failed migration leaves the state unchanged."""
    storage = MemoryStorage(members=Members(voters=("ann",)))

    def serve(state):
        return open_replica("ann", state, storage=storage, links=MemoryNetwork().link("ann"))

    async with serve(Old()) as ann:
        for _ in range(2):
            await ann.do(Old.add, Job("a"))
    async with serve(release()) as ann:
        assert names == await ann.read_stale(lambda it: [job.name for job in it.jobs])


@pytest.mark.long
async def test_a_failed_migration_is_logged_and_not_repeated(cluster, autojump_clock, caplog):
    """Each dry run pauses the writes."""
    await cluster.replicas["ann"].do(Old.add, Job("first"))
    await cluster.start(Strict, *NAMES)
    await trio.sleep(60)
    assert 1 == caplog.text.count("a migration has failed: LookupError: a name occurs twice")


@pytest.mark.long
async def test_a_corrected_migration_waits_for_the_servers_with_the_old_one(
    cluster, autojump_clock
):
    """Both releases have the same version and schema. The old migration would stop its servers."""
    await cluster.replicas["ann"].do(Old.add, Job("first"))
    await cluster.start(Strict, *NAMES)
    ann = await cluster.start(Corrected, "ann")
    await trio.sleep(10)
    await cluster.replicas[await ann.server.wait_leader()].server.transfer_leadership("ann")
    await trio.sleep(10)
    with pytest.raises(ChangeRefused, match="bob has another release"):
        await ann.server.upgrade(2)
    assert ["first", "first"] == await cluster.names()
    await cluster.start(Corrected, "bob", "cem")
    await trio.sleep(10)
    assert ["corrected"] == await cluster.names()


@pytest.mark.parametrize("names", [NAMES, NAMES[:2]], ids=["all", "a majority"])
async def test_a_new_cluster_begins_at_the_newest_version(nursery, autojump_clock, names):
    """Its migrations run before its first command."""
    ann = await Cluster(nursery).start(New, *names)
    await ann.do(New.add, NewJob("first"))
    assert [0, 0] == await ann.read(lambda it: it.migrated)


async def test_the_value_in_a_built_in_type_can_gain_a_field(nursery, autojump_clock):
    """Nobody could mark `Value.put`, which is a method of the library."""

    def release(kind):
        @define
        class App:
            job: Value = field(factory=Value)  # type: ignore[type-arg]

        App.__annotations__["job"] = Value[kind]  # type: ignore[valid-type]
        return App

    cluster, job = Cluster(nursery), NewJob("a", priority=5)
    ann = await cluster.start(release(Job), *NAMES)
    await ann.part(lambda it: it.job).do(Value.put, Job("a"))
    ann = await cluster.start(release(NewJob), *NAMES)
    await ann.part(lambda it: it.job).do(Value.put, job)
    assert job == await cluster.replicas["cem"].read(lambda it: it.job.value)
