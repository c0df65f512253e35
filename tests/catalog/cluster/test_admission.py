"""A server that lacks a feature of the cluster, or its access control, gets no vote."""

from __future__ import annotations

import subprocess
import sys

import pytest
import trio
from attrs import evolve, frozen

from catalog import AccessConfig, AgentConfig, Feature, Table
from catalog.features.acl import ACL
from catalog.testing import Cluster, open_cluster
from catalog.testing.cluster import Configure


@frozen
class Row:
    """A row."""

    name: str


BOOKS = Feature("books", [Table("books", Row, "name")])
FILMS = Feature("films", [Table("films", Row, "name")], version=2)


async def servers_after_a_while(cluster: Cluster) -> tuple[str, ...]:
    """Give the autopilot time, and return the voters and learners."""
    await trio.sleep(8)
    return (await cluster.leader()).raft.statistics().members.everyone


async def test_a_new_server_says_what_it_lacks_and_is_admitted_with_it(autojump_clock):
    """It needs each feature, and in the active version."""
    async with open_cluster(BOOKS, FILMS, servers=1, clients=0) as cluster:
        await servers_after_a_while(cluster)
        for features, lacks in (
            ([BOOKS], "s4 lacks the feature 'films'"),
            ([BOOKS, evolve(FILMS, version=1)], "s4 lacks version 2 of the feature 'films'"),
        ):
            node = await cluster.start("s4", *features)
            assert "s4" not in await servers_after_a_while(cluster)
            assert lacks in (await node.info())["state"]
            await cluster.crash("s4")

        await cluster.start("s4", BOOKS, FILMS)
        assert "s4" in await servers_after_a_while(cluster)


async def test_a_server_that_left_does_not_return_below_the_active_version(autojump_clock, caplog):
    """It has its data and asks for no admission, so the leader's log names what it lacks."""
    async with open_cluster(evolve(FILMS, version=1), clients=0) as cluster:
        await cluster.nodes["s3"].leave()
        for name in ("s1", "s2"):
            await cluster.crash(name)
            await cluster.start(name, FILMS)
        assert "s3" not in await servers_after_a_while(cluster)

        await cluster.start("s3")

        assert "s3" not in await servers_after_a_while(cluster)
        assert "s3 lacks version 2 of the feature 'films'" in caplog.text


def protecting(*names: str) -> Configure:
    """Return a function that enables access control on these nodes."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root")

    def configure(config: AgentConfig) -> AgentConfig:
        return evolve(config, acl=acl) if config.name in names else config

    return configure


async def test_a_new_server_without_access_control_gets_no_data(autojump_clock):
    """It would answer stale reads without a token."""
    async with open_cluster(ACL, servers=1, clients=0, configure=protecting("s1", "s3")) as cluster:
        node = await cluster.start("s2")
        await cluster.start("s3")

        assert ("s1", "s3") == await servers_after_a_while(cluster)
        assert node.server is None
        assert "s2 has no access control, unlike s1" in (await node.info())["state"]


async def test_a_new_server_with_access_control_joins_a_cluster_without(autojump_clock):
    """So it can be enabled by replacing one server after the other."""
    async with open_cluster(ACL, servers=1, clients=0, configure=protecting("s2")) as cluster:
        await cluster.start("s2")

        assert ("s1", "s2") == await servers_after_a_while(cluster)


@pytest.mark.long
async def test_servers_with_and_without_access_control_found_no_cluster(autojump_clock, caplog):
    """The log says which one to change."""
    with pytest.raises(AssertionError, match="the cluster has not formed"):
        async with open_cluster(ACL, servers=2, clients=0, configure=protecting("s1")):
            pass

    assert "s2 has no access control, unlike s1" in caplog.text


@pytest.mark.long
def test_forming_a_cluster_needs_neither_the_store_nor_a_feature():
    """So it works for any state machine."""
    code = "import sys, catalog.node.replicated; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()

    assert [] == [one for one in loaded if one.startswith(("catalog.store", "catalog.features"))]


@pytest.mark.long
def test_a_client_agent_does_not_load_raft():
    """That would be a sixth of the time of its start. It shares types and sessions with it."""
    needed = {"quorum.core", "quorum.core.messages"}
    needed |= {"quorum.trio", "quorum.calls.releases", "quorum.calls.retry", "quorum.calls.session"}
    code = "import sys, catalog.standard; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()

    assert needed >= {one for one in loaded if one.startswith(("quorum.core", "quorum.trio"))}
