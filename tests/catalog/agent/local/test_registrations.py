"""Tests of the agent's local state, and of its synchronization with the catalog."""

from __future__ import annotations

from contextlib import suppress
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog._agent.local.registrations import LocalState
from catalog._cluster.agent_info import Role
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import ALIVE, Node, Service
from catalog.errors import NotRegistered, Refused
from tests.catalog.agent.local.fake_catalog import Catalog, register

NODE = Node("n1", "10.0.0.1")
WEB = Service("web", checks=[TtlCheck(10, id="c")])


@pytest.fixture
def local() -> LocalState:
    """An agent that runs "web", whose check passes."""
    local = LocalState(NODE)
    register(local, WEB, now=0.0)
    local.report("c", Status.PASSING, "fine", now=0.0)
    return local


@pytest.fixture
def synced(local: LocalState) -> Catalog:
    """A catalog that has all that the agent has."""
    catalog = Catalog()
    catalog.repair(local)
    return catalog


def test_an_unknown_node_is_registered_with_all_its_services_and_checks(synced: Catalog) -> None:
    """A new node comes with its health (or it would count as external), services and checks."""
    (web,) = synced.instances()

    assert (NODE, ALIVE, WEB) == (web.node, web.node_health, web.service)
    assert [(Status.PASSING, "fine")] == [(check.status, check.output) for check in web.checks]


def test_nothing_is_written_when_the_catalog_is_in_sync(local: LocalState, synced: Catalog) -> None:
    """An agent in step with the catalog writes nothing."""
    assert [] == synced.difference(local)


def test_local_state_overrides_the_catalog(local: LocalState, synced: Catalog) -> None:
    """Extra catalog entries are removed, and differing ones are rewritten."""
    synced.store.do(Services.register_service, "n1", Service("web", port=1, checks=WEB.checks))
    synced.store.do(Services.register_service, "n1", Service("ghost"))
    synced.store.do(Services.set_check, "n1", "c", Status.CRITICAL)
    assert ["ghost", "web"] == synced.difference(local)
    synced.repair(local)

    (web,) = synced.node("n1").instances
    assert (WEB, Status.PASSING) == (web.service, web.status)


def test_only_the_leader_updates_the_node_entry(local: LocalState, synced: Catalog) -> None:
    """The leader writes it from gossip, and the agent does not overwrite it."""
    synced.store.do(Services.register_node, Node("n1", "10.0.0.9"))
    synced.store.do(Services.set_node_health, "n1", Status.CRITICAL)

    assert [] == synced.difference(local)


def test_an_output_only_change_can_be_deferred(local: LocalState, synced: Catalog) -> None:
    """A new output is written only in a full comparison, and a new status at once."""
    local.report("c", Status.PASSING, "busy", now=1.0)
    assert [] == synced.difference(local, outputs=False)
    assert ["web"] == synced.difference(local)

    local.report("c", Status.WARNING, "busy", now=2.0)
    assert ["web"] == synced.difference(local, outputs=False)


def test_services_may_swap_their_checks(local: LocalState, synced: Catalog) -> None:
    """Two services that exchange check ids do not stand in each other's way."""
    register(local, Service("db", checks=[TtlCheck(10, id="d")]), now=0.0)
    synced.repair(local)
    local.deregister("db")
    register(local, Service("web", checks=[TtlCheck(10, id="d")]), now=0.0)
    register(local, Service("db", checks=[TtlCheck(10, id="c")]), now=0.0)
    synced.repair(local)

    assert [] == synced.difference(local)


def test_a_service_is_registered_and_deregistered(local: LocalState) -> None:
    """The agent keeps a service and its checks until it is deregistered."""
    assert local.services == {"web": WEB}
    assert {state.id: (state.status, state.output) for state in local.states.values()} == {
        "c": (Status.PASSING, "fine")
    }
    local.deregister("web")
    assert local.services == {}
    assert local.states == {}
    assert inf == local.deadline


def test_registering_again_preserves_the_state_of_retained_checks(local: LocalState) -> None:
    """A service that is edited keeps the states of its checks; dropped checks are forgotten."""
    register(local, Service("web", checks=[TtlCheck(1, id="d"), TtlCheck(20, id="c")]), now=1.0)
    assert Status.PASSING is local.states["c"].status
    assert Status.CRITICAL is local.states["d"].status

    register(local, Service("web"), now=2.0)
    assert local.states == {}


def test_a_check_id_is_used_once(local: LocalState) -> None:
    """Another service with the same check id is refused, and nothing changes."""
    with pytest.raises(ValueError, match="belongs to service 'web'"):
        register(local, Service("db", checks=[TtlCheck(10, id="c")]), now=0.0)

    assert list(local.services) == ["web"]


def test_unknown_services_and_checks_are_refused(local: LocalState) -> None:
    """Reports and removals for them raise descriptive errors."""
    with pytest.raises(NotRegistered, match="no check 'x'"):
        local.report("x", Status.PASSING, now=0.0)
    with pytest.raises(NotRegistered, match="no service 'x'"):
        local.deregister("x")


