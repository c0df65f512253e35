"""The promise of `do`: once, through a change of the leader, and with truthful errors."""

from __future__ import annotations

from functools import partialmethod

import pytest
import trio
from attrs import evolve

import catalog
import quorum
from catalog import (
    AgentConfig,
    AppliedWithoutResult,
    Indeterminate,
    NoLeader,
    QuorumError,
    Refused,
    connect,
    open_catalog,
)
from catalog.testing import open_cluster
from quorum._machine.session_requests import open_request
from tests.catalog.jobs import Jobs

SERVERS = ("s1", "s2", "s3")


def alone():
    """Open one server on a socket."""
    return open_catalog(AgentConfig.dev(bind="127.0.0.1:0"), Jobs())


def test_both_packages_have_the_same_errors():
    """One handler serves both, and no error says both that it was written and that it was not."""
    errors = {name for name in catalog.__all__ if name in quorum.errors.__all__}

    assert errors >= {"Unavailable", "Indeterminate", "Overloaded", "AppliedWithoutResult"}
    assert all(getattr(catalog, name) is getattr(quorum.errors, name) for name in errors)
    assert issubclass(quorum.Unavailable, catalog.QuorumError)
    assert not issubclass(Indeterminate, catalog.Unavailable)


@pytest.mark.parametrize("fault", ["crash", "partition"])
@pytest.mark.parametrize("sender", ["c1", "follower"])
async def test_a_command_is_applied_once_if_the_leader_dies_with_its_answer(
    autojump_clock, fault, sender
):
    """The caller gets the first result from the next leader, before any connection times out."""
    async with open_cluster(Jobs) as cluster, trio.open_nursery() as nursery:
        await trio.sleep(3)
        leader = await cluster.leader()
        follower = next(name for name in SERVERS if name != leader.name)
        node = cluster.nodes["c1" if sender == "c1" else follower]
        for number in range(1, 11):  # so many that a client agent writes to the leader itself
            assert number == await node.do(Jobs.add)

        async def die_with_the_answer():
            await leader.raft.wait_applied(leader.raft.statistics().last_index + 1)
            cluster.partition(leader.name)
            if fault == "crash":
                await cluster.crash(leader.name)

        nursery.start_soon(die_with_the_answer)
        with trio.fail_after(4):
            assert 11 == await node.do(Jobs.add)
        assert 11 == await node.read(Jobs.count)
        cluster.heal()


@pytest.mark.long
async def test_errors_in_an_outage_report_in_doubt_correctly(autojump_clock):
    """Only the command that the last leader has appended may have been written.

    That is one of its own: a user's command is not appended before a majority has answered.
    """
    async with open_cluster(Jobs) as cluster:
        leader = await cluster.leader()
        await leader.do(Jobs.add)
        cluster.partition(leader.name)

        with pytest.raises(Indeterminate, match="may have happened"):
            await leader.node.server.servers.do(Jobs.add)
        with pytest.raises(NoLeader, match="Nothing was written"):
            await leader.do(Jobs.add)
        cluster.heal()


@pytest.mark.long
async def test_a_command_times_out_at_a_leader_that_never_steps_down(autojump_clock):
    """Raft's own timeout is the only one."""

    def configure(config: AgentConfig) -> AgentConfig:
        tuning = evolve(config.raft.tuning, check_quorum=False)
        return evolve(config, raft=evolve(config.raft, tuning=tuning))

    async with open_cluster(Jobs, clients=0, configure=configure) as cluster:
        leader = await cluster.leader()
        await leader.do(Jobs.add)
        cluster.partition(leader.name)

        with trio.fail_after(30), pytest.raises(Indeterminate):
            await leader.node.server.servers.do(Jobs.add)
        cluster.heal()


@pytest.mark.long
async def test_the_first_commands_of_an_outage_do_not_wait_for_each_other(autojump_clock):
    """Only one caller at a time opens the session, but all of them learn the reason."""

    async def fail(node):
        with pytest.raises(NoLeader):
            await node.do(Jobs.add)

    async with open_cluster(Jobs) as cluster:
        cluster.partition("s1")
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(fail, cluster.nodes["s1"])
        cluster.heal()


