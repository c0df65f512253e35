"""Commands of an application, and the reactions of its parts: all of one, or nothing."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from attrs import Factory, define, make_class

import quorum
from catalog import BaseRegistry, ConfigError, Refused
from catalog._registry.calls import announce
from catalog.testing import open_cluster
from quorum.batteries import Table


@dataclass(frozen=True)
class Worker:
    name: str


@define
class Visits:
    names: Table[str, bool] = Factory(Table)

    def _on_hired(self, name: str) -> None:
        self.names.put(name, True)
        if name == "refused":
            raise Refused("not this one")
        if name == "faulty":
            raise KeyError(name)
        if name == "endless":
            announce("hired", name)


@define
class Staff(BaseRegistry):
    workers: Table[str, Worker] = Factory(Table)
    visits: Visits = Factory(Visits)

    @quorum.command
    def hire(self, worker: Worker) -> Worker:
        self.workers.put(worker.name, worker)
        announce("hired", worker.name)
        return self.workers[worker.name]

    def names(self) -> tuple[list[str], list[str]]:
        return list(self.workers), list(self.visits.names)

    def sneak(self) -> None:
        self.workers.put("sneaked", Worker("sneaked"))


@pytest.fixture
async def agent(autojump_clock):
    """The only server, which has the worker "a"."""
    async with open_cluster(Staff, servers=1, clients=0) as cluster:
        await cluster.nodes["s1"].do(Staff.hire, Worker("a"))
        yield cluster.nodes["s1"]


async def test_a_trigger_is_part_of_its_command(agent, autojump_clock):
    """The refusal of a reaction undoes the command."""
    with pytest.raises(Refused, match="not this one"):
        await agent.do(Staff.hire, Worker("refused"))
    assert (["a"], ["a"]) == await agent.read(Staff.names)


async def test_a_fault_in_a_command_changes_nothing_and_stops_no_server(agent, autojump_clock):
    """What it had done is undone, and the next one is applied."""
    with pytest.raises(KeyError):
        await agent.do(Staff.hire, Worker("faulty"))
    await agent.do(Staff.hire, Worker("b"))
    assert (["a", "b"], ["a", "b"]) == await agent.read(Staff.names)


async def test_infinitely_recursive_triggers_fail_only_their_command(agent, autojump_clock):
    """Otherwise all servers would stop at this entry, also after a restart."""
    with pytest.raises(RuntimeError, match="caused each other"):
        await agent.do(Staff.hire, Worker("endless"))
    assert (["a"], ["a"]) == await agent.read(Staff.names)


async def test_tables_change_only_in_log_entries(agent, autojump_clock):
    """A query that writes would make its replica differ from the others."""
    with pytest.raises(TypeError, match=r"replica\.do"):
        await agent.read(Staff.sneak)
    assert (["a"], ["a"]) == await agent.read(Staff.names)


async def test_rows_and_arguments_may_be_dataclasses(agent, autojump_clock):
    """They are arguments and results, too."""
    assert Worker("b") == await agent.do(Staff.hire, Worker("b"))


async def coroutine(_self):
    pass


def generator(_self):
    yield


async def async_generator(_self):
    yield


@pytest.mark.parametrize("reaction", [coroutine, generator, async_generator])
async def test_a_trigger_that_would_never_run_is_refused(autojump_clock, reaction):
    """Commands would succeed, and leave the two parts inconsistent."""
    kind = make_class("Lazy", [], bases=(Staff,), class_body={"_on_hired": reaction})
    with pytest.raises(ConfigError, match=r"Lazy\._on_hired would never run"):
        async with open_cluster(kind, servers=1, clients=0):
            pass
