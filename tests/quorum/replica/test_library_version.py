"""The version of quorumkit's own replicated code. `tests/compatibility` adds real releases."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from random import random

import cbor2
import pytest
import trio
from attrs import Factory, define
from prometheus_client import CollectorRegistry

from quorum import NOW, Moment, command, migration
from quorum.backup import Backup, restore
from quorum.batteries import Table
from quorum.errors import MachineFailed, MachineTooOld, UnsupportedFormat
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, Replicated, encode, open_replica
from quorum.metrics import exported
from quorum.testing import check_machine
from quorumkit import _behaviours
from quorumkit._behaviours import NEWEST_LIBRARY_VERSION, Behaviour, run_at_library_version
from tests.quorum.objects.test_replicated_object import log
from tests.quorum.replica.test_releases import NAMES, Cluster

NEW_BEHAVIOUR = Behaviour(since=NEWEST_LIBRARY_VERSION)


@define
class Witness:
    """Stands for a battery: it records whether the new behaviour was active."""

    seen: list[bool] = Factory(list)

    @command
    def note(self, at: Moment = NOW) -> tuple[bool, int]:
        self.seen.append(NEW_BEHAVIOUR.is_active())
        return self.seen[-1], at.version

    def is_active(self) -> bool:
        return NEW_BEHAVIOUR.is_active()


@define
class Migrating(Witness):
    @migration(2)
    def note_migration(self) -> None:
        self.seen.append(NEW_BEHAVIOUR.is_active())


@define
class Wider(Witness):
    """Another release. While it runs beside `Witness`, the cluster activates neither."""

    unused: int = 0


@define
class Gambler:
    """It is deterministic only at former library versions."""

    prize: float = 0.0

    @command
    def draw(self) -> None:
        self.prize = random() * NEW_BEHAVIOUR.is_active()


@pytest.fixture
def cluster(nursery):
    return Cluster(nursery)


@pytest.mark.parametrize(("release", "version"), [(Witness, 1), (Migrating, 2)])
async def test_a_new_cluster_starts_at_the_newest_version(
    cluster, autojump_clock, release, version
):
    """Even its migrations run at that version, and the application's version is unaffected."""
    ann = await cluster.start(release, *NAMES)

    assert (True, version) == await ann.do(Witness.note)
    assert [True] * version == await ann.read(lambda it: it.seen)


async def test_the_version_rises_once_all_members_run_one_release(cluster, autojump_clock):
    """Commands and queries get the version of their place in the log, even after restarts."""
    await cluster.start(Wider, "cem")
    ann = await cluster.start(Witness, "ann", "bob")
    await trio.sleep(10)
    assert (False, 1) == await ann.do(Witness.note)
    assert not await ann.read(Witness.is_active)

    await cluster.start(Witness, "cem")
    await trio.sleep(5)
    assert (True, 1) == await ann.do(Witness.note)
    for name in NAMES:
        replica = await cluster.start(Witness, name)
        assert await replica.read(Witness.is_active)
        assert [False, True] == await replica.read(lambda it: it.seen)


async def test_a_migration_of_the_application_runs_in_the_same_rollout(cluster, autojump_clock):
    """The library version rises first, so the migration behaves as it did in its tests."""
    await cluster.start(Wider, "cem")
    await (await cluster.start(Witness, "ann", "bob")).do(Witness.note)

    ann = await cluster.start(Migrating, *NAMES)
    await trio.sleep(10)
    assert (True, 2) == await ann.do(Witness.note)
    assert [False, True, True] == await ann.read(lambda it: it.seen)


async def test_the_only_server_upgrades_before_it_starts(cluster, autojump_clock, tmp_path):
    await cluster.start(Wider, "cem")
    ann = await cluster.start(Witness, "ann", "bob")
    assert (False, 1) == await ann.do(Witness.note)
    await ann.server.backup(file := tmp_path / "backup")

    await restore(file, storage := MemoryStorage(), Members(voters=["ann"]), replace=True)
    links = MemoryNetwork().link("ann")
    async with open_replica("ann", Witness(), storage=storage, links=links) as restored:
        assert await restored.read_stale(Witness.is_active)


def test_one_batch_of_entries_can_span_a_version_activation():
    """Batches are split differently on each server, so the version must change within one."""
    machine = Replicated(Witness())
    activation = machine.encode_library_version(with_schema=True)

    machine.apply(log(machine.encode_library_version(with_schema=True, version=2)))
    machine.apply(log(encode(Witness.note), activation, encode(Witness.note)))
    assert [False, True] == machine.state.seen


def test_a_later_version_stops_the_server():
    """It is refused in the log and in a snapshot, as this release will be by the next one."""
    later, machine = Replicated(Witness()), Replicated(Witness())
    name, _ = cbor2.loads(later.encode_library_version(with_schema=False))
    later.library_version = NEWEST_LIBRARY_VERSION + 1

    with pytest.raises(MachineTooOld, match=r"data intact.*install the later release"):
        machine.apply(log(cbor2.dumps([name, {"version": later.library_version}])))
    with pytest.raises(MachineTooOld, match=r"data intact.*install the later release"):
        machine.restore(later.snapshot())


