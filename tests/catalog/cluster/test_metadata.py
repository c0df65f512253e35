"""Tests of the metadata that agents publish by gossip."""

from __future__ import annotations

from importlib.metadata import version

import pytest
from attrs import evolve

from catalog._agent.reconcile import node_of
from catalog._cluster.agent_info import Member, MemberHealth, Role
from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._registry.services.values import Node
from catalog.errors import ProtocolError
from catalog.operator import Membership
from rumor.wire import encode_meta


@pytest.mark.parametrize(
    "metadata",
    [
        AgentMetadata(Role.CLIENT, "dc1"),
        AgentMetadata(Role.CLIENT, "dc1", {"role": "db", "+": ""}, cluster_id="5d41402abc4b2a76"),
        AgentMetadata(Role.SERVER, "dc2", {"rack": "r1"}, 3, "5d41402abc4b2a76", "digest", True),
        AgentMetadata(Role.SERVER, "dc1", kind="object", version="0.11.0"),
    ],
)
def test_metadata_round_trips(metadata):
    """Reading inverts writing, and the user's keys never clash with ours."""
    assert metadata == AgentMetadata.from_meta(metadata.to_meta())


@pytest.mark.parametrize(
    "meta",
    [
        {},
        {"role": "server"},
        {"role": "king", "dc": "d"},
        {"role": "server", "dc": "d", "expect": "x"},
    ],
)
def test_foreign_metadata_is_refused(meta):
    """Not every member of a gossip cluster is an agent."""
    with pytest.raises(ProtocolError):
        AgentMetadata.from_meta(meta)


def test_a_known_agent_converts_to_a_member_and_a_node():
    """The metadata yields a member for users, and a node in the catalog."""
    said = AgentMetadata(Role.SERVER, "dc2", {"rack": "r1"})
    known = KnownAgent("a", ("10.0.0.1", 8300), MemberHealth.SUSPECT, said)

    assert known.to_member() == Member(
        "a", "10.0.0.1:8300", Role.SERVER, "dc2", MemberHealth.SUSPECT, {"rack": "r1"}
    )
    assert node_of(known) == Node("a", "10.0.0.1", {"rack": "r1"}, Role.SERVER, "dc2")
    assert known.alive
    assert known.server


def test_the_version_is_left_out_of_metadata_that_is_full():
    """Otherwise an agent that runs with 0.11 could not be upgraded."""
    full = AgentMetadata(Role.CLIENT, "dc1", {"key": "x" * 483})
    assert 512 - len(encode_meta(full.to_meta())) < len("0.11.0")
    assert full.to_meta() == evolve(full, version="0.11.0").to_meta()


async def test_a_version_that_is_not_published_is_unknown(agents, eventually, monkeypatch):
    """A member publishes none if its metadata is full."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    monkeypatch.setattr("catalog._cluster.membership.shown_release", str)
    await agents.start("c1", join=[server.address])

    async def knows_both():
        versions = await server.call(Membership.versions)
        return {"c1": "unknown", "s1": version("quorumkit")} == versions

    await eventually(knows_both)
