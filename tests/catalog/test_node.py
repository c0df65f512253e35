"""A node with features of its own: their requests, parts and middleware."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from typing import Any

import attrs
import pytest
import trio
from attrs import frozen
from trio.testing import assert_checkpoints

from catalog import (
    AccessConfig,
    AgentConfig,
    ConfigError,
    Feature,
    ProtocolError,
    RunningNode,
    RunningServer,
    aio,
    blocking,
    connect_node,
    open_catalog,
    open_node,
)
from catalog.members import Metrics, Reload
from catalog.extend import Answerer, Gauge, Part, Request, answers, request
from catalog.rpc.codec import unpacked
from catalog.testing import open_cluster


@request(Answerer.AGENT)
@frozen
class Greet(Request[str]):
    """Return a greeting of the node."""

    name: str


@request(Answerer.LEADER)
@frozen
class WhoLeads(Request[str]):
    """Return the name of the leader."""


class Greeter(Part):
    """Answers `Greet`, and notes what the node does with it."""

    def __init__(self, node: RunningNode) -> None:
        self.steps: list[str] = []
        self._name = node.name
        node.enter(self._opened())

    @contextmanager
    def _opened(self):
        yield
        self.steps.append("closed")

    @answers(Greet)
    async def greet(self, request: Greet) -> str:
        return f"{self._name} greets {request.name}"

    async def run(self) -> None:
        self.steps.append("started")
        try:
            await trio.sleep_forever()
        finally:
            self.steps.append("cancelled")

    async def leave(self) -> None:
        self.steps.append("left")

    def gauges(self):
        return [Gauge("steps", "Steps so far.", len(self.steps))]


class Leading(Part):
    """Answers `WhoLeads`."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server

    @answers(WhoLeads)
    async def name(self, _request: WhoLeads) -> str:
        self._server.check_leader()
        return self._server.node.name


GREETINGS = Feature(
    "greetings", requests=[Greet, WhoLeads], on_agent=[Greeter], on_server=[Leading]
)


def wrapping(name: str) -> Feature:
    """Return a feature whose middleware puts its name around each greeting."""

    class Wrapper(Part):
        def middleware(self, kind, route):
            async def wrapped(request):
                return f"{name}({unpacked(await route(request))})"

            return wrapped if kind is Greet else route

    return Feature(name, on_agent=[lambda _node: Wrapper()])


def server(**settings: Any) -> AgentConfig:
    """Return the settings of a cluster of one server."""
    return attrs.evolve(AgentConfig.dev(bind="127.0.0.1:0"), name="s", **settings)


async def test_requests_reach_the_parts_that_answer_them():
    """A member answers what concerns itself, and forwards the rest; a client needs no feature."""
    async with open_node(server(), GREETINGS) as leader:
        config = AgentConfig("m", bind="127.0.0.1:0", join=[leader.address])
        async with open_node(config, GREETINGS) as member, connect_node(member.address) as client:
            assert "s" == await member.wait_leader()
            assert "m greets ann" == await client.ask(Greet("ann"))
            assert "s" == await client.ask(WhoLeads())


async def test_each_node_has_its_own_table_of_requests():
    """Another node in the same process does not teach it a request."""
    async with (
        open_node(server(), GREETINGS),
        open_node(server()) as bare,
        connect_node(bare.address) as client,
    ):
        with pytest.raises(ProtocolError, match="open the agent and all servers with the feature"):
            await client.ask(Greet("ann"))


async def test_a_part_runs_as_long_as_its_node():
    """What it has entered is closed after its tasks have ended."""
    async with open_node(server(), GREETINGS) as node:
        steps = node.part(Greeter).steps
        assert 'catalog_steps{agent="s"} 1.0' in await node.ask(Metrics())
        await node.wait_leader()
        await node.leave()

    assert ["started", "left", "cancelled", "closed"] == steps


async def test_the_middleware_of_the_first_feature_is_outermost():
    """It sees the request first, and the result last."""
    async with open_node(server(), wrapping("a"), GREETINGS, wrapping("b")) as node:
        assert "a(b(s greets ann))" == await node.ask(Greet("ann"))


