"""Tests of reconciling the catalog with gossip, by Consul's rules."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog.members import MemberHealth, Role
from catalog.registry.services.checks import Status
from catalog.features.services.commands import (
    DeregisterNode,
    DeregisterService,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.node.reconcile import ALIVE, FAILED, MemberView, reconcile
from catalog.registry.services.values import Node, NodeView, Service
from catalog.store.command import Applied, Command
from catalog.registry.transactions import batches
from catalog.store.write import encode
from quorum.core.messages import Entries
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]
LEADER = MemberView(Node("leader", "10.0.0.1"))
MEMBER = MemberView(Node("n1", "10.0.0.2", {"zone": "a"}))
PASSING = SetNodeHealth("n1", Status.PASSING, "Agent alive and reachable")
CRITICAL = SetNodeHealth("n1", Status.CRITICAL, "Agent not live or unreachable")


@pytest.fixture
def settled(registry: Registry, write: Write) -> Registry:
    """A registry that knows the leader and n1, alive, and a service on n1."""
    write(registry, *do(registry, LEADER, MEMBER), RegisterService("n1", Service("web")))
    return registry


def nodes_of(registry: Registry) -> dict[str, NodeView]:
    """Return the nodes of a registry by name."""
    return {view.node.name: view for view in registry.nodes()}


def do(registry: Registry, *members: MemberView) -> tuple[Command[Any], ...]:
    """Reconcile these members."""
    return reconcile(nodes_of(registry), {one.node.name: one for one in members}, leader="leader")


def with_health(health: MemberHealth, member: MemberView = MEMBER) -> MemberView:
    """Return the member with another health."""
    return MemberView(member.node, health)


def test_a_new_member_is_registered_and_passing(registry: Registry) -> None:
    """An unknown live member is registered as a node with a passing health check."""
    expected = (RegisterNode(Node("n1", "10.0.0.2", {"zone": "a"})), PASSING)

    assert expected == do(registry, MEMBER)


def test_nothing_is_written_when_nothing_changed(settled: Registry) -> None:
    """A pass over a quiet cluster costs no log entry."""
    assert do(settled, LEADER, MEMBER) == ()


def test_a_changed_member_is_described_anew(settled: Registry) -> None:
    """A member with another address is registered again; its health is not rewritten."""
    moved = MemberView(Node("n1", "10.0.0.9"))

    assert (RegisterNode(moved.node),) == do(settled, LEADER, moved)


def test_a_failed_member_turns_critical_and_keeps_its_services(
    settled: Registry, write: Write
) -> None:
    """It is marked critical once. Its services stay, but are unhealthy until it returns."""
    failed = with_health(MemberHealth.FAILED)
    operations = do(settled, LEADER, failed)
    assert operations == (CRITICAL,)

    write(settled, *operations)
    assert settled.lookup("web").instances == ()
    assert len(settled.lookup("web", healthy=False).instances) == 1
    assert do(settled, LEADER, failed) == ()
    assert do(settled, LEADER, MEMBER) == (PASSING,)


def test_an_unknown_failed_member_is_not_registered(registry: Registry) -> None:
    """The catalog does not add a node only to mark it as failed."""
    assert do(registry, with_health(MemberHealth.FAILED)) == ()


def test_a_member_that_left_goes_with_its_services(settled: Registry, write: Write) -> None:
    """The node is deregistered once, together with its services."""
    left = with_health(MemberHealth.LEFT)
    operations = do(settled, LEADER, left)
    assert (DeregisterNode("n1"),) == operations

    write(settled, *operations)
    assert settled.lookup("web", healthy=False).instances == ()
    assert do(settled, LEADER, left) == ()


def test_a_reaped_member_goes(settled: Registry) -> None:
    """A node that gossip has reaped is deregistered."""
    assert (DeregisterNode("n1"),) == do(settled, LEADER)


def test_a_node_from_outside_is_left_alone(settled: Registry, write: Write) -> None:
    """Gossip does not manage a node that has no `serfHealth` check."""
    write(settled, RegisterNode(Node("router", "10.0.0.254")))

    assert do(settled, LEADER, MEMBER) == ()


def test_the_leader_stays_whatever_gossip_says(settled: Registry) -> None:
    """The leader neither deregisters itself nor calls itself failed."""
    for leader in (
        with_health(MemberHealth.LEFT, LEADER),
        with_health(MemberHealth.FAILED, LEADER),
    ):
        assert do(settled, leader, MEMBER) == ()
    assert do(settled, MEMBER) == ()


def test_a_member_that_describes_itself_badly_is_refused() -> None:
    """Each member's metadata is validated separately."""
    with pytest.raises(ValueError, match=r"Node\.meta"):
        MemberView(Node("n1", "10.0.0.1", {"k": "x" * 1000}))


def test_a_server_is_an_instance_of_the_service_of_servers(
    registry: Registry, write: Write
) -> None:
    """It is written once with the server's port, and again after a move or a removal."""
    server = MemberView(Node("n1", "10.0.0.2", role=Role.SERVER), port=8300)
    there = RegisterService("n1", Service("consul", port=8300))
    operations = do(registry, server)
    assert (RegisterNode(server.node), PASSING, there) == operations

    write(registry, *operations)
    assert do(registry, server) == ()
    write(registry, DeregisterService("n1", "consul"))
    assert (there,) == do(registry, server)
    moved = evolve(server, port=8301)
    assert (RegisterService("n1", Service("consul", port=8301)),) == do(registry, moved)


@settings(deadline=None)
@given(
    st.lists(
        st.dictionaries(
            st.sampled_from(["leader", "n1", "n2"]),
            st.tuples(st.sampled_from(["10.0.0.1", "10.0.0.2"]), st.sampled_from(MemberHealth)),
        ),
        max_size=4,
    )
)
def test_reconciling_is_done_in_one_pass(views: list[dict[str, tuple[str, MemberHealth]]]) -> None:
    """After its commands are applied, the catalog matches gossip and needs no further writes."""
    registry = Registry()
    for view in views:
        members = {
            name: MemberView(Node(name, address), health)
            for name, (address, health) in view.items()
        }
        known = {node.node.name for node in registry.nodes()}
        for command in batches(reconcile(nodes_of(registry), members, leader="leader")):
            first = registry.applied + 1
            (answer,) = registry.apply(Entries(first, (1,), (0,), b"\0", (encode(command),)))
            assert answer.ok
        assert reconcile(nodes_of(registry), members, leader="leader") == ()
        for name, member in members.items():
            found = registry.node(name)
            if name == "leader" or member.health.alive:
                assert found is not None
                assert (member.node, ALIVE) == (found.node, found.health)
            elif member.health is MemberHealth.FAILED and name in known:
                assert found is not None
                assert found.health == FAILED
            else:
                assert found is None
