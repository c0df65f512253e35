"""Tests of the commands that make the catalog agree: separate checks, maintenance, edited tags."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from catalog.members import Role
from catalog.node.local.difference import difference as compare
from catalog.node.local.difference import stored_after
from catalog.node.local.registrations import LocalState
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterService,
    RegisterCheck,
    RegisterService,
    SetCheck,
)
from catalog.registry.services.values import CheckState, Node, Service
from catalog.store.command import Applied
from tests.catalog.features.local.comparison import difference
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]
WEB = Service("web", checks=[TtlCheck(10, id="c")])


@pytest.fixture
def local() -> LocalState:
    """An agent with a service, a separately registered check of it, and a node check."""
    local = LocalState(Node("n1", "10.0.0.1"))
    local.register(WEB, now=0.0)
    local.register_check(TtlCheck(10, id="extra"), "web", now=0.0)
    local.register_check(TtlCheck(10, id="disk", status=Status.PASSING), "", now=0.0)
    return local


@pytest.fixture
def synced(local: LocalState, registry: Registry, write: Write) -> Registry:
    """A registry that has all that the agent has."""
    write(registry, *difference(local, None))
    return registry


def test_separate_checks_are_registered_with_their_owners(
    local: LocalState, synced: Registry
) -> None:
    """A check belongs to a service or to the node; afterwards nothing differs."""
    (instance,) = synced.lookup("web", healthy=False).instances

    assert ["c", "extra"] == [state.id for state in instance.checks]
    assert ["disk"] == [state.id for state in instance.node_checks]
    assert difference(local, synced.node("n1")) == ()


def test_maintenance_is_a_critical_check(local: LocalState, synced: Registry, write: Write) -> None:
    """It says why, takes the service out of use, and leaves no trace when it is over."""
    before = synced.node("n1")
    local.maintain("web", "new disk")
    local.maintain("", "")
    write(synced, *difference(local, synced.node("n1")))
    (instance,) = synced.lookup("web", healthy=False).instances
    assert Status.CRITICAL is instance.status
    found = {state.id: state.notes for state in instance.all_checks}
    assert "new disk" == found["_service_maintenance:web"]
    assert "no reason" in found["_node_maintenance"]

    local.maintain("web", None)
    local.maintain("", None)
    assert (
        DeregisterCheck("n1", "_node_maintenance"),
        DeregisterCheck("n1", "_service_maintenance:web"),
    ) == difference(local, synced.node("n1"))
    write(synced, *difference(local, synced.node("n1")))
    assert before.checks == synced.node("n1").checks


def test_checks_that_only_the_catalog_has_are_removed(
    local: LocalState, synced: Registry, write: Write
) -> None:
    """Checks that other clients added to this node or its services are removed."""
    write(
        synced,
        RegisterCheck("n1", CheckState("ghost", Status.CRITICAL)),
        RegisterCheck("n1", CheckState("spook", Status.CRITICAL), "web"),
    )

    assert (
        DeregisterCheck("n1", "ghost"),
        DeregisterCheck("n1", "spook"),
    ) == difference(local, synced.node("n1"))


def test_a_removed_check_is_written_again(
    local: LocalState, synced: Registry, write: Write
) -> None:
    """This includes a check that was registered with its service."""
    local.report("c", Status.PASSING, now=1.0)
    write(synced, DeregisterCheck("n1", "c"), DeregisterCheck("n1", "disk"))
    operations = difference(local, synced.node("n1"))

    assert (
        RegisterCheck("n1", local.states["disk"]),
        RegisterService("n1", WEB),
        SetCheck("n1", "c", Status.PASSING),
    ) == operations
    write(synced, *operations)
    assert difference(local, synced.node("n1")) == ()


def test_a_check_with_a_new_owner_is_moved(
    local: LocalState, synced: Registry, write: Write
) -> None:
    """The check is first removed from its old owner, so that its ID is free."""
    local.deregister_check("disk")
    local.register_check(TtlCheck(10, id="disk"), "web", now=1.0)
    local.deregister_check("extra")
    local.register_check(TtlCheck(10, id="extra"), "", now=1.0)
    for answer in write(synced, *difference(local, synced.node("n1"))):
        assert answer.ok

    assert difference(local, synced.node("n1")) == ()


def test_tags_may_be_edited_in_the_catalog_if_the_service_says_so(
    registry: Registry, write: Write
) -> None:
    """Everything else is still the agent's."""
    local = LocalState(Node("n1", "10.0.0.1"))
    local.register(Service("web", tags=["v1"], enable_tag_override=True), now=0.0)
    write(registry, *difference(local, None))
    edited = Service("web", port=1, tags=["v2"], enable_tag_override=True)
    write(registry, RegisterService("n1", edited))
    write(registry, *difference(local, registry.node("n1")))

    (instance,) = registry.lookup("web", healthy=False).instances
    assert (("v2",), 0) == (instance.service.tags, instance.service.port)
    assert difference(local, registry.node("n1")) == ()


def test_outputs_wait_for_a_rarer_pass(local: LocalState, synced: Registry, write: Write) -> None:
    """Output changes often and matters little; the first one says why a service is not healthy."""
    local.report("extra", Status.CRITICAL, "no route", now=1.0)
    first = difference(local, synced.node("n1"), outputs=False)
    assert 1 == len(first)
    write(synced, *first)
    local.report("extra", Status.CRITICAL, "still", now=2.0)

    assert difference(local, synced.node("n1"), outputs=False) == ()
    (operation,) = difference(local, synced.node("n1"))
    assert RegisterCheck("n1", local.states["extra"], "web") == operation


def test_only_servers_keep_the_built_in_service(registry: Registry, write: Write) -> None:
    """The leader wrote it, so a server's agent leaves it alone; a client has no such service."""
    server, client = Node("n1", "10.0.0.1", role=Role.SERVER), Node("n1", "10.0.0.1")
    write(registry, *difference(LocalState(server), None), RegisterService("n1", Service("consul")))
    view = registry.node("n1")

    assert difference(LocalState(server), view) == ()
    assert (DeregisterService("n1", "consul"),) == difference(LocalState(client), view)


def test_the_predicted_state_leads_to_the_same_next_write(
    local: LocalState, synced: Registry
) -> None:
    """The agent therefore need not read the catalog before each change."""
    view = synced.node("n1")
    known = stored_after(local, {}, local.registrations)
    local.maintain("web", "new disk")
    local.register(Service("db", "web", port=7), now=1.0)
    local.deregister_check("disk")

    changes = [operation for _, operation in compare(local, known, ["", "web"])]
    assert changes
    assert difference(local, view) == tuple(changes)
