"""A feature of the user's goes on correctly after the restore of a backup."""

from __future__ import annotations

import pytest
import trio
from attrs import frozen

from catalog import AgentConfig, Command, Feature, ProtocolError, Query, Table, blocking
from catalog.testing import open_cluster
from tests.catalog.backups import restore, save


@frozen
class Lease:
    """A row with a time of the cluster, and with the index of its entry."""

    name: str
    until: int
    modify_index: int = 0


LEASES = Table("leases", Lease, "name", {"written": lambda one: str(one.modify_index)})


@frozen
class Grant(Command[Lease]):
    """Add a lease of ten seconds."""

    name: str

    def apply(self, db):
        return db[LEASES].put(Lease(self.name, db.clock + 10_000))


@frozen
class Expire(Command[tuple[str, ...]]):
    """Remove the leases that are over, and return their names."""

    def apply(self, db):
        over = [one.name for one in db[LEASES].all() if one.until <= db.clock]
        return tuple(db[LEASES].delete(name).name for name in over)


@frozen
class Written(Query[tuple[Lease, ...]]):
    """Return the leases that an entry wrote."""

    index: int

    def run(self, db):
        return db[LEASES].where("written", str(self.index))


def leasing(*work):
    """Return the feature, with this work for the leader."""
    return Feature("leasing", [LEASES], [Grant, Expire], [Written], on_leader=work)


async def test_a_row_expires_after_its_remaining_time_in_a_younger_cluster(autojump_clock):
    """It does not stay for as long as the old cluster had run."""
    async with open_cluster(leasing(), servers=1, clients=0) as old:
        await trio.sleep(15)
        await old.nodes["s1"].do(Grant("a"))
        backup = await save(old.nodes["s1"])
    async with open_cluster(leasing(), servers=1, clients=0) as new:
        await restore(new.nodes["s1"], backup)
        for seconds, expired in ((9, ()), (2, ("a",))):
            await trio.sleep(seconds)
            assert expired == await new.nodes["s1"].do(Expire())


async def test_a_secondary_index_follows_the_new_log_indexes(autojump_clock):
    """All rows count as written by the restore."""
    async with open_cluster(leasing(), servers=1, clients=0) as cluster:
        node = cluster.nodes["s1"]
        lease = await node.do(Grant("a"))
        index = await restore(node, await save(node))
        assert () == await node.read(Written(lease.modify_index))
        assert ["a"] == [one.name for one in await node.read(Written(index))]


async def test_the_work_of_the_leader_runs_again(autojump_clock):
    """The backup may have rows that the work has removed since."""
    seen = []

    async def work(leader):
        seen.append(leader.db.applied)

    async with open_cluster(leasing(work), servers=1, clients=0) as cluster:
        node = cluster.nodes["s1"]
        await trio.sleep(1)
        index = await restore(node, await save(node))
        await trio.sleep(1)
        assert index == seen[-1]


def test_a_registry_of_ones_own_is_saved_to_a_file_and_restored(tmp_path):
    """The library alone does it, also into another cluster. A damaged file changes nothing."""
    file, cut = tmp_path / "leases.backup", tmp_path / "cut.backup"
    with blocking.open_node(AgentConfig.dev(bind="127.0.0.1:0"), leasing()) as old:
        lease = old.do(Grant("a"))
        with blocking.connect_node(old.address) as registry:
            assert registry.backup(str(file)) >= lease.modify_index
    cut.write_bytes(file.read_bytes()[:-1])
    with blocking.open_node(AgentConfig.dev(bind="127.0.0.1:0"), leasing()) as new:
        lost = new.do(Grant("b"))
        with pytest.raises(ProtocolError, match="should have"):
            new.restore(cut)
        assert (lost,) == new.read(Written(lost.modify_index))
        index = new.restore(file)
        assert ["a"] == [one.name for one in new.read(Written(index))]
