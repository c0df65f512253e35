"""A registry's results belong to their callers, and change by the same rule as any other."""

from __future__ import annotations

import pytest
import trio
from attrs import Factory, define, field, frozen

from catalog import BaseRegistry, ReadOptions, Reply, Service
from catalog._cluster.rpc import codec
from catalog.errors import ProtocolError
from catalog.testing import open_cluster
from quorum import command
from quorum.batteries import Table


@frozen
class Task:
    name: str
    notes: list[str] = field(eq=False)


@define
class Work(BaseRegistry):
    tasks: Table[str, Task] = Factory(Table)

    @command
    def note(self, name: str, text: str) -> None:
        self.tasks.put(name, Task(name, [text]))

    @command
    def complete(self, name: str) -> None:
        self.tasks.pop(name)

    def open_tasks(self) -> list[Task]:
        return list(self.tasks.values())

    def names(self) -> Reply[tuple[int, list[str]]]:
        return Reply((len(self.tasks), list(self.tasks)), 1)


@pytest.fixture
async def cluster(autojump_clock):
    async with open_cluster(Work, servers=1, clients=1) as cluster:
        for name in "abc":
            await cluster.nodes["s1"].do(Work.note, name, "new")
        yield cluster


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_a_worker_may_pop_from_its_result(autojump_clock, cluster, name):
    """The next result equals the list that the worker has edited."""
    node = cluster.nodes[name]
    with trio.fail_after(10):
        async for tasks in node.watch(Work.open_tasks):
            if not tasks:
                break
            await node.do(Work.complete, tasks.pop().name)


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_a_watch_reports_a_field_that_equality_ignores(autojump_clock, cluster, name):
    """A read would show it."""
    await anext(watch := cluster.nodes[name].watch(Work.open_tasks))
    await cluster.nodes[name].do(Work.note, "a", "urgent")
    with trio.fail_after(10):
        assert ["urgent"] == (await anext(watch))[0].notes


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_cached_reads_do_not_share_a_mutable_value(autojump_clock, cluster, name):
    """One watch serves all of them."""
    for _ in range(3):
        reply = await cluster.nodes[name].query(ReadOptions(max_age=60), Work.names)
        assert "c" == reply.value[1].pop()


@pytest.mark.long
async def test_mutating_a_result_does_not_affect_a_watch_that_fails_over(autojump_clock):
    """The watch leaves its own replica for another server, whose first result is a real change."""
    async with open_cluster(Work, clients=0) as cluster:
        await cluster.nodes["s1"].do(Work.note, "a", "new")
        await cluster.nodes["s1"].hand_over()
        tasks = await anext(watch := cluster.nodes["s1"].watch(Work.open_tasks))
        cluster._network.raft.isolate("s1")
        await cluster.nodes["s2"].do(Work.complete, tasks.pop().name)
        with trio.fail_after(30):
            assert [] == await anext(watch)
        cluster._network.raft.heal()


async def test_a_lookup_is_refused_when_it_outgrows_a_frame(autojump_clock, monkeypatch):
    """Each delta from the agent would fit, but the whole result after a reconnect would not."""
    monkeypatch.setattr(codec, "RESULT_BYTES_MAX", 5000)
    async with open_cluster(servers=1, clients=0) as cluster, cluster.connect("s1") as registry:

        async def grow():
            for number in range(12):
                await registry.register(Service("web", id=f"web{number}", meta={"a": "x" * 500}))
                await registry.lookup("web")

        with pytest.raises(ProtocolError, match="the limit is 5000"):
            await grow()
