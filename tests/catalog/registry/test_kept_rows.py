"""Rows with a time to live, on clusters in virtual time."""

from __future__ import annotations

from math import inf

import pytest
import trio
from attrs import Factory, define

import quorum
import quorum.testing
from catalog import BaseRegistry, Holder, KeptTable, Refused
from catalog.testing import open_cluster
from quorum.batteries import Table


@define
class Providers(BaseRegistry):
    providers: KeptTable[str] = Factory(KeptTable)

    @quorum.command
    def offer(self, name: str, ttl: float = 5.0, *, objects: bool = False) -> bool:
        """Return true if the provider was there already."""
        was_there = self.providers.get(name) is not None
        self.providers.put(name, name, ttl=ttl)
        if objects:
            raise Refused("no")
        return was_there

    def names(self) -> str:
        return " ".join(self.providers.scan())

    def _on_row_removed(self, _table: KeptTable[str], name: str) -> None:
        if name == "faulty":
            raise KeyError(name)


def test_a_kept_table_reads_like_a_table_in_a_plain_unit_test():
    """Its commands are just methods there."""
    registry = Providers()
    kept = registry.providers
    assert not kept
    for name in ("bo", "ann", "cy"):
        registry.offer(name)
    kept.hold("cy", "cy", Holder("secret"), ttl=5)
    kept.pop("cy")

    assert [("ann", "ann"), ("bo", "bo")] == list(kept.items()) == list(dict(kept).items())
    assert (2, True, "bo") == (len(kept), "bo" in kept, next(reversed(kept)))
    assert (
        {"bo": "bo"} == kept.scan("b") == kept.starting_with("b") == kept.select().page(after="ann")
    )
    assert {name for name in vars(Table) if not name.startswith("_")} - {"clear"} <= {*dir(kept)}


async def test_a_kept_table_needs_a_registry(autojump_clock):
    """In another class its rows would never expire."""

    @define
    class Plain:
        kept: KeptTable[str] = Factory(KeptTable)

        @quorum.command
        def offer(self) -> None:
            self.kept.put("a", "a", ttl=1)

    async with quorum.testing.open_cluster(Plain) as cluster:
        with pytest.raises(RuntimeError, match="Guarded"):
            await cluster.replicas["n1"].do(Plain.offer)


@pytest.mark.long
async def test_a_row_lives_while_it_is_renewed(autojump_clock):
    """A row without renewals goes after its time, and one without a time stays."""
    async with open_cluster(Providers, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Providers.offer, "kept")
        await node.do(Providers.offer, "lasting", inf)
        for _ in range(5):
            await trio.sleep(4)
            assert await node.do(Providers.offer, "kept")

        await trio.sleep(4.9)
        assert "kept lasting" == await node.read(Providers.names)
        await trio.sleep(0.3)
        assert "lasting" == await node.read(Providers.names)


async def test_each_put_restarts_the_ttl(autojump_clock):
    """Even a put that changes nothing, or that shortens the TTL, restarts it."""
    async with open_cluster(Providers, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Providers.offer, "a", 100.0)
        await trio.sleep(1)
        await node.do(Providers.offer, "a")
        await trio.sleep(4)
        await node.do(Providers.offer, "a")
        await trio.sleep(4)
        assert "a" == await node.read(Providers.names)
        await trio.sleep(2)
        assert "" == await node.read(Providers.names)


async def test_a_rolled_back_put_does_not_restart_the_ttl(autojump_clock):
    """A rival whose commands are refused must not keep the row of a dead owner alive."""
    async with open_cluster(Providers, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Providers.offer, "a")
        await trio.sleep(4)
        with pytest.raises(Refused):
            await node.do(Providers.offer, "a", objects=True)
        await trio.sleep(2)
        assert "" == await node.read(Providers.names)


async def test_a_leader_pause_does_not_count_towards_the_ttl(autojump_clock):
    """A single server keeps its term through it, and has taken no renewals."""
    async with open_cluster(Providers, servers=1) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Providers.offer, "a")
        await trio.sleep(1)
        autojump_clock.jump(8)
        assert await node.do(Providers.offer, "a")


async def test_a_faulty_trigger_keeps_only_its_own_row(autojump_clock, caplog):
    """The removal of that row is repeated from time to time."""
    async with open_cluster(Providers, servers=1, clients=0) as cluster:
        node = cluster.nodes["s1"]
        async with trio.open_nursery() as nursery:
            for name in "a", "faulty", "z":
                nursery.start_soon(node.do, Providers.offer, name)
        await trio.sleep(30)

        assert "faulty" == await node.read(Providers.names)
    assert 1 < caplog.text.count("cannot expire") < 8


@pytest.mark.long
async def test_rows_expire_whose_keys_do_not_fit_in_one_entry(autojump_clock):
    """The entry of a tick names no row."""
    async with open_cluster(Providers, servers=1, clients=0) as cluster:
        for letter in "abc":
            await cluster.nodes["s1"].do(Providers.offer, letter * 400_000)
        await cluster.crash("s1")
        node = await cluster.start("s1")
        await trio.sleep(8)
        assert not await node.read(Providers.names)


@pytest.mark.long
async def test_a_returning_leader_restarts_the_ttl_of_each_row(autojump_clock):
    """It knows the renewals under the leader in between."""
    async with open_cluster(Providers) as cluster:
        node, first = cluster.nodes["c1"], await cluster.leader()
        await node.do(Providers.offer, "a")
        await trio.sleep(1)
        await first.raft.transfer_leadership()
        for _ in range(3):
            await trio.sleep(3)
            assert await node.do(Providers.offer, "a")
        await (await cluster.leader()).raft.transfer_leadership(first.name)

        await trio.sleep(4)
        assert "a" == await node.read(Providers.names)
        await trio.sleep(2)
        assert "" == await node.read(Providers.names)


@pytest.mark.long
async def test_a_silent_leader_expires_no_healthy_provider(autojump_clock):
    """The providers run at a follower and at client agents, which may have chosen any server."""

    async def provide(node):
        await node.do(Providers.offer, node.name)
        while True:
            assert await node.do(Providers.offer, node.name)
            await trio.sleep(1)

    async with open_cluster(Providers, clients=5) as cluster, trio.open_nursery() as nursery:
        await trio.sleep(3)
        leader = await cluster.leader()
        for node in cluster.nodes.values():
            if node is not leader:
                nursery.start_soon(provide, node)
        await trio.sleep(2.95)
        cluster.partition(leader.name)
        await trio.sleep(20)

        assert 7 == len((await cluster.nodes["c1"].read(Providers.names)).split())
        cluster.heal()
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_a_connection_that_a_partition_broke_delays_no_later_renewal(autojump_clock):
    """Each server leads again after it was cut off, when the others still have connections."""

    async def provide(node):
        while True:
            assert await node.do(Providers.offer, node.name)
            await trio.sleep(1)

    async with open_cluster(Providers) as cluster, trio.open_nursery() as nursery:
        await cluster.nodes["c1"].do(Providers.offer, "c1")
        nursery.start_soon(provide, cluster.nodes["c1"])
        for one_way in (False, False, True, True):
            cluster.partition((await cluster.leader()).name, one_way=one_way)
            await trio.sleep(12)
            cluster.heal()
            await trio.sleep(8)
        nursery.cancel_scope.cancel()


async def test_invalid_use_of_a_kept_table_is_refused(autojump_clock):
    """A time to live is positive."""
    async with open_cluster(Providers, servers=1) as cluster:
        with pytest.raises(ValueError, match="must be seconds above 0"):
            await cluster.nodes["c1"].do(Providers.offer, "a", 0.0)
