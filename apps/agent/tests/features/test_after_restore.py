"""A restore wakes all readers and revives no node; one that is abandoned leaves nothing behind."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import Factory, define

from apps.agent.tests.backups import backup_of
from catalog import (
    Holder,
    Indeterminate,
    KeptTable,
    Node,
    ReadOptions,
    RowLost,
    Service,
    Status,
    Unavailable,
)
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog.testing import open_cluster
from catalog_agent.features.history import History
from catalog_agent.features.queries import Queries
from catalog_agent.features.restores import ABANDONED_SECONDS, CHUNK_BYTES, Restores
from catalog_agent.registry import AgentRegistry, add_features
from catalog_agent.snapshots import restore, save
from quorum import command


@pytest.fixture
def backup(store) -> bytes:
    """The backup of a cluster with the healthy nodes s1 and c1."""
    for name in ("s1", "c1"):
        store.do(Services.register_agent, Node(name, "10.0.0.1"), Service("web"))
    return backup_of(store)


def open_one(**settings):
    return open_cluster(
        AgentRegistry, application=add_features, **{"servers": 1, "clients": 0, **settings}
    )


async def test_a_restored_node_is_critical_until_gossip_knows_it(autojump_clock, backup):
    """The node is critical even in a new cluster's first minute, when no node is removed."""
    async with open_one() as cluster:
        node = cluster.nodes["s1"]

        async def health() -> dict[str, Status]:
            return {view.node.name: view.health.status for view in await node.nodes()}

        await restore(node, backup)
        await trio.sleep(1)
        assert {"s1": Status.PASSING, "c1": Status.CRITICAL} == await health()

        await cluster.start("c1")
        await trio.sleep(3)
        assert {"s1": Status.PASSING, "c1": Status.PASSING} == await health()


async def test_a_restore_wakes_all_readers(autojump_clock, backup):
    """Readers wake even if their value is absent from the snapshot, or their part stays."""
    async with open_one() as cluster:
        node, woken = cluster.nodes["s1"], []

        async def wait(*read):
            index = (await node.read(*read)).index
            woken.append((await node.query(ReadOptions(after=index), *read)).index)

        await trio.sleep(1)
        history = node.watch(History.index)
        await anext(history)
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                for read in ((Services.lookup, "db"), (Keys.get, "nothing"), (Queries.all,)):
                    nursery.start_soon(wait, *read)
                await trio.sleep(1)
                assert not woken
                at = await restore(node, backup)
            assert await anext(history) >= at
    assert [at] * 3 == woken


async def test_agents_and_the_leader_repair_what_the_backup_lacks(autojump_clock, backup):
    """The work of the leader runs again, and agents do not wait for their next comparison."""
    seen = []

    async def work(leader):
        seen.append(await leader.read(Restores.last))

    async with open_one(clients=1, on_leader=[work]) as cluster:
        client = cluster.nodes["c1"]
        await client.register(Service("db"))
        await trio.sleep(5)
        index = await restore(client, backup)
        await trio.sleep(20)

        assert index == seen[-1]
        assert ["consul", "db"] == [*await client.services()]


@pytest.mark.long
async def test_an_abandoned_restore_leaves_nothing_behind(autojump_clock):
    """Its chunks expire on all servers although nothing else is written."""
    async with open_one(servers=3) as cluster:

        async def chunks() -> list[int]:
            return [
                await server.replica.read_stale(lambda it: len(it.restores.chunks))
                for server in cluster.servers
            ]

        await (await cluster.leader()).do(Restores.add, "a", 0, b"first", is_last=False)
        await trio.sleep(ABANDONED_SECONDS - 1)
        assert [1, 1, 1] == await chunks()
        await trio.sleep(3)
        assert [0, 0, 0] == await chunks()


async def test_only_the_last_chunk_leaves_a_restore_indeterminate(store, backup):
    """If an earlier one gets no answer, the caller learns that nothing has changed."""

    async def do(*_args, **_kwargs):
        raise Indeterminate("no answer")

    async def read(query):
        return store.read(query)

    catalog: Any = SimpleNamespace(do=do, read=read)
    store.do(Keys.put, "large", Random(1).randbytes(CHUNK_BYTES))
    with pytest.raises(Unavailable, match="was not acknowledged: begin again"):
        await restore(catalog, backup_of(store))
    with pytest.raises(Indeterminate):
        await restore(catalog, backup)


@pytest.mark.parametrize(("seconds", "is_in_doubt"), [(290, False), (310, True)])
async def test_a_restore_waits_for_servers_that_load_a_large_snapshot(
    autojump_clock, store, backup, seconds, is_in_doubt
):
    """They answer nobody meanwhile. With 100,000 instances, each restore used to end in doubt."""
    busy_until = 0.0

    async def do(command, *args, **kwargs):
        nonlocal busy_until
        store.do(command, *args, **kwargs)
        busy_until = trio.current_time() + seconds
        raise Indeterminate("no answer")

    async def read(query):
        if trio.current_time() < busy_until:
            raise Unavailable("no answer")
        return store.read(query)

    catalog: Any = SimpleNamespace(do=do, read=read)
    if is_in_doubt:
        with pytest.raises(Indeterminate):
            await restore(catalog, backup)
    else:
        assert await restore(catalog, backup) == store.read(Restores.last) > 0


@define
class Billing(AgentRegistry):
    owners: KeptTable[str] = Factory(KeptTable)

    @command
    def own(self, name: str, holder: Holder) -> None:
        self.owners.hold("invoices", name, holder, ttl=20)


async def test_an_exclusive_holder_learns_at_once_that_a_restore_has_taken_its_row(autojump_clock):
    """A standby would take the row long before the next renewal. A later backup keeps the row."""
    async with open_cluster(Billing, servers=1, clients=0) as cluster, cluster.connect("s1") as app:
        operator = cluster.nodes["s1"]
        _, without_row = await save(operator)
        survived = []

        async def work() -> None:
            async with app.keep(Billing.own, "active", exclusive=True):
                for data in ((await save(operator))[1], without_row):
                    await restore(operator, data)
                    await trio.sleep(0.2)
                    survived.append(data)

        with pytest.raises(RowLost):
            await work()
        assert 1 == len(survived)