async def test_a_session_that_has_expired_is_replaced(autojump_clock, monkeypatch):
    """The servers have forgotten it, and the command is still applied once."""
    sessions = quorum.lowlevel.Sessions  # few, because a test cluster checks all after each entry
    monkeypatch.setattr(sessions, "__init__", partialmethod(sessions.__init__, sessions_max=20))
    async with open_cluster(Jobs, servers=1) as cluster:
        node, raft = cluster.nodes["c1"], cluster.nodes["s1"].raft
        await node.do(Jobs.add)
        await raft.propose_many([*map(open_request, range(1, 22))])
        assert 1 == (await raft.propose(open_request(1)))[0], "the oldest sessions must have ended"

        assert 2 == await node.do(Jobs.add)


async def test_each_entry_has_a_fresh_context(autojump_clock):
    """Otherwise a server that has restarted from a snapshot would compute something else."""
    async with open_cluster(Jobs, servers=1) as cluster:
        node = cluster.nodes["c1"]
        before = await node.do(Jobs.third)

        assert "0.33" == await node.do(Jobs.third, digits=2)
        assert before == await node.do(Jobs.third)


@pytest.mark.long
async def test_a_too_large_error_reaches_the_subscriber_and_the_caller():
    """Other subscriptions go on, and the caller learns that its command was applied."""
    async with alone() as node, connect(node.address, Jobs) as client:
        for number in range(18):
            await client.do(Jobs.add, bytes([number]) * 1_000_000)
        small = client.watch(Jobs.count)
        with trio.fail_after(60):
            with pytest.raises(ValueError, match="smaller parts"):
                await anext(client.watch(Jobs.all))
            assert 18 == await anext(small)

        with pytest.raises(AppliedWithoutResult, match="was applied") as raised:
            await client.do(Jobs.take_all)
        assert "nothing" not in str(raised.value).lower()
        assert 0 == await client.read(Jobs.count)


async def test_a_query_can_refuse():
    """The caller gets the reason and the code, in the server's process and in another one."""
    async with alone() as node, connect(node.address, Jobs) as client:
        for registry in node, client:
            with pytest.raises(Refused, match="not today") as raised:
                await registry.read(Jobs.unwilling)
            assert ("closed", True) == (raised.value.code, isinstance(raised.value, QuorumError))


@pytest.mark.long
async def test_a_leader_task_sees_all_writes_after_a_restart(autojump_clock):
    """Work that writes a default if there is no row does not take the log for empty."""
    seen = []

    async def look(leader):
        seen.append(await leader.read_stale(Jobs.count))

    async with open_cluster(Jobs, on_leader=[look]) as cluster:
        await cluster.nodes["c1"].do(Jobs.add)
        for name in SERVERS:
            await cluster.crash(name)
        seen.clear()
        for name in SERVERS:
            cluster.start_soon(name)
        await cluster.leader()
        await trio.sleep(5)

    assert {1} == set(seen)


@pytest.mark.long
async def test_a_leader_task_is_cancelled_when_its_term_ends(autojump_clock):
    """Work that never returns runs only on the present leader."""
    working = set()

    async def work(leader):
        working.add(leader.name)
        try:
            await trio.sleep_forever()
        finally:
            working.remove(leader.name)

    async with open_cluster(Jobs, on_leader=[work]) as cluster:
        old = await cluster.leader()
        await trio.sleep(1)
        assert {old.name} == working

        cluster.partition(old.name)
        await trio.sleep(5)
        assert {(await cluster.leader()).name} == working != {old.name}
        cluster.heal()


@pytest.mark.long
async def test_a_refused_leader_task_is_retried_with_backoff(autojump_clock):
    """Each attempt may cost a log entry."""
    attempts = []

    async def work(leader):
        attempts.append(leader)
        await leader.read(Jobs.unwilling)

    async with open_cluster(Jobs, on_leader=[work], servers=1, clients=0):
        await trio.sleep(120)

    assert 3 < len(attempts) < 15