async def test_a_command_cannot_load_a_backup_of_a_later_version(cluster, autojump_clock, tmp_path):
    """Otherwise a restore during a rollout would succeed only on the upgraded servers."""
    ann = await cluster.start(Witness, *NAMES)
    await ann.do(Witness.note)
    await ann.server.backup(tmp_path / "backup")
    backup = Backup.from_bytes(data := (tmp_path / "backup").read_bytes())

    assert [True] == backup.load(Witness()).seen
    with pytest.raises(UnsupportedFormat):
        run_at_library_version(2, Backup.from_bytes, data)
    with pytest.raises(MachineTooOld):
        run_at_library_version(2, backup.load, Witness())


async def test_an_older_backup_is_migrated_at_the_newest_version(cluster, autojump_clock, tmp_path):
    """A restore combines the upgrades of the library and of the application."""
    await cluster.start(Wider, "cem")
    ann = await cluster.start(Witness, "ann", "bob")
    await ann.do(Witness.note)
    await ann.server.backup(file := tmp_path / "backup")

    assert [False, True] == Backup.from_bytes(file.read_bytes()).load(Migrating(), version=2).seen
    await restore(file, storage := MemoryStorage(), Members(voters=["ann"]), replace=True)
    links = MemoryNetwork().link("ann")
    async with open_replica("ann", Migrating(), storage=storage, links=links) as restored:
        assert [False, True] == await restored.read(lambda it: it.seen)


async def test_a_version_switch_compacts_the_log_and_is_reported(cluster, autojump_clock, caplog):
    """Each server drops the older entries, logs one event, and exports the version."""
    await cluster.start(Wider, "cem")
    ann = await cluster.start(Witness, "ann", "bob")
    await ann.do(Witness.note)
    old_entry = ann.server.applied_index

    with exported(ann.server, metrics := CollectorRegistry()):
        assert 2 == metrics.get_sample_value("quorum_library_version", {"server": "ann"})
        await cluster.start(Witness, "cem")
        await trio.sleep(5)
        assert 4 == metrics.get_sample_value("quorum_library_version", {"server": "ann"})
    for name, replica in cluster.replicas.items():
        assert replica.server.statistics().first_index > old_entry
        assert 1 == caplog.text.count(f"{name} uses library version 4")


async def test_a_first_command_waits_for_a_slow_activation(cluster, autojump_clock, monkeypatch):
    """The leader waits long for its third member."""
    monkeypatch.setattr("quorum._replica.releases.INITIAL_VOTERS_SECONDS", 8)
    ann = await cluster.start(Witness, "ann", "bob")

    assert (True, 1) == await ann.do(Witness.note)


def test_nothing_runs_at_an_outdated_version():
    """Only the snapshot of a cluster that has recorded nothing yet is accepted."""
    machine = Replicated(Migrating(), awaits_activation=True)
    machine.restore(machine.snapshot())
    machine.apply(log(machine.encode_library_version(with_schema=True, version=1)))

    for step in (
        partial(machine.apply, log(encode(Witness.note))),
        partial(machine.migrate, 2),
        partial(machine.after_recovery, 10, 0),
        partial(machine.restore, machine.snapshot()),
    ):
        with pytest.raises(MachineTooOld, match=r"data intact.*before quorumkit 0\.9"):
            step()
    assert [] == machine.state.seen


@pytest.mark.long
def test_check_machine_uses_the_newest_version():
    with pytest.raises(MachineFailed, match="not deterministic"):
        check_machine(partial(Replicated, Gambler()), [encode(Gambler.draw)])


def test_each_versioned_behaviour_is_listed_in_one_file_and_used():
    """The library uses no `@migration`, whose counter belongs to the application."""
    root = Path(__file__).parents[3]  # the package itself may be installed from a wheel
    listing = root / "src/quorumkit/_behaviours.py"
    files = [*root.glob("src/**/*.py"), *root.glob("apps/*/src/**/*.py")]
    code = "\n".join(file.read_text(encoding="utf-8") for file in files if file != listing)
    names = [name for name, value in vars(_behaviours).items() if isinstance(value, Behaviour)]

    assert [] == [name for name in names if f"{name}.is_active()" not in code]
    assert "Behaviour(since" not in code
    assert "\n    @migration(" not in code
    assert "@quorum.migration(" not in code


@define
class Labels:
    rows: Table[str, dict[str, str]] = Factory(Table)

    @command
    def add(self, name: str) -> None:
        self.rows.put(name, {"name": name})


async def test_a_backup_is_loaded_with_read_only_rows(cluster, autojump_clock, tmp_path):
    """A restart makes them read-only, so an edit would otherwise fail only on some servers."""
    ann = await cluster.start(Labels, "ann", "bob", "cem")
    await ann.do(Labels.add, "web")
    await ann.server.backup(tmp_path / "backup")
    row = Backup.from_bytes((tmp_path / "backup").read_bytes()).load(Labels()).rows["web"]

    with pytest.raises(TypeError, match="read-only"):
        row["name"] = "db"
