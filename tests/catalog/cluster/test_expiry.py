"""Rows with a time to live, on clusters in virtual time."""

from __future__ import annotations

import pytest
import trio
from attrs import frozen

from catalog import Command, Feature, Query, Refuse, Refused, Table, Transaction
from catalog.operator import TransferLeadership
from catalog.store.leases import ExpireRow
from catalog.testing import open_cluster


@frozen
class Provider:
    name: str
    ttl: float | None = 5.0


PROVIDERS = Table("providers", Provider, "name", ttl=lambda provider: provider.ttl)
PLAIN = Table("plain", Provider, "name")


@frozen
class Offer(Command[None]):
    provider: Provider

    def apply(self, db):
        db[PROVIDERS].put(self.provider)


@frozen
class Names(Query[str]):
    def run(self, db):
        return " ".join(provider.name for provider in db[PROVIDERS].all())


@frozen
class Object(Command[None]):
    def apply(self, db):
        raise Refuse("no")


@PROVIDERS.on_change_of(PROVIDERS)
def fail_for_one_row(_db, old, new):
    if new is None and old.name == "faulty":
        raise KeyError(old.name)


FEATURE = Feature("providers", [PROVIDERS, PLAIN], [Offer, Object], [Names])


async def test_a_row_lives_while_it_is_renewed_and_that_needs_no_entry(autojump_clock):
    """A row without renewals goes after its time, and one without a time stays."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node, raft = cluster.nodes["c1"], cluster.nodes["s1"].raft
        for provider in Provider("kept"), Provider("lasting", None):
            await node.do(Offer(provider))
        index = raft.applied_index
        for _ in range(5):
            await trio.sleep(4)
            assert await node.renew(PROVIDERS, "kept")
        assert index == raft.applied_index

        await trio.sleep(4.9)
        assert "kept lasting" == await node.read(Names())
        await trio.sleep(0.3)
        assert "lasting" == await node.read(Names())
        assert not await node.renew(PROVIDERS, "kept")
        assert await node.renew(PROVIDERS, "lasting")


async def test_each_put_begins_a_period(autojump_clock):
    """That also holds if it changes nothing, and if it shortens the time to live."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Offer(Provider("a", 100.0)))
        await trio.sleep(1)
        await node.do(Offer(Provider("a")))
        await trio.sleep(4)
        await node.do(Offer(Provider("a")))
        await trio.sleep(4)
        assert "a" == await node.read(Names())
        await trio.sleep(2)
        assert "" == await node.read(Names())


async def test_a_put_that_is_undone_begins_no_period(autojump_clock):
    """So a rival whose commands are refused does not keep the row of a dead owner alive."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Offer(Provider("a")))
        await trio.sleep(4)
        with pytest.raises(Refused):
            await node.do(Transaction([Offer(Provider("a")), Object()]))
        await trio.sleep(2)
        assert "" == await node.read(Names())


async def test_a_pause_of_the_leader_does_not_count(autojump_clock):
    """A single server keeps its term through it, and has taken no renewals."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Offer(Provider("a")))
        await trio.sleep(1)
        autojump_clock.jump(8)
        assert await node.renew(PROVIDERS, "a")


async def test_a_faulty_trigger_keeps_only_its_own_row(autojump_clock, caplog):
    """The removal of that row is repeated less and less often."""
    with pytest.raises(AssertionError, match="KeyError"):  # noqa: PT012 - raised at the block's end
        async with open_cluster(FEATURE, servers=1, clients=0) as cluster:
            node = cluster.nodes["s1"]
            await node.do(Transaction([Offer(Provider(name)) for name in ("a", "faulty", "z")]))
            await trio.sleep(60)
            left = await node.read(Names())

    assert "faulty" == left
    assert 1 < caplog.text.count("cannot expire") < 8


async def test_rows_expire_whose_keys_do_not_fit_in_one_entry(autojump_clock):
    """A new leader gives them all the same deadline."""
    async with open_cluster(FEATURE, servers=1, clients=0) as cluster:
        for letter in "abc":
            await cluster.nodes["s1"].do(Offer(Provider(letter * 400_000)))
        await cluster.crash("s1")
        node = await cluster.start("s1")
        await trio.sleep(8)
        assert not await node.read(Names())


