"""An application adds to its agent: offered methods, gauges, and work for the leader."""

from __future__ import annotations

import asyncio
from typing import Any

import attrs
import pytest
import trio
from trio.testing import assert_checkpoints

import catalog
from catalog import (
    AccessConfig,
    Agent,
    AgentConfig,
    BaseRegistry,
    Caller,
    ConfigError,
    Denied,
    ProtocolError,
    Registry,
    connect,
    offered,
    open_catalog,
)
from catalog._agent.statistics import Gauge
from catalog.operator import AgentControl
from catalog.testing import open_cluster
from tests.catalog.jobs import Jobs


@attrs.frozen
class Greeter:
    name: str

    @offered()
    async def greet(self, _caller: Caller, name: str) -> str:
        return f"{self.name} greets {name}"


def server(**settings: Any) -> AgentConfig:
    """Return the settings of a cluster of one server."""
    return attrs.evolve(AgentConfig.dev(bind="127.0.0.1:0"), name="s", **settings)


async def test_requests_reach_the_parts_that_answer_them():
    """A member answers what concerns itself, and the servers answer the rest."""
    async with open_catalog(server(), Jobs()) as leader:
        config = AgentConfig("m", bind="127.0.0.1:0", join=[leader.address])
        async with open_catalog(config, Jobs()) as member, connect(member.address, Jobs) as client:
            member.node.offers.add(Greeter(member.name))
            assert "s" == await member.wait_leader()
            assert "m greets ann" == await client.call(Greeter.greet, "ann")
            assert 1 == await client.do(Jobs.add)


async def test_each_node_has_its_own_table_of_requests():
    """Another agent in the same process does not teach it a method."""
    async with (
        open_catalog(server()) as other,
        open_catalog(server(), BaseRegistry()) as bare,
        connect(bare.address) as client,
    ):
        other.node.offers.add(Greeter("other"))
        with pytest.raises(ProtocolError, match=r"does not offer Greeter\.greet"):
            await client.call(Greeter.greet, "ann")
        with pytest.raises(ProtocolError, match=r"does not offer Lookups\.lookup"):
            await bare.lookup("web")


async def test_a_part_runs_as_long_as_its_node():
    """An application's task ends with the agent, and its gauges are among the metrics."""
    steps = []

    async def run(task_status):
        try:
            steps.append("started")
            task_status.started()
            await trio.sleep_forever()
        finally:
            steps.append("cancelled")

    async with open_catalog(server(), Jobs()) as agent:
        await agent.nursery.start(run)
        agent.node.gauges.append(lambda: [Gauge("steps", "Steps so far.", len(steps))])
        assert 'catalog_steps{agent="s"} 1.0' in await agent.call(AgentControl.metrics)

    assert ["started", "cancelled"] == steps


async def test_leader_tasks_run_on_the_leader():
    """The work runs without a call, and needs no token."""
    done = trio.Event()

    async def work(leader: Agent) -> float:
        await leader.do(Jobs.add)
        done.set()
        return 60.0

    config = server(acl=AccessConfig(enabled=True, default_policy="deny"))
    async with open_catalog(config, Jobs(), on_leader=[work]) as agent:
        await done.wait()
        with pytest.raises(Denied):
            await agent.do(Jobs.add)


async def test_an_error_in_a_leader_task_is_logged_and_stops_no_server(monkeypatch, caplog):
    """The work is repeated; it may return nothing."""
    monkeypatch.setattr("catalog._agent.raft_server.FAULT_SECONDS", 0.01)
    faults, done = [KeyError("a mistake")], trio.Event()

    async def work(_leader: Agent) -> None:
        if faults:
            raise faults.pop()
        done.set()

    async with open_catalog(server(), Jobs(), on_leader=[work]) as agent:
        await done.wait()
        assert "s" == await agent.wait_leader()

    assert ["a mistake"] == [
        record.exc_info[1].args[0] for record in caplog.records if record.exc_info
    ]


async def test_a_feature_runs_beside_the_standard_registry():
    """Both use one port."""
    async with open_catalog(server()) as agent:
        agent.node.offers.add(Greeter("s"))
        await agent.put("key", b"value")
        assert "s greets ann" == await agent.call(Greeter.greet, "ann")


@pytest.mark.parametrize("registry", [Registry, object()])
async def test_a_registry_without_the_base_class_is_refused(registry):
    """It would answer everybody, even if the settings enable access control."""
    with pytest.raises(ConfigError, match="a new instance of a subclass of BaseRegistry"):
        async with open_catalog(server(), registry):
            pass


async def test_the_first_call_waits_until_access_control_is_in_force():
    """It is neither denied for a token that is still being written, nor allowed without one."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root")
    async with open_catalog(server(acl=acl), Jobs()) as agent:
        assert 1 == await agent.with_token("root").do(Jobs.add)
    async with open_catalog(server(acl=acl), Jobs()) as agent, connect(agent.address, Jobs) as user:
        with pytest.raises(Denied, match="lacks"):
            await user.read_stale(Jobs.count)


async def test_a_request_that_never_waits_is_a_trio_checkpoint(autojump_clock):
    """A loop of such requests does not block the node, whether they succeed or fail."""
    async with open_cluster(Jobs, servers=1) as cluster:
        agent = await cluster.leader()
        agent.node.offers.add(Greeter("s"))
        with assert_checkpoints():
            await agent.call(Greeter.greet, "ann")
        with assert_checkpoints(), pytest.raises(ValueError, match="no configuration file"):
            await agent.call(AgentControl.reload)
        with assert_checkpoints():
            await agent.read_stale(Jobs.count)
        with trio.CancelScope() as scope:
            scope.cancel()
            await agent.call(Greeter.greet, "ann")

    assert scope.cancelled_caught


def test_threads_and_asyncio_have_the_same_methods():
    """A thread runs the agent, and asyncio connects to it."""

    async def add(address: str) -> int:
        async with catalog.aio.connect(address, Jobs) as client:
            return await client.do(Jobs.add)

    with catalog.blocking.open_catalog(server(), Jobs()) as agent:
        assert "s" == agent.wait_leader()
        assert 1 == asyncio.run(add(agent.address))


@pytest.mark.parametrize("module", ["aio", "blocking"])
def test_type_checkers_know_the_result_of_a_command_outside_trio(module):
    """It is that of the command's method."""
    assert "T" == getattr(catalog, module).Catalog.do.__annotations__["return"]
