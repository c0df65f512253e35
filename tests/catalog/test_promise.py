"""The promise of `do`: once, through a change of the leader, and with truthful errors."""

from __future__ import annotations

import decimal
import logging
from itertools import count

import pytest
import trio
from attrs import evolve, frozen

import catalog
import quorum
from catalog import (
    AgentConfig,
    AppliedWithoutResult,
    Command,
    Feature,
    Indeterminate,
    NoLeader,
    ProtocolError,
    Query,
    Refuse,
    Refused,
    Table,
    connect_node,
    open_node,
)
from catalog.extend import Write
from catalog.store import replica
from catalog.store.write import OPEN_SESSION
from catalog.testing import open_cluster
from quorum.machine.session_requests import command_request, open_request

SERVERS = ("s1", "s2", "s3")


@frozen
class Job:
    name: str
    data: bytes = b""


JOBS = Table("jobs", Job, "name", {"size": lambda job: "large" if job.data else "small"})


@frozen
class Add(Command[int]):
    """Add one more job each time it is applied, and return the number of jobs."""

    data: bytes = b""

    def apply(self, db):
        number = len(db[JOBS].all()) + 1
        db[JOBS].put(Job(str(number), self.data))
        return number


@frozen
class TakeAll(Command[tuple[Job, ...]]):
    def apply(self, db):
        return tuple(db[JOBS].delete(job.name) for job in db[JOBS].all())


@frozen
class Third(Command[str]):
    digits: int = 0

    def apply(self, db):
        if self.digits:
            decimal.getcontext().prec = self.digits
        return str(decimal.Decimal(1) / 3)


@frozen
class Count(Query[int]):
    def run(self, db):
        return len(db[JOBS].all())


@frozen
class Unwilling(Query[int]):
    def run(self, db):
        raise Refuse("not today", "closed")


FEATURE = Feature("jobs", [JOBS], [Add, TakeAll, Third], [Count, Unwilling])


def alone():
    """Open one server on a socket."""
    return open_node(AgentConfig.dev(bind="127.0.0.1:0"), FEATURE)


def test_both_packages_have_the_same_errors():
    """One handler serves both, and no error says both that it was written and that it was not."""
    shared = {name for name in catalog.__all__ if name in quorum.__all__}
    errors = {name for name in shared if name in vars(quorum.errors)}

    assert errors >= {"Unavailable", "Indeterminate", "Overloaded", "AppliedWithoutResult"}
    assert all(getattr(catalog, name) is getattr(quorum, name) for name in errors)
    assert issubclass(quorum.Unavailable, catalog.CatalogError)
    assert not issubclass(Indeterminate, catalog.Unavailable)


@pytest.mark.parametrize("fault", ["crash", "partition"])
@pytest.mark.parametrize("sender", ["c1", "follower"])
async def test_a_command_is_applied_once_if_the_leader_dies_with_its_answer(
    autojump_clock, fault, sender
):
    """The caller gets the first result from the next leader, before any connection times out."""
    async with open_cluster(FEATURE) as cluster, trio.open_nursery() as nursery:
        await trio.sleep(3)
        leader = await cluster.leader()
        follower = next(name for name in SERVERS if name != leader.name)
        node = cluster.nodes["c1" if sender == "c1" else follower]
        for number in range(1, 11):  # so many that a client agent writes to the leader itself
            assert number == await node.do(Add())
        propose = leader.raft.propose

        async def propose_and_die(command):
            await propose(command)
            if fault == "crash":
                nursery.start_soon(cluster.crash, leader.name)
            else:
                cluster.partition(leader.name)
            await trio.sleep_forever()

        leader.raft.propose = propose_and_die  # type: ignore[method-assign]
        with trio.fail_after(4):
            assert 11 == await node.do(Add())
        assert 11 == await node.read(Count())
        cluster.heal()


async def test_an_outage_says_truthfully_what_is_in_doubt(autojump_clock):
    """Only the command that the last leader has appended may have been written."""
    async with open_cluster(FEATURE) as cluster:
        leader = await cluster.leader()
        await leader.do(Add())
        cluster.partition(leader.name)

        with pytest.raises(Indeterminate, match="may have happened"):
            await leader.do(Add())
        with pytest.raises(NoLeader, match="Nothing was written"):
            await leader.do(Add())
        cluster.heal()


async def test_a_command_ends_at_a_leader_that_never_steps_down(autojump_clock):
    """Raft's own timeout is the only one."""

    def configure(config: AgentConfig) -> AgentConfig:
        tuning = evolve(config.raft.tuning, check_quorum=False)
        return evolve(config, raft=evolve(config.raft, tuning=tuning))

    async with open_cluster(FEATURE, clients=0, configure=configure) as cluster:
        leader = await cluster.leader()
        await leader.do(Add())
        cluster.partition(leader.name)

        with trio.fail_after(30), pytest.raises(Indeterminate):
            await leader.do(Add())
        cluster.heal()


