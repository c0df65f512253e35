"""A server that lacks a command of the cluster, or its access control, gets no vote."""

from __future__ import annotations

import subprocess
import sys

import pytest
import trio
from attrs import Factory, define, evolve

import quorum
from catalog import AccessConfig, AgentConfig, BaseRegistry
from catalog.operator import Operator
from catalog.testing import Cluster, open_cluster
from catalog.testing._cluster import Configure
from quorum.batteries import Table


@define
class Books(BaseRegistry):
    """The older release."""

    books: Table[str, int] = Factory(Table)


@define
class Films(Books):
    """The newer release."""

    films: Table[str, int] = Factory(Table)


@define
class Songs(BaseRegistry):
    """Another class."""

    @quorum.command
    def sing(self) -> None:
        """Change nothing."""


async def servers_after_a_while(cluster: Cluster) -> tuple[str, ...]:
    """Give the autopilot time, and return the voters and learners."""
    await trio.sleep(8)
    return (await cluster.leader()).raft.statistics().members.everyone


@pytest.mark.long
async def test_a_new_server_reports_missing_commands_and_is_admitted_once_it_has_them(
    autojump_clock,
):
    """It needs each command of the voters, whether its class is older or another one."""
    async with open_cluster(Films, servers=1, clients=0) as cluster:
        await servers_after_a_while(cluster)
        for kind, lacks in (
            (Songs, "s4 lacks the command 'books.clear' and 5 more"),
            (Books, "s4 lacks the command 'films.clear' and 2 more"),
        ):
            node = await cluster.start("s4", kind)
            assert "s4" not in await servers_after_a_while(cluster)
            assert lacks in (await node.info())["state"]
            await cluster.crash("s4")

        await cluster.start("s4", Films)
        assert "s4" in await servers_after_a_while(cluster)


@pytest.mark.long
async def test_a_server_that_left_does_not_return_below_the_active_version(autojump_clock, caplog):
    """It has its data and asks for no admission, so the leader's log names what it lacks."""
    async with open_cluster(Books, clients=0) as cluster:
        await cluster.nodes["s3"].leave()
        for name in ("s1", "s2"):
            await cluster.crash(name)
            await cluster.start(name, Films)
        assert "s3" not in await servers_after_a_while(cluster)

        await cluster.start("s3")

        assert "s3" not in await servers_after_a_while(cluster)
        assert "s3 lacks the command 'films.clear'" in caplog.text


@pytest.mark.long
async def test_an_old_server_is_admitted_while_a_voter_has_its_release(autojump_clock):
    """A rollout can be undone by replacing servers."""
    async with open_cluster(Books, clients=0) as cluster:
        for name in ("s1", "s2"):
            await cluster.crash(name)
            await cluster.start(name, Films)
        await cluster.start("s4", Books)

        assert "s4" in await servers_after_a_while(cluster)


def protecting(*names: str) -> Configure:
    """Return a function that enables access control on these nodes."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root")

    def configure(config: AgentConfig) -> AgentConfig:
        return evolve(config, acl=acl) if config.name in names else config

    return configure


@pytest.mark.long
async def test_a_new_server_without_access_control_is_admitted_if_it_checks_tokens(autojump_clock):
    """Any other server would follow its own settings, and answer everybody."""
    async with open_cluster(Books, servers=1, clients=0, configure=protecting("s1")) as cluster:
        await cluster.start("s2")

        assert ("s1", "s2") == await servers_after_a_while(cluster)
        with pytest.raises(ValueError, match="s3 has no access control, unlike s1"):
            await cluster.nodes["s1"].call(Operator.admit, "s3", "registry", checks_tokens=False)


async def test_a_new_server_with_access_control_joins_a_cluster_without(autojump_clock):
    """Access control can be enabled by replacing one server at a time."""
    async with open_cluster(Books, servers=1, clients=0, configure=protecting("s2")) as cluster:
        await cluster.start("s2")

        assert ("s1", "s2") == await servers_after_a_while(cluster)


@pytest.mark.long
async def test_servers_with_and_without_access_control_do_not_bootstrap_together(
    autojump_clock, caplog
):
    """The log says which one to change."""
    with pytest.raises(AssertionError, match="the cluster has not formed"):
        async with open_cluster(Books, servers=2, clients=0, configure=protecting("s1")):
            pass

    assert "s2 has no access control, unlike s1" in caplog.text


RUN_REPLICAS = """
import asyncio, sys, catalog, trio
from quorum.batteries import Counter

config = catalog.AgentConfig.dev(bind="127.0.0.1:0")

async def count(open_replica):
    async with open_replica(config, Counter()) as counter:
        await counter.do(Counter.add, 1)

trio.run(count, catalog.open_replica)
asyncio.run(count(catalog.aio.open_replica))
with catalog.blocking.open_replica(config, Counter()) as counter:
    counter.do(Counter.add, 1)
print(*sys.modules)
"""


@pytest.mark.long
def test_a_running_replica_loads_nothing_of_the_registry():
    line = [sys.executable, "-c", RUN_REPLICAS]
    loaded = subprocess.check_output(line, text=True, timeout=60).split()

    assert {"_cluster"} == {name.split(".")[1] for name in loaded if name.startswith("catalog._")}


@pytest.mark.long
def test_a_client_agent_does_not_load_raft():
    """Loading Raft would take a sixth of the startup time. Only types and sessions are shared."""
    needed = {"quorum._core", "quorum._core.messages"}
    needed |= {
        "quorum._server",
        "quorum._replica.releases",
        "quorum._calls.retry",
        "quorum._calls.session",
    }
    code = "import sys, catalog._agent.open_catalog; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()

    assert needed >= {
        module for module in loaded if module.startswith(("quorum._core", "quorum._server"))
    }
