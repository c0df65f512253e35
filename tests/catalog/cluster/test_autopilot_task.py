"""Servers that come, are lost, come back without a disk, or leave: the cluster follows."""

from __future__ import annotations

import pytest
import trio

from catalog import Agent, NoLeader
from catalog._cluster.autopilot_task import Autopilot
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog.operator import Membership, Operator
from catalog.testing import open_cluster
from quorum.lowlevel import Members

TEST_TIMEOUT = 40.0
RULES = AutopilotConfig(interval=0.1, stable_seconds=0.3)


async def voters_of(agent: Agent) -> list[str]:
    """Return the names of the voters, as an agent says."""
    report = await agent.call(Operator.peers)
    return [peer.name for peer in report.peers if peer.voter]


@pytest.mark.long
async def test_a_fourth_server_becomes_a_voter_and_takes_the_place_of_a_dead_one(
    agents, eventually
):
    """The cluster keeps its three voters, and loses no write."""
    servers = await agents.start_three(autopilot=RULES)
    await servers["s1"].put("key", b"before")
    await agents.crash("s3")
    fourth = await agents.start_server("s4", join=[servers["s1"].address], autopilot=RULES)

    async def is_removed() -> bool:
        return ["s1", "s2", "s4"] == await voters_of(fourth)

    await eventually(is_removed)
    assert b"before" == (await fourth.get("key")).value
    await agents.crash("s2")
    await servers["s1"].put("key", b"two of three")

    async def is_seen_as_lost() -> bool:
        report = await fourth.call(Operator.health)
        lost = [
            server.name for server in report.servers if server.standing == "lost" and server.voter
        ]
        return ["s2"] == lost and (False, 0) == (report.healthy, report.failure_tolerance)

    await eventually(is_seen_as_lost)
    assert ["s1", "s2", "s4"] == await voters_of(fourth)


@pytest.mark.long
async def test_without_a_leader_errors_and_stale_reports_name_the_voters(agents, eventually):
    """An operator sees who is missing, and why."""
    servers = await agents.start_three(autopilot=RULES, timeout=0.5)
    await agents.crash("s2")
    await agents.crash("s3")
    first = servers["s1"]

    async def is_seen() -> bool:
        report = await first.call(Operator.health, stale=True)
        first_one, *others = report.servers
        return "no leader" in first_one.problem and {"lost"} == {
            server.standing for server in others
        }

    await eventually(is_seen)
    with pytest.raises(NoLeader, match=r"for \d+ s; voters: s1, s2, s3; s2 does not respond, s3"):
        await first.put("key", b"value")
    peers = (await first.call(Operator.peers, stale=True)).peers
    assert ["s1", "s2", "s3"] == [peer.name for peer in peers if peer.voter]
    assert -2 == (await first.call(Operator.health, stale=True)).failure_tolerance


@pytest.mark.long
async def test_an_admitted_server_restarts_from_its_disk(agents, eventually):
    """Both the server and the others remember its admission."""
    first = await agents.start_server("s1", bootstrap_expect=1, autopilot=RULES)
    settings = {"join": [first.address], "autopilot": RULES}
    await agents.start_server("s2", **settings)

    async def votes() -> bool:
        return ["s1", "s2"] == await voters_of(first)

    await eventually(votes)
    await agents.crash("s2")
    again = await agents.start_server("s2", **settings)
    with trio.fail_after(TEST_TIMEOUT):
        await again.put("key", b"both are needed")
    assert ["s1", "s2"] == await voters_of(again)


