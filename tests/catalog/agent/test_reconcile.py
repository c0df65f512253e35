"""Tests of reconciling the catalog with gossip, by Consul's rules."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog._agent.reconcile import MemberView, Operation, reconcile
from catalog._cluster.agent_info import MemberHealth, Role
from catalog._registry.services.checks import Status
from catalog._registry.services.part import Services
from catalog._registry.services.values import ALIVE, FAILED, Node, Service
from tests.catalog.registry.services.steps import instances, node_names
from tests.catalog.stores import Store

LEADER = MemberView(Node("leader", "10.0.0.1"))
MEMBER = MemberView(Node("n1", "10.0.0.2", {"zone": "a"}))
PASSING = Services.register_agent, MEMBER.node, None
CRITICAL = Services.set_node_health, "n1", Status.CRITICAL, "Agent not live or unreachable"
REMOVED = Services.deregister_node, "n1"


@pytest.fixture
def registry() -> Store:
    """An empty registry."""
    return Store()


@pytest.fixture
def settled(registry: Store) -> Store:
    """A registry that knows the leader and n1, alive, and a service on n1."""
    write(registry, *do(registry, LEADER, MEMBER))
    registry.do(Services.register_service, "n1", Service("web"))
    return registry


def write(registry: Store, *operations: Operation) -> None:
    """Apply operations."""
    for command, *arguments in operations:
        registry.do(command, *arguments)


def do(registry: Store, *members: MemberView) -> tuple[Operation, ...]:
    """Reconcile these members."""
    nodes = {view.node.name: view for view in registry.read(Services.nodes).value}
    gone, living = reconcile(
        nodes, {member.node.name: member for member in members}, leader="leader"
    )
    return (*gone, *living)


def with_health(health: MemberHealth, member: MemberView = MEMBER) -> MemberView:
    """Return the member with another health."""
    return MemberView(member.node, health)


def test_a_new_member_is_registered_and_passing(registry: Store) -> None:
    """An unknown live member is registered as a node with a passing health check."""
    write(registry, *do(registry, MEMBER))
    view = registry.read(Services.node, "n1").value

    assert (MEMBER.node, ALIVE) == (view.node, view.health)


def test_nothing_is_written_when_nothing_changed(settled: Store) -> None:
    """A pass over a quiet cluster costs no log entry."""
    assert do(settled, LEADER, MEMBER) == ()


def test_a_changed_member_is_registered_again(settled: Store) -> None:
    """A member with another address is registered again; its health is not rewritten."""
    moved = MemberView(Node("n1", "10.0.0.9"))

    write(settled, *do(settled, LEADER, moved))
    view = settled.read(Services.node, "n1").value

    assert (moved.node, 2) == (view.node, view.health.modify_index)


def test_a_failed_member_turns_critical_and_keeps_its_services(settled: Store) -> None:
    """It is marked critical once. Its services stay, but are unhealthy until it returns."""
    failed = with_health(MemberHealth.FAILED)
    operations = do(settled, LEADER, failed)
    assert operations == (CRITICAL,)

    write(settled, *operations)
    assert [False] == [instance.healthy for instance in instances(settled, "web")]
    assert do(settled, LEADER, failed) == ()
    assert do(settled, LEADER, MEMBER) == (PASSING,)


def test_an_unknown_failed_member_is_not_registered(registry: Store) -> None:
    """The catalog does not add a node only to mark it as failed."""
    assert do(registry, with_health(MemberHealth.FAILED)) == ()


def test_a_member_that_left_is_deregistered_with_its_services(settled: Store) -> None:
    """The node is deregistered once, together with its services."""
    left = with_health(MemberHealth.LEFT)
    operations = do(settled, LEADER, left)
    assert (REMOVED,) == operations

    write(settled, *operations)
    assert instances(settled, "web") == ()
    assert do(settled, LEADER, left) == ()


def test_a_reaped_member_is_deregistered(settled: Store) -> None:
    """A node that gossip has reaped is deregistered."""
    assert (REMOVED,) == do(settled, LEADER)


def test_an_external_node_is_left_alone(settled: Store) -> None:
    """Gossip does not manage a node that has no `serfHealth` check."""
    settled.do(Services.register_node, Node("router", "10.0.0.254"))

    assert do(settled, LEADER, MEMBER) == ()


def test_the_leader_stays_whatever_gossip_says(settled: Store) -> None:
    """The leader neither deregisters itself nor calls itself failed."""
    for leader in (
        with_health(MemberHealth.LEFT, LEADER),
        with_health(MemberHealth.FAILED, LEADER),
    ):
        assert do(settled, leader, MEMBER) == ()
    assert do(settled, MEMBER) == ()


def test_a_member_with_invalid_metadata_is_refused() -> None:
    """Each member's metadata is validated separately."""
    with pytest.raises(ValueError, match=r"Node\.meta"):
        MemberView(Node("n1", "10.0.0.1", {"k": "x" * 1000}))


def test_a_server_is_registered_in_the_consul_service(registry: Store) -> None:
    """It is written once with the server's port, and again after a move or a removal."""
    server = MemberView(Node("n1", "10.0.0.2", role=Role.SERVER), port=8300)
    there = Services.register_agent, server.node, Service("consul", port=8300)
    operations = do(registry, server)
    assert (there,) == operations

    write(registry, *operations)
    assert do(registry, server) == ()
    registry.do(Services.deregister_service, "n1", "consul")
    assert (there,) == do(registry, server)
    moved = evolve(server, port=8301)
    write(registry, *do(registry, moved))
    assert [8301] == [instance.service.port for instance in instances(registry, "consul")]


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
    registry = Store()
    for view in views:
        members = {
            name: MemberView(Node(name, address), health)
            for name, (address, health) in view.items()
        }
        known = node_names(registry)
        write(registry, *do(registry, *members.values()))
        assert do(registry, *members.values()) == ()
        for name, member in members.items():
            found = registry.read(Services.node, name).value
            if name == "leader" or member.health.alive:
                assert found is not None
                assert (member.node, ALIVE) == (found.node, found.health)
            elif member.health is MemberHealth.FAILED and name in known:
                assert found is not None
                assert found.health == FAILED
            else:
                assert found is None
