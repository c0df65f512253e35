"""Tests of rolling upgrades and rollbacks between two versions of a feature."""

from __future__ import annotations

from hashlib import sha256
from typing import ClassVar

import cbor2
import pytest
import trio
from attrs import evolve, frozen

from catalog import (
    AgentFailed,
    Command,
    Feature,
    ProtocolError,
    Query,
    Refused,
    StartError,
    Store,
    Table,
)
from catalog.extend import Batch, Refusal, Write
from catalog.rpc.codec import Encoded
from catalog.store.restore import AppendChunk
from catalog.store.store import ReplicatedStore
from catalog.store.versions import RaiseVersions, packed
from catalog.testing import Cluster, open_cluster
from quorum import MachineTooOld
from tests.catalog.stores import write


@frozen
class Counter:
    name: str
    value: int = 0


COUNTERS = Table("counters", Counter, "name")
RESETS = Table("resets", Counter, "name")
MIRROR = Table("mirror", Counter, "name")
NEGATIVE = Table("negative", Counter, "name")


@frozen
class Add(Command[int]):
    """As the first release has it."""

    amount: int

    def apply(self, db: Store) -> int:
        old = db[COUNTERS].get("c") or Counter("c")
        return db[COUNTERS].put(Counter("c", old.value + self.amount)).value


@frozen
class AddUpToTen(Add):
    """The second release changes what the same entry does."""

    KIND: ClassVar[str] = "add"

    def apply(self, db: Store) -> int:
        value = super().apply(db)
        if db.version("counters") >= 2 and value > 10:
            return db[COUNTERS].put(Counter("c", 10)).value
        return value


@frozen
class Reset(Command[None]):
    """The second release adds a command with a table."""

    def apply(self, db: Store) -> None:
        db[RESETS].put(db[COUNTERS].delete("c") or Counter("c"))


@frozen
class Value(Query[int]):
    def run(self, db: Store) -> int:
        return (db[COUNTERS].get("c") or Counter("c")).value


@MIRROR.on_change_of(COUNTERS)
def _mirror(db: Store, _old: Counter | None, new: Counter | None) -> None:
    db[MIRROR].put(new or Counter("c"))


@NEGATIVE.on_change_of(COUNTERS)
def _note_negative(db: Store, _old: Counter | None, new: Counter | None) -> None:
    if new is not None and new.value < 0:
        db[NEGATIVE].put(new)


FIRST = Feature("counters", [COUNTERS], [Add], [Value])
SECOND = Feature("counters", [COUNTERS, RESETS], [AddUpToTen, Reset], [Value], version=2)
ADDED = Feature("mirror", [MIRROR])
UNUSED = Feature("negative", [NEGATIVE])


async def restart(cluster: Cluster, name: str, *features: Feature) -> None:
    """Restart a server with other code, and give the leader time to notice."""
    await cluster.crash(name)
    await cluster.start(name, *features)
    await trio.sleep(15)
    await cluster.settle()


def versions(cluster: Cluster, feature: str = "counters") -> set[int]:
    """Return the versions that are active at the servers."""
    return {server.db.version(feature) for server in cluster.servers}


@pytest.mark.long
async def test_a_rolling_upgrade_takes_effect_with_the_last_server(autojump_clock):
    """Until then the new command is refused, and new servers behave like the old ones."""
    async with open_cluster(FIRST) as cluster:
        client = cluster.nodes["c1"]
        for name in ("s1", "s2"):
            await restart(cluster, name, SECOND)
            await client.do(Add(8))
        await cluster.crash("s3")  # so that a server of the new release leads
        await cluster.leader()
        await trio.sleep(15)
        for command in (Reset(), Batch([Add(1), Reset()])):
            with pytest.raises(Refused, match="Reset is new in this release") as refused:
                await client.do(command)
            assert Refusal.TOO_NEW == refused.value.applied.refusal
        assert ({1}, 16) == (versions(cluster), await client.read(Value()))

        await restart(cluster, "s3", SECOND)
        assert {2} == versions(cluster)
        assert 10 == await client.do(Add(1))
        await client.do(Reset())
        assert 0 == await client.read(Value())
        await cluster.settle()