@pytest.mark.long
async def test_a_server_without_its_disk_is_admitted_again(agents, eventually):
    """It keeps its name, its earlier votes do not count, and it becomes a voter again."""
    servers = await agents.start_three(autopilot=RULES)
    leader = await servers["s1"].wait_leader()
    lost = next(name for name in servers if name != leader)
    rest = next(server for name, server in servers.items() if name != lost)
    await rest.put("key", b"value")
    await agents.crash(lost)
    again = await agents.start(
        lost, server=True, bootstrap_expect=3, join=[rest.address], autopilot=RULES
    )

    async def is_let_in() -> bool:
        return bool((await again.info())["state"] == "running")

    await eventually(is_let_in)

    async def votes() -> bool:
        assert ["s1", "s2", "s3"] == await voters_of(rest)
        return bool((await rest.call(Operator.health)).failure_tolerance == 1)

    await eventually(votes)
    found = await again.get("key")
    assert found is not None
    assert b"value" == found.value


@pytest.mark.long
async def test_a_leader_that_leaves_hands_over_and_is_removed(agents, eventually):
    """Its successor leads before it exits. If it returns, it becomes a voter again."""
    servers = await agents.start_three(autopilot=RULES)
    leader = await servers["s1"].wait_leader()
    rest = next(server for name, server in servers.items() if name != leader)
    with trio.fail_after(TEST_TIMEOUT):
        await servers[leader].leave()
    assert sorted(set(servers) - {leader}) == await voters_of(rest)
    await agents.crash(leader)
    await rest.put("key", b"value")
    again = await agents.start_server(leader, join=[rest.address], autopilot=RULES)

    async def votes() -> bool:
        return ["s1", "s2", "s3"] == await voters_of(rest)

    await eventually(votes)
    found = await again.get("key")
    assert found is not None
    assert b"value" == found.value


@pytest.mark.long
async def test_leadership_is_transferred_and_peers_are_removed_by_request(agents, eventually):
    """Any agent accepts these requests; an error lists the valid names."""
    servers = await agents.start_three(autopilot=RULES)
    client = await agents.start("c1", join=[servers["s2"].address])
    leader = await client.wait_leader()
    to = next(name for name in servers if name != leader)
    assert to == await client.call(Operator.transfer_leadership, to)

    async def leads() -> bool:
        report = await client.call(Operator.peers)
        return [to] == [peer.name for peer in report.peers if peer.leader]

    await eventually(leads)
    with pytest.raises(ValueError, match="the voters are: s1, s2, s3"):
        await client.call(Operator.transfer_leadership, "c1")
    with pytest.raises(ValueError, match="its servers are: s1, s2, s3"):
        await client.call(Operator.remove_peer, "c1")
    await agents.crash(leader)
    await client.call(Operator.remove_peer, leader)
    assert leader not in await voters_of(client)
    assert await client.call(Operator.transfer_leadership) not in (to, leader)


@pytest.mark.long
async def test_force_leave_removes_a_failed_server(agents, eventually):
    """Its vote and node are removed although only two remain; live servers are refused."""
    servers = await agents.start_three(autopilot=RULES)
    client = await agents.start("c1", join=[servers["s1"].address])
    with pytest.raises(ValueError, match="c1 does not know a failed member 's3'"):
        await client.call(Membership.force_leave, "s3")
    await agents.crash("s3")

    async def has_left() -> bool:
        try:
            await client.call(Membership.force_leave, "s3")
        except ValueError:  # gossip has not noticed yet
            return False
        return True

    await eventually(has_left)

    async def is_gone() -> bool:
        nodes = await client.nodes()
        return ["s1", "s2"] == await voters_of(client) and ["c1", "s1", "s2"] == sorted(
            view.node.name for view in nodes
        )

    await eventually(is_gone)


async def test_a_server_that_answered_as_a_learner_adds_no_tolerance(autojump_clock, monkeypatch):
    """It was promoted during the measurement, and may not know yet that it can vote."""
    async with open_cluster(clients=0) as cluster:
        await trio.sleep(30)
        leader = await cluster.leader()
        assert 1 == (await leader.call(Operator.health)).failure_tolerance
        before = Members(voters=("s1", "s2"), learners=("s3",))
        monkeypatch.setattr(Autopilot, "_members", before)
        assert 0 == (await leader.call(Operator.health)).failure_tolerance
