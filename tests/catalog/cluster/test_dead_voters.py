"""A dead voter keeps its vote until an operator removes it, even with `voters_min`."""

from __future__ import annotations

import pytest
import trio
from attrs import define, evolve

import quorum
import rumor
from catalog import AutopilotConfig
from catalog.operator import Operator
from catalog.testing import open_cluster
from quorumkit._net.addresses import parse_address
from tests.catalog.test_upgrades import First, Second, restart

OUTAGE_SECONDS = 30


@define
class Migrating(First):
    @quorum.migration(2)
    def start_at_100(self) -> None:
        self.counters.put("c", 100)


def open_five(registry):
    def configure(config):
        return evolve(config, autopilot=AutopilotConfig(voters_min=3))

    return open_cluster(registry, servers=5, clients=0, configure=configure)


async def assert_whole(cluster):
    await trio.sleep(10)
    report = await cluster.nodes["s1"].call(Operator.health)
    assert (True, 2) == (report.healthy, report.failure_tolerance)


@pytest.mark.long
async def test_any_three_of_five_have_a_leader_after_a_staggered_power_failure(autojump_clock):
    """The two that failed first are among them."""
    async with open_five(First) as cluster:
        await trio.sleep(5)
        for rack in (("s4", "s5"), ("s1", "s2", "s3")):
            for name in rack:
                await cluster.crash(name)
            await trio.sleep(OUTAGE_SECONDS)
        for name in ("s3", "s4", "s5"):
            cluster.start_soon(name)
        assert 1 == await (await cluster.leader()).do(First.add, 1)

        for name in ("s1", "s2"):
            await cluster.start(name)
        await assert_whole(cluster)


@pytest.mark.long
async def test_a_slow_restart_does_not_block_a_rollback(autojump_clock):
    """A new server that lacks a command would not be admitted."""
    async with open_five(Second) as cluster:
        await trio.sleep(5)
        await cluster.crash("s5")
        await trio.sleep(OUTAGE_SECONDS)
        await cluster.start("s5", First)
        await assert_whole(cluster)


@pytest.mark.long
async def test_partitioned_servers_of_the_old_release_hold_a_migration_back(autojump_clock):
    """It runs when the paused rollout is finished."""
    async with open_five(First) as cluster:
        for name in ("s1", "s2", "s3"):
            await restart(cluster, name, Migrating)
        cluster.partition("s4", "s5")
        await trio.sleep(OUTAGE_SECONDS)
        assert 0 == await cluster.nodes["s1"].read(First.value)

        cluster.heal()
        for name in ("s4", "s5"):
            await restart(cluster, name, Migrating)
        await assert_whole(cluster)
        assert 100 == await cluster.nodes["s1"].read(First.value)


async def test_the_health_report_and_the_log_say_how_to_remove_a_dead_voter(autojump_clock, caplog):
    """The leader logs it only once."""
    async with open_cluster(First, clients=0) as cluster:
        leader = await cluster.leader()
        dead = min(cluster.nodes.keys() - {leader.name})
        await cluster.crash(dead)
        await trio.sleep(15)

        advice = f"`catalog operator remove {dead}`"
        report = await leader.call(Operator.health)
        assert [dead] == [server.name for server in report.servers if advice in server.problem]
        assert 1 == caplog.text.count(advice)
        await leader.call(Operator.remove_peer, dead)
        assert (await leader.call(Operator.health)).healthy


async def test_a_voter_that_answers_the_leader_is_not_logged_as_dead(autojump_clock, caplog):
    """Gossip also reports a failure at the old address of a server that has moved."""
    async with open_cluster(First, clients=0) as cluster:
        leader = await cluster.leader()
        cluster._network.gossip.cut([parse_address(leader.address)])
        await trio.sleep(15)

        assert not all(member.health.alive for member in await leader.members())
        assert "operator remove" not in caplog.text


async def test_a_removed_voter_stays_out_although_its_address_answers(autojump_clock):
    """Another server has that address, and gossip has not noticed the failure yet."""

    def configure(config):
        return evolve(config, gossip=rumor.Config.wan())

    async with open_cluster(First, clients=0, configure=configure) as cluster:
        leader = await cluster.leader()
        dead, heir = (server for server in cluster.nodes.values() if server is not leader)
        await trio.sleep(2)
        await cluster.crash(dead.name)
        listening = cluster._network.listening
        listening[parse_address(dead.address)] = listening[parse_address(heir.address)]
        await leader.call(Operator.remove_peer, dead.name)
        await trio.sleep(5)

        assert dead.name not in [peer.name for peer in (await leader.call(Operator.peers)).peers]
