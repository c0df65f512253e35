"""Names and IDs are found in any case, but those of agents stay apart."""

from __future__ import annotations

from catalog.features.services.checks import Status
from catalog.features.services.commands import (
    DeregisterNode,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.features.services.values import Node, Service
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
