"""A registry is upgraded and compared like any class; the details are tested in `tests/quorum`."""

from __future__ import annotations

import pytest
import trio
from attrs import Factory, define

import quorum
from catalog import AgentFailed, BaseRegistry, StartError
from catalog._registry.calls import announce
from catalog.operator import Operator
from catalog.testing import Cluster, open_cluster
from quorum.batteries import Table


@define
class First(BaseRegistry):
    counters: Table[str, int] = Factory(Table)

    @quorum.command
    def add(self, amount: int) -> int:
        self.counters.put("c", self.value() + amount)
        return self.value()

    def value(self) -> int:
        return self.counters.get("c") or 0


@define
class Second(First):
    """This release adds a table and a command."""

    resets: Table[str, int] = Factory(Table)

    @quorum.command
    def reset(self) -> None:
        self.resets.put("c", self.counters.pop("c") or 0)


@define
class Doubling(First):
    """This release changes the effect of a command without asking for the version."""

    __release__ = "doubling"

    @quorum.command
    def add(self, amount: int) -> int:
        self.counters.put("c", self.value() + 2 * amount)
        return self.value()


async def restart(cluster: Cluster, name: str, release: type[BaseRegistry]) -> None:
    """Restart a server with other code, and give the leader time to notice."""
    await cluster.crash(name)
    await cluster.start(name, release)
    await trio.sleep(5)


@pytest.mark.long
async def test_a_rolling_upgrade_takes_effect_with_the_last_server(autojump_clock):
    """Until then the new command is refused, and the old one works."""
    async with open_cluster(First) as cluster:
        await restart(cluster, "c1", Second)
        client = cluster.nodes["c1"]
        for name in ("s1", "s2"):
            await restart(cluster, name, Second)
            await client.do(First.add, 8)
        await cluster.crash("s3")  # so that a server of the new release answers
        await trio.sleep(5)
        with pytest.raises(ValueError, match="new in this release"):
            await client.do(Second.reset)
        assert 16 == await client.read(First.value)

        await restart(cluster, "s3", Second)
        await client.do(Second.reset)
        assert 0 == await client.read(First.value)
        await cluster.settle()


@pytest.mark.long
async def test_a_server_that_is_rolled_back_too_late_stops(autojump_clock):
    """It names the table whose rows it would lose."""

    async def roll_back() -> None:
        async with open_cluster(Second) as cluster:
            await cluster.nodes["c1"].do(Second.reset)
            await restart(cluster, "s1", First)
            await trio.sleep(30)

    with pytest.raises((AgentFailed, StartError), match="resets"):
        await roll_back()


@pytest.mark.long
async def test_a_removed_server_that_returns_with_the_old_release_says_what_it_lacks(
    autojump_clock, caplog
):
    """It gets no entry at which it could stop, because no leader sends it the log."""
    async with open_cluster(First, clients=0) as cluster:
        for name in ("s1", "s2"):
            await restart(cluster, name, Second)
        await cluster.crash("s3")
        await cluster.start("s4", Second)
        await trio.sleep(25)

        old = await cluster.start("s3")
        await trio.sleep(5)
        assert "the leader reports that s3 lacks the command 'reset'" in caplog.text
        assert "s3 lacks the command 'reset'" in (await old.info())["state"]

        await restart(cluster, "s3", Second)
        assert "s3" in [
            peer.name for peer in (await cluster.nodes["s3"].call(Operator.peers)).peers
        ]


@pytest.mark.long
async def test_the_last_old_server_does_not_mistake_an_election_for_its_removal(
    autojump_clock, caplog
):
    """All others have a newer release, and it has no leader, but only for a moment."""
    async with open_cluster(First, clients=0) as cluster:
        for name in ("s1", "s2"):
            await restart(cluster, name, Second)
        cluster.partition("s3")
        await trio.sleep(2)
        cluster.heal()
        await trio.sleep(7)
        assert "is not admitted" not in caplog.text


@pytest.mark.long
async def test_a_diverged_server_is_unhealthy_and_forwards_its_requests(
    autojump_clock, monkeypatch, caplog
):
    """Not even a stale read or a watch gets its state. The rest of the rollout repairs it."""
    monkeypatch.setattr(Cluster, "compare", lambda _: None)
    async with open_cluster(First) as cluster:
        await cluster.crash("s1")
        odd = await cluster.start("s1", Doubling)
        await cluster.nodes["s2"].do(First.add, 1)
        await trio.sleep(30)

        assert "s1 reports that" in caplog.text
        health = await cluster.nodes["c1"].call(Operator.health)
        assert [("s1", True)] == [
            (server.name, "differs" in server.problem)
            for server in health.servers
            if not server.healthy
        ]
        assert 2 == await odd.do(First.add, 1)
        await trio.sleep(1)
        assert 2 == await odd.read(First.value) == await odd.read_stale(First.value)
        assert 2 == await anext(odd.watch(First.value))

        for name in ("s2", "s3"):
            await restart(cluster, name, Doubling)
            await trio.sleep(5)
        assert await odd.is_ready()
        assert 2 == await odd.read_stale(First.value)


async def test_a_leader_task_runs_once_its_version_is_active(autojump_clock):
    """It needs a command of that release, and no election follows."""
    is_new = False

    async def work(leader):
        if is_new:
            await leader.do(Second.reset)

    async with open_cluster(First, servers=1, clients=0, on_leader=[work]) as cluster:
        await cluster.nodes["s1"].do(First.add, 1)
        is_new = True
        await restart(cluster, "s1", Second)
        await trio.sleep(5)
        assert 0 == await cluster.nodes["s1"].read(First.value)


@define
class Announcing(First):
    @quorum.command
    def touch(self) -> None:
        announce("touched")


@define
class Mirror:
    rows: Table[str, int] = Factory(Table)

    def _on_touched(self) -> None:
        self.rows.put("c", (self.rows.get("c") or 0) + 1)


@define
class Mirrored(Announcing):
    """This release adds a part that reacts to a command of the old one."""

    mirror: Mirror = Factory(Mirror)


@pytest.mark.long
async def test_a_new_feature_waits_for_all_servers(autojump_clock):
    """The reactions of a new part do not run before, or the replicas would differ."""
    async with open_cluster(Announcing) as cluster:
        client = cluster.nodes["c1"]

        async def counts() -> list[int | None]:
            return [
                await server.replica.read_stale(lambda it: it.mirror.rows.get("c"))
                for server in cluster.servers
            ]

        for name in ("s1", "s2", "s3"):
            await client.do(Announcing.touch)
            await restart(cluster, name, Mirrored)
        assert [None] * 3 == await counts()
        await client.do(Announcing.touch)
        await cluster.settle()
        assert [1] * 3 == await counts()
