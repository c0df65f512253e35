"""Tests of what makes the catalog agree: separate checks, maintenance, edited tags."""

from __future__ import annotations

import pytest

from catalog._agent.local.registrations import NODE, LocalState
from catalog._cluster.agent_info import Role
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState, Node, Service
from tests.catalog.agent.local.fake_catalog import Catalog, register

WEB = Service("web", checks=[TtlCheck(10, id="c")])


@pytest.fixture
def local() -> LocalState:
    """An agent with a service, a separately registered check of it, and a node check."""
    local = LocalState(Node("n1", "10.0.0.1"))
    register(local, WEB, now=0.0)
    local.register_check(TtlCheck(10, id="extra"), "web", now=0.0)
    local.register_check(TtlCheck(10, id="disk", status=Status.PASSING), "", now=0.0)
    return local


@pytest.fixture
def synced(local: LocalState) -> Catalog:
    """A catalog that has all that the agent has."""
    catalog = Catalog()
    catalog.repair(local)
    return catalog


def test_separate_checks_are_registered_with_their_owners(
    local: LocalState, synced: Catalog
) -> None:
    """A check belongs to a service or to the node; afterwards nothing differs."""
    (instance,) = synced.instances()

    assert ["c", "extra"] == [state.id for state in instance.checks]
    assert ["disk"] == [state.id for state in instance.node_checks]
    assert [] == synced.difference(local)


def test_maintenance_is_a_critical_check(local: LocalState, synced: Catalog) -> None:
    """It says why, takes the service out of use, and leaves no trace when it is over."""
    before = synced.node("n1")
    local.maintain("web", "new disk")
    local.maintain("", "")
    synced.repair(local)
    (instance,) = synced.instances()
    assert Status.CRITICAL is instance.status
    found = {state.id: state.notes for state in instance.all_checks}
    assert "new disk" == found["_service_maintenance:web"]
    assert "no reason" in found["_node_maintenance"]

    local.maintain("web", None)
    local.maintain("", None)
    assert [NODE, "web"] == synced.difference(local)
    synced.repair(local)
    assert before.checks == synced.node("n1").checks


def test_checks_that_only_the_catalog_has_are_removed(local: LocalState, synced: Catalog) -> None:
    """Checks that other clients added to this node or its services are removed."""
    synced.store.do(Services.register_check, "n1", CheckState("ghost", Status.CRITICAL))
    synced.store.do(Services.register_check, "n1", CheckState("spook", Status.CRITICAL), "web")
    synced.repair(local)

    (instance,) = synced.instances()
    assert ["serfHealth", "disk", "c", "extra"] == [state.id for state in instance.all_checks]


def test_a_removed_check_is_written_again(local: LocalState, synced: Catalog) -> None:
    """This includes a check that was registered with its service."""
    local.report("c", Status.PASSING, now=1.0)
    for check_id in ("c", "disk"):
        synced.store.do(Services.deregister_check, "n1", check_id)
    assert [NODE, "web"] == synced.difference(local)
    synced.repair(local)
    assert [] == synced.difference(local)


def test_a_check_with_a_new_owner_is_moved(local: LocalState, synced: Catalog) -> None:
    """Its ID is taken when the first of the two owners is written."""
    local.deregister_check("disk")
    local.register_check(TtlCheck(10, id="disk"), "web", now=1.0)
    local.deregister_check("extra")
    local.register_check(TtlCheck(10, id="extra"), "", now=1.0)
    synced.repair(local)

    assert [] == synced.difference(local)


def test_tags_may_be_edited_in_the_catalog_if_the_service_says_so() -> None:
    """Everything else is still the agent's."""
    catalog = Catalog()
    local = LocalState(Node("n1", "10.0.0.1"))
    register(local, Service("web", tags=["v1"], enable_tag_override=True), now=0.0)
    catalog.repair(local)
    edited = Service("web", port=1, tags=["v2"], enable_tag_override=True)
    catalog.store.do(Services.register_service, "n1", edited)
    catalog.repair(local)

    (instance,) = catalog.instances()
    assert (("v2",), 0) == (instance.service.tags, instance.service.port)
    assert [] == catalog.difference(local)


def test_check_output_is_synced_less_often_than_status(local: LocalState, synced: Catalog) -> None:
    """Output changes often and matters little; the first one says why a service is not healthy."""
    local.report("extra", Status.CRITICAL, "no route", now=1.0)
    assert ["web"] == synced.difference(local, outputs=False)
    synced.repair(local)
    local.report("extra", Status.CRITICAL, "still", now=2.0)

    assert [] == synced.difference(local, outputs=False)
    assert ["web"] == synced.difference(local)


def test_only_servers_keep_the_built_in_service() -> None:
    """The leader wrote it, so a server's agent leaves it alone; a client has no such service."""
    catalog = Catalog()
    server, client = Node("n1", "10.0.0.1", role=Role.SERVER), Node("n1", "10.0.0.1")
    catalog.repair(LocalState(server))
    catalog.store.do(Services.register_service, "n1", Service("consul"))

    assert [] == catalog.difference(LocalState(server))
    assert ["consul"] == catalog.difference(LocalState(client))