@pytest.mark.parametrize("older", ["s1", "s2", "s3", "s1 s2", "s1 s3", "s2 s3"])
async def test_mixed_founders_begin_with_the_oldest_release(autojump_clock, monkeypatch, older):
    """Whoever is elected, no server stops, and new commands wait for the upgrade."""
    start = Cluster.start_soon

    def start_mixed(cluster: Cluster, name: str, *_: Feature) -> None:
        start(cluster, name, FIRST if name in older else SECOND)

    monkeypatch.setattr(Cluster, "start_soon", start_mixed)
    async with open_cluster(SECOND) as cluster:
        with pytest.raises(Refused):
            await cluster.nodes["c1"].do(Reset())
        assert 11 == await cluster.nodes["c1"].do(AddUpToTen(11))
        await cluster.settle()
        assert {1} == versions(cluster)


@pytest.mark.long
async def test_a_rollback_is_possible_until_the_version_is_raised(autojump_clock):
    """The old release reads the log and the snapshots that the new one wrote."""
    async with open_cluster(FIRST) as cluster:
        client = cluster.nodes["c1"]
        for name in ("s1", "s2"):
            await restart(cluster, name, SECOND)
        await restart(cluster, "s3", evolve(SECOND, version=1))  # holds the version back
        interval = cluster.nodes["s1"].config.raft.tuning.snapshot_entries
        assert interval is not None
        for _ in range(2 * interval):
            total = await client.do(Add(1))
        assert all(server.raft.statistics().snapshot_index for server in cluster.servers)

        for name in ("s1", "s2", "s3"):
            await restart(cluster, name, FIRST)
        assert ({1}, total + 1) == (versions(cluster), await client.do(Add(1)))


async def test_a_server_that_is_rolled_back_too_late_stops(autojump_clock):
    """It names the version that it lacks."""

    async def roll_back() -> None:
        async with open_cluster(SECOND) as cluster:
            await cluster.nodes["c1"].do(Reset())  # a new cluster begins at the latest version
            await restart(cluster, "s1", FIRST)

    with pytest.raises((AgentFailed, StartError), match="version 2 of feature 'counters'"):
        await roll_back()


@pytest.mark.long
async def test_a_new_feature_waits_for_all_servers(autojump_clock):
    """Its triggers do not run before, or the replicas would differ."""
    async with open_cluster(FIRST) as cluster:
        client = cluster.nodes["c1"]
        for name in ("s1", "s2", "s3"):
            await client.do(Add(1))
            assert {0} == versions(cluster, "mirror")
            await restart(cluster, name, FIRST, ADDED)
        assert [()] * 3 == [server.db[MIRROR].all() for server in cluster.servers]

        await client.do(Add(1))
        await cluster.settle()
        assert [Counter("c", 4)] * 3 == [server.db[MIRROR].get("c") for server in cluster.servers]


@pytest.mark.parametrize("sender", ["leader", "c1"])
@pytest.mark.parametrize(
    "request_",
    [
        Write(Encoded(cbor2.dumps({"type": "add", "amount": "eight"}))),
        Write(Encoded(b"noise")),
        Write(RaiseVersions({"counters": 9})),
        Write(Batch([Add(1), RaiseVersions({"counters": 9})])),
    ],
    ids=["wrong type", "noise", "internal", "internal in a batch"],
)
async def test_an_entry_that_would_stop_the_servers_is_never_appended(
    autojump_clock, sender, request_
):
    """This holds for the leader's own process too, whose requests are not decoded on the way."""
    async with open_cluster(FIRST) as cluster:
        node = cluster.nodes.get(sender) or await cluster.leader()
        with pytest.raises(ProtocolError):
            await node.ask(request_)

        assert 1 == await node.do(Add(1))


@pytest.mark.parametrize("sender", ["leader", "c1"])
@pytest.mark.parametrize("command", [Reset(), Batch([Add(1), Reset()])], ids=["alone", "batch"])
async def test_an_old_leader_refuses_a_new_command_as_a_new_leader_does(
    autojump_clock, sender, command
):
    """So the caller's error does not depend on who leads during an upgrade."""
    async with open_cluster(FIRST) as cluster:
        node = cluster.nodes.get(sender) or await cluster.leader()
        with pytest.raises(Refused, match="'reset'; it works once") as refused:
            await node.do(command)

        assert Refusal.TOO_NEW == refused.value.applied.refusal
        assert 1 == await node.do(Add(1))


@pytest.mark.parametrize(
    "entry",
    [Reset(), Batch([Add(1), Reset()]), cbor2.dumps({"type": "add", "amount": 1, "limit": 9})],
    ids=["command", "part of a batch", "field"],
)
def test_a_server_stops_at_an_entry_that_it_does_not_know(entry):
    """If it skipped the entry, it would differ from the other servers for good."""
    store = ReplicatedStore([FIRST])
    with pytest.raises(MachineTooOld, match=r"log entry 2.* keeps its data"):
        write(store, Add(1), entry, Add(1))

    assert (1, 1) == (store.applied, store.find(Value())[0])


