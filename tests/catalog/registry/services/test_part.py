"""Nodes, services and checks: what joins, what changes which index, what is refused."""

from __future__ import annotations

import pytest
from attrs import evolve

from catalog._cluster.callers import needs_of
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import (
    CHECK_TAKEN,
    UNKNOWN_CHECK,
    UNKNOWN_NODE,
    UNKNOWN_SERVICE,
    Services,
)
from catalog._registry.services.values import CheckState, Instance, Node, NodeView, Service, View
from catalog.errors import Refusal
from tests.catalog.registry.services.steps import (
    Scripted,
    instances,
    node_names,
    refusal,
    together,
    undone,
)
from tests.catalog.stores import Store

N1, N2 = Node("n1", "10.0.0.1"), Node("n2", "10.0.0.2")
WEB = Service("web", "w", checks=[TtlCheck(5, id="c")])
DB = Service("db", checks=[TtlCheck(1, id="c")])
FINE = CheckState("serfHealth", Status.PASSING)
UP = CheckState("c", Status.PASSING)


@pytest.fixture
def store() -> Store:
    """Two nodes, and a service on the first, entered by commands 1 to 3."""
    store = Store(Scripted())
    store.do(Services.register_node, N1)
    store.do(Services.register_node, N2)
    store.do(Services.register_service, "n1", WEB)
    return store


def only(store: Store) -> Instance:
    """Return the only instance of "web"."""
    (instance,) = instances(store, "web")
    return instance


def index_of(store: Store, name: str) -> int:
    """Return the index of a service."""
    return store.read(Services.lookup, name).index


def changed_nodes(store: Store) -> list[str]:
    """Return the nodes whose readers the last command has woken."""
    return [name for name in ("n1", "n2") if store.read(Services.node, name).index == store.index]


def changed_statuses(store: Store) -> set[Status]:
    """Return the statuses whose readers the last command has woken."""
    return {
        status
        for status in Status
        if store.read(Services.checks, status=status).index == store.index
    }


def test_an_instance_joins_node_service_and_checks(store: Store) -> None:
    """A lookup answers with all that a caller needs, in one value."""
    critical = CheckState("c", Status.CRITICAL, name="Service 'web' check", kind="ttl")
    expected = View(3, "web", (Instance(N1, WEB, None, (critical,), 3, 3),))

    assert expected == store.read(Services.lookup, "web").value


def test_instances_are_ordered_by_node_and_id(store: Store) -> None:
    """The order of registration leaves no trace."""
    for node, service_id in (("n2", "a"), ("n1", "z"), ("n1", "b")):
        store.do(Services.register_service, node, Service("web", service_id))

    keys = [("n1", "b"), ("n1", "w"), ("n1", "z"), ("n2", "a")]
    assert keys == [instance.key for instance in instances(store, "web")]


def test_a_service_needs_its_node() -> None:
    """A service on an unknown node is refused."""
    store = Store()
    for command in (
        (Services.register_service, "n1", WEB),
        (Services.set_check, "n1", "c", Status.PASSING),
        (Services.set_node_health, "n1", Status.PASSING),
        (Services.sync, "n1", WEB, ()),
    ):
        assert UNKNOWN_NODE == refusal(store, *command)
    assert Store().snapshot() == store.snapshot()


def test_a_check_must_be_known(store: Store) -> None:
    """A state for a check that no service of the node has is refused."""
    assert UNKNOWN_CHECK == refusal(store, Services.set_check, "n1", "x", Status.PASSING)


def test_a_check_id_belongs_to_one_service(store: Store) -> None:
    """A second service of the node with the same check id is refused, and leaves no trace."""
    assert CHECK_TAKEN == refusal(store, Services.register_service, "n1", DB)
    assert instances(store, "db") == ()
    assert refusal(store, Services.register_service, "n2", DB) is None


def test_a_freed_check_id_may_be_taken(store: Store) -> None:
    """An ID is free again when its check or its service is deregistered."""
    store.do(Services.register_service, "n1", Service("web", "w"))
    store.do(Services.deregister_check, "n1", "c")
    assert refusal(store, Services.register_service, "n1", DB) is None
    store.do(Services.deregister_service, "n1", "db")
    assert refusal(store, Services.register_service, "n1", WEB) is None


def test_a_check_result_changes_the_instance(store: Store) -> None:
    """A new state shows, with the index of its command."""
    assert 4 == store.do(Services.set_check, "n1", "c", Status.PASSING, "ok")

    (check,) = only(store).checks
    assert (Status.PASSING, "ok") == (check.status, check.output)
    assert (3, 4) == (check.create_index, check.modify_index)
    assert (3, 4) == (only(store).create_index, only(store).modify_index)
    assert 4 == index_of(store, "web")