@pytest.mark.long
async def test_a_new_ttl_begins_when_all_servers_have_it(autojump_clock):
    """Until then the release can be taken back, and an old leader would take no renewal."""

    def release(ttl: float | None) -> Feature:
        table = Table("providers", Provider, "name", ttl=ttl)

        @frozen
        class Put(Command[None]):
            def apply(self, db):
                db[table].put(Provider("a"))

        return Feature("providers", [table], [Put])

    old, new = release(None), release(5.0)
    async with open_cluster(old) as cluster:
        for name in "s1", "s2", "s3":
            await cluster.crash(name)
            node = await cluster.start(name, new)
            await trio.sleep(3)
            if (await cluster.leader()) is not node:
                await node.ask(TransferLeadership(name))
            await node.do(new.commands[0]())
            await trio.sleep(6)
            assert (name != "s3") == bool(node.server.db[new.tables[0]].all())


@pytest.mark.parametrize("ttl", [5.0, 6.0], ids=["unchanged", "changed"])
async def test_a_row_that_has_changed_survives_the_earlier_decision(autojump_clock, ttl):
    """A write may enter the log just before the command that removes the row."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        server = cluster.nodes["s1"].server
        first = await server.propose(Offer(Provider("a")))
        await server.do(Offer(Provider("a", ttl)))
        await server.do(ExpireRow("providers", "a", first.index, 5.0))

        assert "a" == await server.read(Names())


async def test_a_leader_that_returns_gives_each_row_a_new_period(autojump_clock):
    """It knows nothing of the renewals under the leader in between."""
    async with open_cluster(FEATURE) as cluster:
        node, first = cluster.nodes["c1"], await cluster.leader()
        await node.do(Offer(Provider("a")))
        await trio.sleep(1)
        await first.raft.transfer_leadership()
        for _ in range(3):
            await trio.sleep(3)
            assert await node.renew(PROVIDERS, "a")
        await (await cluster.leader()).raft.transfer_leadership(first.name)

        await trio.sleep(4)
        assert "a" == await node.read(Names())
        await trio.sleep(2)
        assert "" == await node.read(Names())


@pytest.mark.long
async def test_a_silent_leader_expires_no_healthy_provider(autojump_clock):
    """The providers run at a follower and at client agents, which may have chosen any server."""

    async def provide(node):
        await node.do(Offer(Provider(node.name)))
        while True:
            assert await node.renew(PROVIDERS, node.name)
            await trio.sleep(1)

    async with open_cluster(FEATURE, clients=5) as cluster, trio.open_nursery() as nursery:
        await trio.sleep(3)
        leader = await cluster.leader()
        for node in cluster.nodes.values():
            if node is not leader:
                nursery.start_soon(provide, node)
        await trio.sleep(2.95)
        cluster.partition(leader.name)
        await trio.sleep(20)

        assert 7 == len((await cluster.nodes["c1"].read(Names())).split())
        cluster.heal()
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_a_connection_that_a_partition_broke_delays_no_later_renewal(autojump_clock):
    """Each server leads again after it was cut off, when the others still have connections."""

    async def provide(node):
        while True:
            assert await node.renew(PROVIDERS, node.name)
            await trio.sleep(1)

    async with open_cluster(FEATURE) as cluster, trio.open_nursery() as nursery:
        await cluster.nodes["c1"].do(Offer(Provider("c1")))
        nursery.start_soon(provide, cluster.nodes["c1"])
        for one_way in (False, False, True, True):
            cluster.partition((await cluster.leader()).name, one_way=one_way)
            await trio.sleep(12)
            cluster.heal()
            await trio.sleep(8)
        nursery.cancel_scope.cancel()


async def test_mistakes_are_refused(autojump_clock):
    """A time to live is positive, and only a table that has one can be renewed."""
    with pytest.raises(ValueError, match="must be seconds above 0"):
        Table("providers", Provider, "name", ttl=0)
    async with open_cluster(FEATURE, servers=1) as cluster:
        with pytest.raises(ValueError, match="declare it with `ttl`"):
            await cluster.nodes["c1"].renew(PLAIN, "a")