def test_a_version_is_never_lowered_and_is_part_of_the_snapshot():
    """A server without it cannot restore that snapshot."""
    store, copy = ReplicatedStore([SECOND]), ReplicatedStore([SECOND])
    write(store, RaiseVersions({"counters": 2}), RaiseVersions({"counters": 1}))
    copy.restore(b"".join(store.snapshot()))

    assert 2 == copy.version("counters")
    with pytest.raises(ProtocolError, match="version 2 of feature 'counters'"):
        ReplicatedStore([FIRST]).restore(b"".join(store.snapshot()))


@frozen
class Labelled:
    """The second release adds a field to a row that commands carry."""

    name: str
    value: int = 0
    label: str = ""


LABELLED = Table("counters", Labelled, "name")


@frozen
class Set(Command[None]):
    counters: tuple[Counter, ...]

    def apply(self, db: Store) -> None:
        for counter in self.counters:
            db[db.tables["counters"]].put(counter)


@frozen
class SetLabelled(Set):
    KIND: ClassVar[str] = "set"

    counters: tuple[Labelled, ...]  # type: ignore[assignment]


UNLABELLED_RELEASE = Feature("counters", [COUNTERS], [Set])
LABELLED_RELEASE = Feature("counters", [LABELLED], [SetLabelled], version=2)


@pytest.mark.long
async def test_a_new_field_is_refused_until_its_version_is_active(autojump_clock):
    """The servers of the old release would stop at that entry."""
    async with open_cluster(UNLABELLED_RELEASE) as cluster:
        client, labelled = cluster.nodes["c1"], SetLabelled((Labelled("a", label="x"),))
        with pytest.raises(Refused, match=r"`counters\[0\]\.label` = 'x'"):
            await client.do(labelled)
        await client.do(SetLabelled((Labelled("a"),)))  # the client may be upgraded first
        for name in ("s1", "s2"):
            await restart(cluster, name, LABELLED_RELEASE)
        await cluster.crash("s3")  # so that a server of the new release leads
        await cluster.leader()
        await client.do(SetLabelled((Labelled("a", 1),)))
        with pytest.raises(Refused, match="'x' for SetLabelled is new"):
            await client.do(labelled)

        await restart(cluster, "s3", LABELLED_RELEASE)
        await client.do(labelled)


async def test_a_subscriber_of_the_old_release_ignores_a_new_field(autojump_clock):
    """So one upgraded provider does not stop all routers."""
    async with open_cluster(LABELLED_RELEASE, servers=1) as cluster:
        client = cluster.nodes["c1"]
        async with client.subscribe(COUNTERS) as counters:
            await anext(counters)
            await client.do(SetLabelled((Labelled("a", label="x"),)))
            await anext(counters)
            assert [Counter("a")] == list(counters.view)


@frozen
class SetAndLabel(Set):
    """The second release fills the new field by itself."""

    KIND: ClassVar[str] = "set"

    def apply(self, db: Store) -> None:
        db[LABELLED].put(Labelled("a", label="x"))


def test_a_new_field_keeps_its_default_until_its_release_is_active():
    """The older servers do not compute it, and would have other rows after their upgrade."""
    old = ReplicatedStore([UNLABELLED_RELEASE])
    new = ReplicatedStore([Feature("counters", [LABELLED], [SetAndLabel])])
    for release, label in ((old, ""), (new, "x")):
        write(new, RaiseVersions({"counters": 1}, packed(release.schemas)), SetAndLabel(()))
        assert (Labelled("a", label=label),) == new[LABELLED].all()


@pytest.mark.long
async def test_a_removed_server_that_returns_with_the_old_release_says_what_it_lacks(
    autojump_clock, caplog
):
    """It gets no entry at which it could stop, because no leader talks to it."""
    async with open_cluster(FIRST) as cluster:
        for name in ("s1", "s2"):
            await restart(cluster, name, SECOND)
        await cluster.crash("s3")
        await cluster.start("s4", SECOND)
        await trio.sleep(60)
        assert {2} == versions(cluster)

        await cluster.start("s3")
        await trio.sleep(15)
        lack = "s3 knows no leader, and lacks version 2 of the feature 'counters'"
        assert lack in caplog.text

        await restart(cluster, "s3", SECOND)
        assert [2] * 4 == [server.db.version("counters") for server in cluster.servers]


