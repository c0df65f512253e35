"""Names and IDs are found in any case, but those of agents stay apart."""

from __future__ import annotations

import pytest

from catalog.extend import MemberHealth
from catalog.registry.services.checks import Status
from catalog.features.services.commands import (
    DeregisterNode,
    DeregisterService,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.node.reconcile import MemberView, reconcile
from catalog.registry.services.values import Node, Service
from tests.catalog.stores import Registry, tables_of, undone, write


def test_agents_and_their_services_may_differ_in_case_alone() -> None:
    """Gossip and the agent count them as two, so the catalog must not drop one of them."""
    registry = Registry()
    write(registry, RegisterNode(Node("A", "", id="1")), RegisterNode(Node("a", "", id="2")))
    write(registry, SetNodeHealth("A", Status.PASSING))
    write(registry, *(RegisterService("A", Service(name)) for name in ("Web", "web")))
    write(registry, DeregisterNode("a"))

    assert [("A", "Web"), ("A", "web")] == [one.key for one in registry.lookup("WEB").instances]


def test_other_spellings_are_found_after_an_undo_and_in_a_snapshot() -> None:
    """Otherwise replicas would apply the same command differently."""
    registry = Registry()
    write(registry, RegisterNode(Node("Host", "")), RegisterService("host", Service("Web")))
    write(registry, undone(DeregisterNode("HOST")))
    copy = registry.copy()
    for one in (registry, copy):
        write(one, RegisterService("HOST", Service("WEB", port=80)))

    assert [("Host", "Web")] == [one.key for one in copy.lookup("web").instances]
    assert tables_of(registry) == tables_of(copy)


def test_a_repeated_removal_spares_the_other_service_of_an_agent() -> None:
    """An agent repeats a command whose answer was lost."""
    registry = Registry()
    write(registry, RegisterNode(Node("n", "")), SetNodeHealth("n", Status.PASSING))
    write(registry, *(RegisterService("n", Service(name)) for name in ("Web", "web")))
    for _ in range(2):
        write(registry, DeregisterService("n", "web"))

    assert [("n", "Web")] == [one.key for one in registry.lookup("web").instances]


@pytest.mark.parametrize("was_agent", [True, False])
def test_an_agent_gets_a_node_with_its_own_spelling(was_agent: bool) -> None:
    """The leader has nothing more to write then, also while gossip remembers an earlier name."""
    registry, old = Registry(), Node("Host", "", id="1" if was_agent else "")
    members = {"host": MemberView(Node("host", "", id="1"))}
    write(registry, RegisterNode(old))
    if was_agent:
        write(registry, SetNodeHealth("Host", Status.PASSING))
        members["Host"] = MemberView(old, MemberHealth.FAILED)

    def commands():
        return reconcile({one.node.name: one for one in registry.nodes()}, members, leader="s")

    write(registry, *commands())

    assert () == commands()
    left = ["host"] if was_agent else ["Host", "host"]  # the failed agent has the same ID
    assert left == [one.node.name for one in registry.nodes()]