async def test_the_leader_does_the_work_of_a_feature():
    """The work gets the server, and runs without a call."""
    done = trio.Event()

    async def work(leader: RunningServer) -> float:
        assert ["s"] == [one.name for one in await leader.members()]
        done.set()
        return 60.0

    async with open_node(server(), Feature("work", on_leader=[work])):
        await done.wait()


async def test_a_fault_in_the_work_of_the_leader_is_logged_and_ends_no_server(monkeypatch, caplog):
    """The work is repeated; it may return nothing."""
    monkeypatch.setattr("catalog.node.server.FAULT_SECONDS", 0.01)
    faults, done = [KeyError("a mistake")], trio.Event()

    async def work(_leader: RunningServer) -> None:
        if faults:
            raise faults.pop()
        done.set()

    async with open_node(server(), Feature("work", on_leader=[work])) as node:
        await done.wait()
        assert "s" == await node.wait_leader()

    assert ["a mistake"] == [one.exc_info[1].args[0] for one in caplog.records if one.exc_info]


async def test_a_feature_runs_beside_the_standard_registry():
    """Both use one port."""
    async with open_catalog(server(), GREETINGS) as agent:
        await agent.put("key", b"value")
        assert "s greets ann" == await agent.ask(Greet("ann"))


OTHER_GREET = attrs.make_class("Greet", [], bases=(Request,), frozen=True)


@pytest.mark.parametrize(
    ("features", "text"),
    [
        ([GREETINGS, GREETINGS], "two features are named 'greetings'"),
        ([GREETINGS, Feature("other", requests=[OTHER_GREET])], "both have a request Greet"),
        ([Feature("greetings", on_agent=[Greeter])], "answers Greet, which no feature declares"),
        ([Feature("early", on_agent=[lambda node: node.part(Greeter)])], "has no part Greeter"),
    ],
)
async def test_features_that_do_not_fit_are_refused(features, text):
    """The error says what to change."""
    with pytest.raises(ConfigError, match=text):
        async with open_node(server(), *features):
            pass


@pytest.mark.parametrize("name", ["acme:gpus", "gpus,disks"])
def test_a_name_that_gossip_cannot_carry_is_refused(name):
    """The other servers would ignore this one, or take it to have other features."""
    with pytest.raises(ConfigError, match="cannot contain"):
        Feature(name)


async def test_a_request_that_never_waits_is_a_checkpoint(autojump_clock):
    """A loop of such requests does not block the node, whether they succeed or fail."""
    async with open_cluster(GREETINGS, servers=1) as cluster:
        node = await cluster.leader()
        with assert_checkpoints():
            await node.ask(Greet("ann"))
        with assert_checkpoints(), pytest.raises(ValueError, match="no configuration file"):
            await node.ask(Reload())
        with trio.CancelScope() as scope:
            scope.cancel()
            await node.ask(Greet("ann"))

    assert scope.cancelled_caught


async def test_access_control_without_a_guard_is_refused():
    """Otherwise the node would answer everybody, although its settings forbid that."""
    with pytest.raises(ConfigError, match="no feature enforces it"):
        async with open_node(server(acl=AccessConfig(enabled=True)), GREETINGS):
            pass


@pytest.mark.parametrize("module", [aio, blocking])
def test_type_checkers_know_the_result_of_a_command_outside_trio(module):
    """It is the type in the brackets of its class."""
    assert {"command": "Command[T]", "return": "T"} == module.Registry.do.__annotations__


def test_threads_and_asyncio_have_the_same_methods():
    """A thread runs the node, and asyncio connects to it."""

    async def greet(address: str) -> str:
        async with aio.connect_node(address) as client:
            return await client.ask(Greet("ann"))

    with blocking.open_node(server(), GREETINGS) as node:
        assert "s" == node.wait_leader()
        assert "s greets ann" == asyncio.run(greet(node.address))