@pytest.mark.long
async def test_the_last_old_server_does_not_take_an_election_for_its_exclusion(
    autojump_clock, caplog
):
    """All others have a newer release, and it has no leader, but only for a moment."""
    async with open_cluster(FIRST, clients=0) as cluster:
        for name in ("s1", "s2"):
            await restart(cluster, name, SECOND)
        for _ in range(5):
            await trio.sleep(7)
            cluster.partition("s3")
            await trio.sleep(2)
            cluster.heal()
        assert "is not admitted" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("entries", [1, 100], ids=["from its log", "from its snapshot"])
async def test_a_server_without_a_feature_of_its_cluster_stops(autojump_clock, entries):
    """It names the table whose rows it would lose, although only a trigger has written them."""

    async def remove() -> None:
        async with open_cluster(FIRST, ADDED) as cluster:
            for _ in range(entries):
                await cluster.nodes["c1"].do(Add(1))
            await restart(cluster, "s1", FIRST)

    with pytest.raises((AgentFailed, StartError), match="rows in the table 'mirror'"):
        await remove()


@pytest.mark.long
async def test_a_feature_without_rows_can_be_removed(autojump_clock):
    """After a crash, each server takes the state from the leader, and finds nothing to lose."""
    async with open_cluster(UNLABELLED_RELEASE, UNUSED) as cluster:
        for name in ("s1", "s2", "s3"):
            await cluster.nodes["c1"].do(Set((Counter(name),)))
            await restart(cluster, name, UNLABELLED_RELEASE)
        assert [3] * 3 == [len(server.db[COUNTERS].all()) for server in cluster.servers]


@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
def test_a_new_index_that_fails_undoes_no_acknowledged_write(caplog, snapshot):
    """It refuses such rows only once it is active. `None` leaves a row out, and is no error."""
    indexes = {"site": lambda row: row.name.split("/")[1], "none": lambda _row: None}
    indexed = Table("counters", Counter, "name", indexes)
    old = ReplicatedStore([UNLABELLED_RELEASE])
    new = ReplicatedStore([Feature("counters", [indexed], [Set])])
    rows = Counter("a"), Counter("b/shop")
    entries = RaiseVersions({"counters": 1}, packed(old.schemas)), Set(rows)
    if snapshot:
        write(old, *entries)
        new.restore(b"".join(old.snapshot()))
    else:
        write(new, *entries)
    assert (rows, rows[1:]) == (new[indexed].all(), new[indexed].where("site", "shop"))
    assert "the index 'site' of table 'counters' failed" in caplog.text
    assert "'none'" not in caplog.text

    _, refused = write(new, RaiseVersions({}, packed(new.schemas)), Set((Counter("c"),)))
    assert Refusal.FAILED == refused.refusal


async def test_the_work_on_the_leader_runs_when_its_release_comes_into_force(autojump_clock):
    """It may have waited for that, and no election follows."""
    seen = []

    async def work(server) -> None:
        seen.append(server.db.version("counters"))

    async with open_cluster(FIRST, servers=1, clients=0) as cluster:
        await cluster.nodes["s1"].do(Add(1))
        await restart(cluster, "s1", evolve(SECOND, on_leader=[work]))
    assert 2 == seen[-1]


async def test_an_old_leader_confirms_a_renewal_for_a_table_that_gains_a_ttl(autojump_clock):
    """The upgraded nodes begin to renew at once."""
    expiring = Table("counters", Counter, "name", ttl=5)
    async with open_cluster(FIRST, servers=1) as cluster:
        client = cluster.nodes["c1"]
        await client.do(Add(1))
        assert [True, False] == [await client.renew(expiring, key) for key in "cd"]


def test_a_server_that_is_far_behind_reads_a_snapshot_from_the_middle_of_a_restore():
    """The backup fits the active release, of which this server has not heard yet."""
    leader, behind = ReplicatedStore([LABELLED_RELEASE]), ReplicatedStore([LABELLED_RELEASE])
    write(behind, RaiseVersions({}, packed(ReplicatedStore([UNLABELLED_RELEASE]).schemas)))
    write(leader, RaiseVersions(leader.supported, packed(leader.schemas)))
    write(leader, SetLabelled((Labelled("a", label="x"),)))
    backup = b"".join(leader.backup())
    assert write(leader, AppendChunk.of("id", 0, backup[:-1], b""))[0].ok

    behind.restore(b"".join(leader.snapshot()))
    assert write(behind, AppendChunk.of("id", 1, backup[-1:], sha256(backup).digest()))[0].ok