def test_registering_again_keeps_known_checks(store: Store) -> None:
    """An edited service keeps the state of the checks that it keeps; new ones start anew."""
    new = TtlCheck(9, id="d", status=Status.WARNING)
    store.do(Services.set_check, "n1", "c", Status.PASSING)
    store.do(Services.register_service, "n1", evolve(WEB, port=80, checks=[new, WEB.checks[0]]))

    states = [(state.id, state.status) for state in only(store).checks]
    assert states == [("d", Status.WARNING), ("c", Status.PASSING)]


def test_node_health_reaches_every_instance(store: Store) -> None:
    """A failed node makes its services critical, at once; their checks stay as they were."""
    store.do(Services.set_check, "n1", "c", Status.PASSING)
    assert Status.PASSING is only(store).status
    store.do(Services.set_node_health, "n1", Status.CRITICAL)

    assert Status.CRITICAL is only(store).status
    assert Status.PASSING is only(store).checks[0].status
    assert (5, ["n1"]) == (index_of(store, "web"), changed_nodes(store))


def test_a_node_address_change_updates_every_instance(store: Store) -> None:
    """An instance shows its node's new address, and so do its checks."""
    store.do(Services.register_node, Node("n1", "10.0.0.9"))

    assert ("10.0.0.9", 4) == (only(store).address, only(store).modify_index)
    assert {Status.CRITICAL} == changed_statuses(store)


def test_deregistering_a_node_removes_its_services(store: Store) -> None:
    """Deregistering a node leaves nothing of it behind."""
    store.do(Services.deregister_node, "n1")

    assert View(4, "web", ()) == store.read(Services.lookup, "web").value
    assert ["n1"] == changed_nodes(store)
    assert store.read(Services.node, "n1").value is None
    assert {} == store.read(Services.names).value
    assert ["n2"] == node_names(store)


def test_an_identical_write_changes_nothing(store: Store) -> None:
    """Writing an unchanged value moves no index and wakes no reader."""
    store.do(Services.set_node_health, "n1", Status.PASSING)
    for command in (
        (Services.register_node, N1),
        (Services.register_service, "n1", WEB),
        (Services.set_node_health, "n1", Status.PASSING),
        (Services.set_check, "n1", "c", Status.CRITICAL),
        (Services.deregister_service, "n1", "nothing"),
        (Services.deregister_service, "nowhere", "nothing"),
        (Services.deregister_node, "nowhere"),
        (Services.sync, "n1", WEB, only(store).checks),
        (Services.sync, "n1", None, ()),
    ):
        store.do(*command)
        assert set() == store.changed


def test_another_service_leaves_an_index_alone(store: Store) -> None:
    """A reader of one service is not woken by another."""
    store.do(Services.register_service, "n1", Service("db"))

    assert 3 == index_of(store, "web")
    assert store.depends.isdisjoint(store.changed)
    assert 4 == index_of(store, "db") == store.read(Services.names).index


def test_a_removed_service_has_the_index_of_the_last_service_removal(store: Store) -> None:
    """A reader of a service that just lost its last instance sees the index grow."""
    store.do(Services.deregister_service, "n1", "w")

    assert View(4, "web", ()) == store.read(Services.lookup, "web").value
    assert "service/web" not in store.state.indexes.changed


def test_removing_one_of_two_instances_does_not_remove_the_service(store: Store) -> None:
    """The index of the service moves, that of absent services does not."""
    store.do(Services.register_service, "n2", WEB)
    store.do(Services.deregister_service, "n2", "w")

    assert 5 == index_of(store, "web")
    assert 0 == len(store.state.indexes.ended)


def test_a_renamed_instance_leaves_one_service_for_another(store: Store) -> None:
    """Readers of both the old and the new name are notified."""
    only(store)
    store.do(Services.register_service, "n1", Service("api", "w"))

    (after,) = instances(store, "api")
    assert ((), 3) == (instances(store, "web"), after.create_index)
    assert 4 == index_of(store, "web") == index_of(store, "api")


def test_an_entry_makes_one_change_of_an_instance(store: Store) -> None:
    """Readers see whole commands, even if one of these looks up the service halfway."""

    def steps(registry) -> None:
        registry.services.register_service("n2", WEB)
        registry.services.lookup("web")
        registry.services.set_check("n2", "c", Status.PASSING)
        registry.services.set_node_health("n2", Status.PASSING)

    together(store, steps)

    added = instances(store, "web")[1]
    assert (True, 4, 4) == (added.healthy, added.create_index, added.modify_index)
    assert ["n2"] == changed_nodes(store)


def test_an_instance_added_and_removed_in_one_entry_is_no_change(store: Store) -> None:
    """The result stays the same, although its index may rise."""
    before = only(store)
    together(
        store,
        lambda it: (
            it.services.register_service("n2", WEB),
            it.services.deregister_service("n2", "w"),
        ),
    )
    assert before is only(store)


