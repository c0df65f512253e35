"""A cluster on a platform that replaces servers: one bootstrap, and one judgement of readiness."""

from __future__ import annotations

import shutil
from itertools import count

import pytest
import trio
from attrs import Factory, define, evolve

import quorum
import rumor
from catalog import AutopilotConfig, BaseRegistry
from catalog.limits import SERVERS_MAX
from catalog.operator import AgentStatus, Membership, Operator
from catalog.testing import open_cluster
from quorum.batteries import Table
from quorum.storage._acceptance import accept
from quorumkit._net.addresses import parse_address

DRAWN = count()


@define
class Tickets(BaseRegistry):
    """A small registry."""

    tickets: Table[int, bool] = Factory(Table)

    @quorum.command
    def touch(self) -> None:
        """Change nothing."""

    @quorum.command
    def issue(self) -> None:
        """Store another row on each server."""
        self.tickets.put(next(DRAWN), True)


async def voters_of(node) -> list[str]:
    """Return the names of the voters."""
    return [peer.name for peer in (await node.call(Operator.peers)).peers if peer.voter]


@pytest.mark.long
async def test_new_servers_do_not_bootstrap_while_the_old_ones_are_down(autojump_clock, caplog):
    """They meet only client agents, which tell them of no failed member."""
    seeds: list[str] = []

    def configure(config):
        is_new = config.name in ("s4", "s5", "s6")
        return evolve(config, bootstrap_expect=3, join=seeds) if is_new else config

    async with open_cluster(Tickets, clients=2, configure=configure) as cluster:
        seeds.append(cluster.nodes["c1"].address)
        await trio.sleep(5)
        for name in ("s1", "s2", "s3"):
            await cluster.crash(name)
        await trio.sleep(20)
        for name in ("s4", "s5", "s6"):
            await cluster.start(name)
        await trio.sleep(10)

        assert [] == cluster.servers
        assert "waits for the servers of this cluster" in await cluster.nodes["s4"].call(
            AgentStatus.ready
        )
        assert "start them with their data" in caplog.text

        for name in ("s1", "s2", "s3"):
            cluster.start_soon(name)
        await trio.sleep(1)
        await cluster.settle()
        assert 6 == len(cluster.servers)
        assert (await cluster.nodes["s4"].call(Operator.health)).healthy


@pytest.mark.long
async def test_a_server_that_soon_finds_its_cluster_logs_no_error(autojump_clock, caplog):
    """A client agent tells it the cluster ID before gossip shows a live server."""
    seeds: list[str] = []

    def configure(config):
        return evolve(config, join=seeds) if config.name == "s2" else config

    async with open_cluster(Tickets, servers=1, clients=2, configure=configure) as cluster:
        seeds.append(cluster.nodes["c1"].address)
        await trio.sleep(1)
        await cluster.crash("s1")
        await trio.sleep(15)
        joiner = await cluster.start("s2")
        assert "waits for the servers of this cluster" in await joiner.call(AgentStatus.ready)

        first = await cluster.start("s1")
        await joiner.call(Membership.join_gossip, (first.address,))
        await cluster.settle()
        assert "restore a backup" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("name", ["s2", "s4"])
async def test_a_first_start_survives_a_server_that_returns_empty(agents, eventually, name):
    """The others have chosen it while it was down. It returns under its name, or another one."""
    settings = {"bootstrap_expect": 3}
    first = await agents.start_server("s1", **settings)
    await agents.start_server("s2", join=[first.address], **settings)
    await agents.crash("s2")
    shutil.rmtree(agents.directory / "s2")
    await agents.start_server("s3", join=[first.address], **settings)
    again = await agents.start_server(name, join=[first.address], **settings)

    async def is_well() -> bool:
        return not await again.call(AgentStatus.ready)

    await eventually(is_well)
    assert sorted(["s1", "s3", name]) == await voters_of(first)


@pytest.mark.long
async def test_a_grown_cluster_keeps_its_voters_until_one_is_replaced(autojump_clock):
    """It began with one server. Two voters never count as safe to stop one."""
    async with open_cluster(Tickets, servers=1, clients=0) as cluster:
        first = cluster.nodes["s1"]
        await cluster.start("s2")
        await cluster.start("s3")
        await trio.sleep(20)
        await cluster.crash("s3")
        await trio.sleep(20)
        assert ["s1", "s2", "s3"] == await voters_of(first)
        assert not (await first.call(Operator.health)).healthy

        await cluster.start("s4")
        await trio.sleep(20)
        assert ["s1", "s2", "s4"] == await voters_of(first)

        await cluster.crash("s4")
        await trio.sleep(20)
        await first.call(Membership.force_leave, "s4")
        await trio.sleep(5)
        report = await first.call(Operator.health)
        assert (0, 1) == (report.failure_tolerance, report.tolerance_expected)


@pytest.mark.long
@pytest.mark.parametrize("one_way", [False, True])
async def test_partitioned_servers_remain_voters(autojump_clock, one_way):
    """One was the leader. After the partition, two others can fail."""

    def configure(config):
        return evolve(config, autopilot=AutopilotConfig(voters_min=3))

    async with open_cluster(Tickets, servers=5, clients=0, configure=configure) as cluster:
        await trio.sleep(5)
        leader = await cluster.leader()
        follower, *majority = sorted(cluster.nodes.keys() - {leader.name})
        cluster.partition(leader.name, follower, one_way=one_way)
        await trio.sleep(30)
        assert 5 == len(await voters_of(cluster.nodes[majority[0]]))

        cluster.heal()
        await trio.sleep(50)
        assert 5 == len(await voters_of(leader))
        for name in majority[:2]:
            await cluster.crash(name)
        await leader.do(Tickets.touch)