def test_the_deadline_covers_ttl_and_removal(local: LocalState) -> None:
    """The deadline is first the TTL, then the time of removal."""
    register(
        local, Service("web", checks=[TtlCheck(10, id="c", deregister_critical_after=60)]), now=0.0
    )
    assert local.deadline == 10.0
    assert local.expire(now=9.9) == ([], [])
    assert local.expire(now=10.0) == (["c"], [])
    assert Status.CRITICAL is local.states["c"].status

    assert local.deadline == 70.0
    assert local.expire(now=69.9) == ([], [])
    assert local.expire(now=70.0) == ([], ["web"])


services = st.builds(
    Service,
    st.sampled_from(["web", "db"]),
    id=st.sampled_from(["a", "b", "c"]),
    port=st.integers(0, 1),
    checks=st.lists(st.sampled_from(["c1", "c2", "c3"]), unique=True, max_size=2).map(
        lambda ids: [TtlCheck(5, id=check_id) for check_id in ids]
    ),
)


@settings(deadline=None)
@given(
    st.lists(services, max_size=3),
    st.lists(services, max_size=3),
    st.dictionaries(st.sampled_from(["c1", "c2", "c3"]), st.sampled_from(Status)),
)
def test_one_pass_brings_the_catalog_in_sync(
    ours: list[Service], theirs: list[Service], results: dict[str, Status]
) -> None:
    """Whatever the catalog had, after one pass it has what the agent has; no command fails."""
    catalog, local = Catalog(), LocalState(NODE)
    for service in ours:
        try:
            register(local, service, now=0.0)
        except ValueError:
            continue
    for check_id in results.keys() & local.states.keys():
        local.report(check_id, results[check_id], "said", now=1.0)

    catalog.store.do(Services.register_node, NODE)
    for service in theirs:
        with suppress(Refused):  # another service has one of its checks
            catalog.store.do(Services.register_service, "n1", service)
    catalog.repair(local)

    view = catalog.node("n1")
    assert [] == catalog.difference(local)
    assert local.services == {instance.service.id: instance.service for instance in view.instances}
    assert local.states == {
        state.id: state for instance in view.instances for state in instance.checks
    }


def test_a_separate_check_is_removed_with_its_service(local: LocalState) -> None:
    """The service's maintenance check is removed too."""
    local.register_check(TtlCheck(5, id="extra"), "web", now=0.0)
    local.maintain("web", "why")
    local.deregister("web")

    assert local.states == {}
    assert local.checks() == ()


def test_a_separate_check_needs_a_unique_id_and_its_service(local: LocalState) -> None:
    """Nothing is registered otherwise."""
    before = local.checks()
    register(local, Service("db"), now=0.0)
    with pytest.raises(ValueError, match="needs an ID"):
        local.register_check(TtlCheck(5), "", now=0.0)
    with pytest.raises(ValueError, match="belongs to service 'web'"):
        local.register_check(TtlCheck(5, id="c"), "db", now=0.0)
    with pytest.raises(NotRegistered, match="gone"):
        local.register_check(TtlCheck(5, id="x"), "gone", now=0.0)

    assert before == local.checks()


def test_a_check_can_be_removed_from_its_service(local: LocalState) -> None:
    """A separately registered check can also replace it, and stays with the service."""
    local.register_check(TtlCheck(7, id="c"), "web", now=0.0)
    (entry,) = local.checks()
    assert (7.0, "web") == (entry.definition.ttl, entry.service.name)
    assert local.services["web"].checks == ()

    local.deregister_check("c")
    assert local.checks() == ()
    with pytest.raises(NotRegistered):
        local.deregister_check("c")


def test_a_critical_check_of_the_node_removes_nothing(local: LocalState) -> None:
    """Only a service can be removed, so there is no deadline either."""
    local.deregister("web")
    local.register_check(TtlCheck(5, id="n", deregister_critical_after=60), "", now=0.0)

    assert local.deadline == inf
    assert local.expire(now=100.0) == ([], [])


def test_a_server_cannot_register_the_built_in_service() -> None:
    """The leader maintains that service. A client agent may use the name."""
    with pytest.raises(ValueError, match="the leader registers"):
        register(LocalState(Node("n1", "10.0.0.1", role=Role.SERVER)), Service("consul"), now=0.0)
    local = LocalState(NODE)
    register(local, Service("consul"), now=0.0)

    assert ["consul"] == list(local.services)


def test_two_checks_that_are_due_together_remove_their_service_once(local: LocalState) -> None:
    """The second check no longer exists when its turn comes."""
    checks = [TtlCheck(10, deregister_critical_after=5)] * 2
    register(local, Service("db", checks=checks), now=0.0)

    assert ([], ["db"]) == local.expire(now=5.0)


def test_a_check_of_a_removed_service_is_not_reported_as_expired(local: LocalState) -> None:
    """The caller looks up each expired check to log it."""
    checks = [TtlCheck(4, status=Status.PASSING), TtlCheck(10, deregister_critical_after=5)]
    register(local, Service("db", checks=checks), now=0.0)

    assert ([], ["db"]) == local.expire(now=5.0)