def test_an_external_check_stays_with_its_service(store: Store) -> None:
    """An external check counts, and survives a new registration of the service."""
    outside = CheckState("x", Status.WARNING, "slow", "probe from abroad")
    store.do(Services.register_check, "n1", outside, "w")
    store.do(Services.register_service, "n1", WEB)

    assert [state.id for state in only(store).checks] == ["c", "x"]
    assert outside == only(store).checks[1]
    store.do(Services.deregister_check, "n1", "x")
    assert [state.id for state in only(store).checks] == ["c"]


def test_a_check_of_the_node_reaches_every_instance(store: Store) -> None:
    """A failing node check affects all services on the node."""
    full = CheckState("disk", Status.CRITICAL, "full")
    store.do(Services.register_check, "n1", full)

    assert Status.CRITICAL is only(store).status
    assert (full,) == only(store).node_checks == store.read(Services.node, "n1").value.checks
    critical = store.read(Services.checks, status=Status.CRITICAL).value
    assert [("c", 3), ("disk", 4)] == [
        (check.state.id, check.state.modify_index) for check in critical
    ]


def test_a_check_needs_its_service_and_an_id_of_its_own(store: Store) -> None:
    """A check of an unknown service, or with an ID in use, is refused."""
    before, other = store.snapshot(), CheckState("x", Status.PASSING)

    assert UNKNOWN_SERVICE == refusal(store, Services.register_check, "n1", other, "gone")
    assert CHECK_TAKEN == refusal(store, Services.register_check, "n1", UP)
    assert UNKNOWN_NODE == refusal(store, Services.register_check, "n9", other)
    assert Refusal.CONFLICT == refusal(store, Services.register_check, "n1", UP, "w", cas=9)
    assert before == store.snapshot()


def test_a_removed_check_comes_back_with_its_service(store: Store) -> None:
    """A check that a service defines is there again when the service is registered anew."""
    store.do(Services.deregister_check, "n1", "c")
    assert only(store).checks == ()

    store.do(Services.register_service, "n1", WEB)
    assert [state.id for state in only(store).checks] == ["c"]


def test_each_state_of_checks_has_its_index(store: Store) -> None:
    """A query for critical checks is not woken by a change from passing to warning."""
    store.do(Services.set_check, "n1", "c", Status.PASSING)
    store.do(Services.set_check, "n1", "c", Status.WARNING)

    statuses = (Status.CRITICAL, Status.PASSING, Status.WARNING, None)
    assert [4, 5, 5, 5] == [store.read(Services.checks, status=status).index for status in statuses]
    assert 3 == store.read(Services.names).index


def test_registering_again_notifies_only_for_changed_checks(store: Store) -> None:
    """A check that was registered by itself has its service's description back."""
    web = Service("web", "w", checks=[TtlCheck(5, id="c"), TtlCheck(5, id="d")])
    store.do(Services.register_service, "n1", web)
    store.do(Services.register_check, "n1", UP, "w")
    store.do(Services.register_service, "n1", evolve(web))

    assert {Status.PASSING} == changed_statuses(store)


def test_a_failed_cas_changes_nothing(store: Store) -> None:
    """Each command may name the index that it expects to replace."""
    before, plain = store.snapshot(), Service("web", "w")
    for command, *arguments, cas in (
        (Services.register_node, Node("n1", "h"), 9),
        (Services.register_node, Node("n1", "h"), 0),
        (Services.deregister_node, "n1", 9),
        (Services.deregister_node, "unknown", 0),
        (Services.register_service, "n1", plain, 0),
        (Services.deregister_service, "n1", "w", 9),
        (Services.deregister_check, "n1", "c", 9),
    ):
        assert Refusal.CONFLICT == refusal(store, command, *arguments, cas=cas)

    assert before == store.snapshot()
    assert refusal(store, Services.register_service, "n1", plain, cas=3) is None


def test_a_rollback_restores_the_table(store: Store) -> None:
    """A node with all that it had comes back, and what was new is gone."""
    store.do(Services.register_check, "n1", CheckState("disk", Status.PASSING))

    def everything():
        reads = (Services.node, "n1"), (Services.lookup, "web"), (Services.lookup, "db")
        return [store.read(Services.nodes), *(store.read(*read) for read in reads)]

    def steps(registry) -> None:
        registry.services.register_service("n2", Service("db"))
        registry.services.set_check("n1", "c", Status.PASSING)
        registry.services.deregister_node("n1")
        registry.services.register_node(Node("n1", "10.0.0.9"))
        registry.services.register_node(Node("n3", "10.0.0.9"))

    before = everything()
    undone(store, steps)

    assert before == everything()
    assert refusal(store, Services.set_check, "n1", "disk", Status.WARNING) is None
    assert refusal(store, Services.set_check, "n1", "c", Status.WARNING) is None