async def test_the_first_commands_of_an_outage_do_not_wait_for_each_other(autojump_clock):
    """Only one caller at a time opens the session, but all of them learn the reason."""

    async def fail(node):
        with pytest.raises(NoLeader):
            await node.do(Add())

    async with open_cluster(FEATURE) as cluster:
        cluster.partition("s1")
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(fail, cluster.nodes["s1"])
        cluster.heal()


async def test_a_session_that_has_expired_is_replaced(autojump_clock):
    """The servers have forgotten it, and the command is still applied once."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node, raft = cluster.nodes["c1"], cluster.nodes["s1"].raft
        await node.do(Add())
        await raft.propose_many([*map(open_request, range(1, 10_001))])

        assert 2 == await node.do(Add())


async def test_nobody_guesses_a_session_or_hides_a_command_in_an_envelope(autojump_clock):
    """Either would let a sender write without the permission for it."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        opened = await cluster.nodes["c1"].ask(Write(Add(), envelope=OPEN_SESSION))

        assert opened.session[0] > 1 << 32  # type: ignore[attr-defined]
        assert 0 == await cluster.nodes["c1"].read(Count())
        with pytest.raises(ValueError, match="envelope"):
            Write(Add(), envelope=command_request(1, 1, 1, b"more"))


async def test_each_entry_has_a_fresh_context(autojump_clock):
    """Otherwise a server that has restarted from a snapshot would compute something else."""
    async with open_cluster(FEATURE, servers=1) as cluster:
        node = cluster.nodes["c1"]
        before = await node.do(Third())

        assert "0.33" == await node.do(Third(digits=2))
        assert before == await node.do(Third())


async def test_what_is_too_large_reaches_the_subscriber_and_the_caller():
    """Other subscriptions go on, and the caller learns that its command was applied."""
    async with alone() as node, connect_node(node.address) as client:
        for _ in range(18):
            await client.do(Add(bytes(1_000_000)))
        await client.do(Add())
        with trio.fail_after(60):
            async with (
                client.subscribe(JOBS) as large,
                client.subscribe(JOBS, "size", "small") as small,
            ):
                with pytest.raises(ProtocolError, match="the limit is"):
                    await anext(large)
                assert (Job("19"),) == await anext(small)

        with pytest.raises(AppliedWithoutResult, match=r"TakeAll.*was applied") as raised:
            await client.do(TakeAll())
        assert "nothing" not in str(raised.value).lower()
        assert 0 == await client.read(Count())


async def test_a_query_can_refuse():
    """The caller gets the reason and the code, in the server's process and in another one."""
    async with alone() as node, connect_node(node.address) as client:
        for registry in node, client:
            with pytest.raises(Refused, match=r"^not today$") as raised:
                await registry.read(Unwilling())
            assert "closed" == raised.value.applied.refusal


async def test_a_slow_query_gets_one_warning(autojump_clock, monkeypatch, caplog):
    """The warning names its class."""
    monkeypatch.setattr(replica, "perf_counter", count().__next__)
    async with open_cluster(FEATURE, servers=1) as cluster:
        with caplog.at_level(logging.WARNING, "catalog"):
            await cluster.nodes["s1"].read(Count())
            await cluster.nodes["s1"].read(Count())

    assert 1 == caplog.text.count("the query Count took")


async def test_the_leaders_work_sees_all_writes_after_a_restart(autojump_clock):
    """Work that writes a default if there is no row does not take the log for empty."""
    seen = []

    async def look(leader):
        seen.append(len(leader.db[JOBS].all()))

    async with open_cluster(FEATURE, Feature("work", on_leader=[look])) as cluster:
        await cluster.nodes["c1"].do(Add())
        for name in SERVERS:
            await cluster.crash(name)
        seen.clear()
        for name in SERVERS:
            cluster.start_soon(name)
        await cluster.leader()
        await trio.sleep(5)

    assert {1} == set(seen)


async def test_the_leaders_work_ends_with_its_term(autojump_clock):
    """Work that never returns runs only on the present leader."""
    working = set()

    async def work(leader):
        working.add(leader.node.name)
        try:
            await trio.sleep_forever()
        finally:
            working.remove(leader.node.name)

    async with open_cluster(FEATURE, Feature("work", on_leader=[work])) as cluster:
        old = await cluster.leader()
        await trio.sleep(1)
        assert {old.name} == working

        cluster.partition(old.name)
        await trio.sleep(5)
        assert {(await cluster.leader()).name} == working != {old.name}
        cluster.heal()


async def test_refused_work_is_repeated_less_and_less_often(autojump_clock):
    """Each attempt may cost a log entry."""
    attempts = []

    async def work(leader):
        attempts.append(leader)
        await leader.read(Unwilling())

    async with open_cluster(FEATURE, Feature("work", on_leader=[work]), servers=1, clients=0):
        await trio.sleep(120)

    assert 3 < len(attempts) < 15
