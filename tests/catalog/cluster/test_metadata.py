"""Tests of the metadata that agents publish by gossip."""

from __future__ import annotations

import pytest

from catalog._cluster.agent_info import Member, MemberHealth, Role
from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._node.reconcile import node_of
from catalog._registry.services.values import Node
from catalog.errors import ProtocolError


@pytest.mark.parametrize(
    "metadata",
    [
        AgentMetadata(Role.CLIENT, "dc1"),
        AgentMetadata(Role.CLIENT, "dc1", {"role": "db", "+": ""}, cluster_id="5d41402abc4b2a76"),
        AgentMetadata(Role.SERVER, "dc2", {"rack": "r1"}, 3, "5d41402abc4b2a76", "digest", True),
        AgentMetadata(Role.SERVER, "dc1", kind="object"),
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