def test_tags_are_joined_and_sorted(store: Store) -> None:
    """The list of services has each name once, with every tag that an instance has."""
    store.do(Services.register_node, evolve(N2, meta={"zone": "b"}))
    store.do(Services.register_service, "n1", Service("db", "d1", tags=["b", "a"]))
    store.do(Services.register_service, "n2", Service("db", "d2", tags=["b", "c"]))

    assert [("db", ("a", "b", "c")), ("web", ())] == list(store.read(Services.names).value.items())
    assert {"db": ("b", "c")} == store.read(Services.names, (("zone", "b"),)).value


def test_a_node_is_shown_with_its_health_and_instances(store: Store) -> None:
    """A node has its own indexes; a service on it moves its own only."""
    store.do(Services.set_node_health, "n1", Status.PASSING)
    store.do(Services.register_service, "n1", Service("db"))

    expected = NodeView(N1, FINE, 1, 4, (*instances(store, "db"), only(store)))
    assert expected == store.read(Services.node, "n1").value
    assert [4, 5] == [store.read(Services.nodes, instances=flag).index for flag in (False, True)]


def test_the_table_round_trips_through_a_snapshot(store: Store) -> None:
    """A table from a snapshot answers, and goes on, as the one that made it."""
    store.do(Services.set_node_health, "n1", Status.PASSING)
    before = store.read(Services.lookup, "web"), store.read(Services.node, "n1")
    copy = store.copy()

    assert before == (copy.read(Services.lookup, "web"), copy.read(Services.node, "n1"))
    for replica in (store, copy):
        replica.do(Services.set_check, "n1", "c", Status.WARNING)
    assert store.snapshot() == copy.snapshot()


def test_a_node_and_a_service_have_indexes_of_their_own(store: Store) -> None:
    """A check's result changes the instance's index, and not those that `cas` compares with."""
    store.do(Services.set_check, "n1", "c", Status.PASSING, "ok")
    store.do(Services.set_node_health, "n1", Status.PASSING, "alive")
    found = only(store)

    assert 5 == found.modify_index
    assert (1, 1) == (found.node.create_index, found.node.modify_index)
    assert (3, 3) == (found.service.create_index, found.service.modify_index)
    store.do(Services.register_service, "n1", Service("web", "w"), cas=3)
    store.do(Services.register_node, Node("n1", "h"), cas=1)
    assert (1, 7) == (only(store).node.create_index, only(store).node.modify_index)


def test_lookups_reuse_whatever_has_not_changed(store: Store) -> None:
    """A large service must not be built, compared or encoded again for each reader."""
    view = store.read(Services.lookup, "web").value
    assert view is store.read(Services.lookup, "web").value

    store.do(Services.register_service, "n2", WEB)
    assert view.instances[0] is instances(store, "web")[0]


def test_long_check_texts_are_truncated(store: Store) -> None:
    """As in Consul."""
    store.do(Services.set_check, "n1", "c", Status.PASSING, "x" * 5000)

    assert "x" * 4096 == only(store).checks[0].output


def test_a_sync_leaves_exactly_the_agents_checks(store: Store) -> None:
    """Checks that others have added are deleted, but the node's health check stays."""
    disk = CheckState("disk", Status.WARNING)
    store.do(Services.set_node_health, "n1", Status.PASSING)
    store.do(Services.register_check, "n1", CheckState("x", Status.PASSING), "w")
    store.do(Services.register_check, "n1", CheckState("y", Status.PASSING))
    store.do(Services.sync, "n1", evolve(WEB, port=80), (UP,))
    store.do(Services.sync, "n1", None, (disk,))

    assert Instance(N1, evolve(WEB, port=80), FINE, (UP,), 3, 8, (disk,)) == only(store)


@pytest.mark.parametrize(
    ("override", "retag", "tag"), [(True, False, "old"), (True, True, "new"), (False, False, "new")]
)
def test_a_sync_keeps_tags_that_may_be_overridden(store: Store, override, retag, tag) -> None:
    """The tags are kept until the service is registered with its agent again."""
    store.do(Services.register_service, "n1", evolve(WEB, tags=["old"]))
    ours = evolve(WEB, tags=["new"], enable_tag_override=override)
    store.do(Services.sync, "n1", ours, (), retag=retag)

    assert (tag,) == only(store).service.tags


def test_a_sync_takes_a_check_from_another_service_only_with_its_permission(store: Store) -> None:
    """Two services of an agent can swap the IDs of their checks, in any order."""
    arguments = {"node": "n1", "service": DB, "checks": (UP,)}
    wanted = needs_of(Services.sync, store.state.services, arguments)
    store.do(Services.sync, "n1", service=DB, checks=(UP,))

    assert ["db", "web"] == [need.name for need in wanted]
    assert ((), (UP,)) == (only(store).checks, instances(store, "db")[0].checks)