async def test_a_dead_voter_is_removed_after_gossip_has_reaped_it(autojump_clock):
    """All others have restarted since its failure."""
    async with open_cluster(Tickets, clients=0) as cluster:
        await trio.sleep(5)
        for name in ("s1", "s2", "s3"):
            await cluster.crash(name)
        cluster.start_soon("s2")
        first = await cluster.start("s1")
        await cluster.leader()

        with pytest.raises(ValueError, match="use `catalog operator remove s3`"):
            await first.call(Membership.force_leave, "s3")
        await first.call(Operator.remove_peer, "s3")
        assert ["s1", "s2"] == await voters_of(first)


@pytest.mark.long
async def test_a_cluster_that_was_scaled_down_expects_no_more_servers(autojump_clock):
    """The number of its initial voters does not matter."""
    async with open_cluster(Tickets, servers=5, clients=0) as cluster:
        for name in ("s4", "s5"):
            await cluster.nodes[name].leave()
        await trio.sleep(5)
        report = await cluster.nodes["s1"].call(Operator.health)

        assert (True, 1, 1) == (report.healthy, report.failure_tolerance, report.tolerance_expected)


@pytest.mark.long
@pytest.mark.parametrize("rank", range(3))
async def test_a_majority_leaves_at_the_same_moment(autojump_clock, rank):
    """The server that stays goes on alone, whichever of them leads."""
    async with open_cluster(Tickets, clients=0) as cluster:
        leaving = [cluster.nodes[name] for name in ("s1", "s2", "s3")]
        staying = leaving.pop(rank)
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            for node in leaving:
                nursery.start_soon(node.leave)
        await trio.sleep(5)

        assert [staying.name] == await voters_of(staying)


@pytest.mark.long
async def test_a_new_server_is_ready_only_when_it_votes(autojump_clock):
    """It answers reads long before that."""
    async with open_cluster(Tickets, clients=0) as cluster:
        node = await cluster.start("s4")
        await trio.sleep(5)
        assert "s4" not in await voters_of(node)
        assert "its vote does not count yet" == await node.call(AgentStatus.ready)
        await trio.sleep(15)

        assert "s4" in await voters_of(node)
        assert "" == await node.call(AgentStatus.ready)


@pytest.mark.long
async def test_a_new_server_of_the_largest_cluster_is_ready_only_when_it_votes(autojump_clock):
    """It is to take the place of a lost voter."""
    async with open_cluster(Tickets, servers=SERVERS_MAX, clients=0) as cluster:
        await cluster.crash("s1")
        node = await cluster.start("s10")
        await trio.sleep(7)

        assert "its vote does not count yet" == await node.call(AgentStatus.ready)


@pytest.mark.long
async def test_a_dead_server_is_not_healthy_because_its_address_answers(autojump_clock):
    """It would become a voter before gossip notices its failure."""

    def configure(config):
        return evolve(config, gossip=rumor.Config.wan())

    async with open_cluster(Tickets, configure=configure) as cluster:
        dead, heir = await cluster.start("s4"), cluster.nodes["c1"]
        await trio.sleep(5)
        await cluster.crash("s4")
        listening = cluster._network.listening
        listening[parse_address(dead.address)] = listening[parse_address(heir.address)]
        await trio.sleep(12)

        leader = await cluster.leader()
        report = await leader.call(Operator.health)
        assert "c1 has its address now" == report.servers[3].problem
        assert ["s1", "s2", "s3"] == await voters_of(leader)


@pytest.mark.long
async def test_the_next_server_can_stop_once_a_wiped_one_is_ready(agents, eventually):
    """A disruption budget relies on this."""
    servers = await agents.start_three()
    await servers["s1"].put("key", b"value")
    await agents.crash("s3")
    shutil.rmtree(agents.directory / "s3")
    again = await agents.start_server("s3", join=[servers["s1"].address])

    async def is_ready() -> bool:
        return not await again.call(AgentStatus.ready)

    await eventually(is_ready)
    await agents.crash("s2")

    assert b"value" == (await again.get("key")).value


@pytest.mark.parametrize("raft", [quorum.Config.lan(), quorum.Config.wan()], ids=["lan", "wan"])
@pytest.mark.long
async def test_busy_and_idle_servers_are_healthy(autojump_clock, raft):
    """Neither entries on their way nor rare heartbeats count against a server."""

    async def write(node):
        while True:
            await node.do(Tickets.touch)

    def configure(config):
        return evolve(config, raft=raft)

    async with open_cluster(Tickets, clients=0, configure=configure) as cluster:
        await trio.sleep(3)
        leader = await cluster.leader()
        for _ in range(10):
            await trio.sleep(0.13)
            assert (await leader.call(Operator.health)).healthy
        async with trio.open_nursery() as nursery:
            for _ in range(400):
                nursery.start_soon(write, leader)
            for _ in range(5):
                await trio.sleep(0.0031)
                assert (await leader.call(Operator.health)).healthy
            nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_servers_that_all_diverge_adopt_the_state_that_an_operator_chooses(
    agents, eventually
):
    """No state has a majority. Each server saves its own first."""
    agents.registry_type = Tickets
    servers = await agents.start_three()
    await servers["s1"].do(Tickets.issue)

    async def are_backed_up() -> bool:
        return 3 == len({path.parent for path in agents.directory.glob("*/raft/before-*.backup")})

    async def are_repaired() -> bool:
        found = [server.server.statistics() for server in servers.values()]
        repaired = [
            stats.name
            for stats in found
            if stats.last_divergence.is_decided and not stats.divergence
        ]
        return repaired == ["s1", "s3"] and (await servers["s1"].call(Operator.health)).healthy

    await eventually(are_backed_up)
    accept(agents.directory / "s2" / "raft")
    await eventually(are_repaired)
