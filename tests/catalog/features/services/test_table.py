"""Nodes, services and checks: what joins, what changes which index, what is refused."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import frozen

from catalog.extend import RowChange
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import (
    CHECK_TAKEN,
    UNKNOWN_CHECK,
    UNKNOWN_NODE,
    UNKNOWN_SERVICE,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.features.services.table import (
    BY_NODE,
    BY_SERVICE,
    BY_STATUS,
    DEFINITIONS,
    NODES,
    SERVICE_TABLE,
    ServiceTable,
)
from catalog.registry.services.values import (
    CheckState,
    Instance,
    Node,
    NodeView,
    Service,
    View,
)
from catalog.store.changes import ChangeKind
from catalog.store.command import Command, Refusal
from tests.catalog.stores import Registry, commit, registry_of, tables_of, undone, write

N1, N2 = Node("n1", "10.0.0.1"), Node("n2", "10.0.0.2")
WEB = Service("web", "w", checks=[TtlCheck(5, id="c")])
DB = Service("db", checks=[TtlCheck(1, id="c")])
FINE = CheckState("serfHealth", Status.PASSING)
DEAD = CheckState("serfHealth", Status.CRITICAL)


@pytest.fixture
def table() -> ServiceTable:
    """Two nodes, and a service on the first, entered by entries 1 to 3."""
    registry = Registry()
    write(registry, RegisterNode(N1), RegisterNode(N2), RegisterService("n1", WEB))
    return registry[SERVICE_TABLE]


def only(table: ServiceTable) -> Instance:
    """Return the only instance of "web"."""
    (instance,) = table.view("web").instances
    return instance


def refusal(table: ServiceTable, command: Command[Any]) -> str | None:
    """Apply a command, and return the code of its refusal."""
    return write(registry_of(table), command)[0].refusal


@frozen
class Effects:
    """What the readers of the table learn of an entry."""

    changes: list[tuple[str, RowChange[Instance]]]
    nodes: list[str]
    statuses: set[Status]


def entry(table: ServiceTable, index: int, *commands: Command[Any]) -> Effects:
    """Apply commands that must succeed as one entry."""
    registry_of(table).drain()
    assert commit(registry_of(table), index, *commands).ok
    groups = sorted(
        topic[1:] for topic in registry_of(table).drain() if topic[0] == SERVICE_TABLE.name
    )
    names = [name for kind, name in reversed(groups) if kind == BY_SERVICE]
    return Effects(
        [(name, one) for name in names for one in table.changes(BY_SERVICE, name, index - 1)],
        [name for kind, name in groups if kind == BY_NODE],
        {Status(value) for kind, value in groups if kind == BY_STATUS and value},
    )


def test_an_instance_joins_node_service_and_checks(table: ServiceTable) -> None:
    """A lookup answers with all that a caller needs, in one value."""
    critical = CheckState("c", Status.CRITICAL, name="Service 'web' check", kind="ttl")

    assert View(3, "web", (Instance(N1, WEB, None, (critical,), 3, 3),)) == table.view("web")


def test_instances_are_ordered_by_node_and_id(table: ServiceTable) -> None:
    """The order of registration leaves no trace."""
    for node, service_id in (("n2", "a"), ("n1", "z"), ("n1", "b")):
        write(registry_of(table), RegisterService(node, Service("web", service_id)))

    keys = [("n1", "b"), ("n1", "w"), ("n1", "z"), ("n2", "a")]
    assert keys == [instance.key for instance in table.view("web").instances]


def test_a_service_needs_its_node() -> None:
    """A service on an unknown node is refused."""
    table = Registry()[SERVICE_TABLE]

    for command in (
        RegisterService("n1", WEB),
        SetCheck("n1", "c", Status.PASSING),
        SetNodeHealth("n1", FINE.status),
    ):
        assert UNKNOWN_NODE == refusal(table, command)
    assert 0 == table.index


def test_a_check_must_be_known(table: ServiceTable) -> None:
    """A state for a check that no service of the node has is refused."""
    assert UNKNOWN_CHECK == refusal(table, SetCheck("n1", "x", Status.PASSING))


def test_a_check_id_belongs_to_one_service(table: ServiceTable) -> None:
    """A second service of the node with the same check id is refused, and leaves no trace."""
    assert CHECK_TAKEN == refusal(table, RegisterService("n1", DB))
    assert table.view("db").instances == ()
    assert refusal(table, RegisterService("n2", DB)) is None


def test_a_freed_check_id_may_be_taken(table: ServiceTable) -> None:
    """An ID is free again when its check or its service is deregistered."""
    write(
        registry_of(table), RegisterService("n1", Service("web", "w")), DeregisterCheck("n1", "c")
    )
    assert refusal(table, RegisterService("n1", DB)) is None
    write(registry_of(table), DeregisterService("n1", "db"))
    assert refusal(table, RegisterService("n1", WEB)) is None


def test_a_check_result_changes_the_instance(table: ServiceTable) -> None:
    """A new state shows, with the index of its entry."""
    entry(table, 4, SetCheck("n1", "c", Status.PASSING, "ok"))

    (check,) = only(table).checks
    assert (Status.PASSING, "ok", 3, 4) == (
        check.status,
        check.output,
        check.create_index,
        check.modify_index,
    )
    assert (only(table).create_index, only(table).modify_index) == (3, 4)
    assert table.view("web").index == 4


def test_registering_again_keeps_known_checks(table: ServiceTable) -> None:
    """An edited service keeps the state of the checks that it keeps; new ones start anew."""
    new = TtlCheck(9, id="d", status=Status.WARNING)
    edited = Service("web", "w", port=80, checks=[new, WEB.checks[0]])
    write(registry_of(table), SetCheck("n1", "c", Status.PASSING), RegisterService("n1", edited))

    states = [(state.id, state.status) for state in only(table).checks]
    assert states == [("d", Status.WARNING), ("c", Status.PASSING)]


def test_node_health_reaches_every_instance(table: ServiceTable) -> None:
    """A failed node makes its services critical, in one entry; their checks stay as they were."""
    done = entry(table, 5, SetCheck("n1", "c", Status.PASSING), SetNodeHealth("n1", DEAD.status))

    assert Status.CRITICAL is only(table).status
    assert Status.PASSING is only(table).checks[0].status
    assert [("web", RowChange(5, ChangeKind.UPDATED, only(table)))] == done.changes
    assert done.nodes == ["n1"]


def test_a_moved_node_reaches_every_instance(table: ServiceTable) -> None:
    """An instance shows its node's new address."""
    entry(table, 4, RegisterNode(Node("n1", "10.0.0.9")))

    assert only(table).address == "10.0.0.9"
    assert only(table).modify_index == 4


def test_a_node_takes_its_services_with_it(table: ServiceTable) -> None:
    """Deregistering a node leaves nothing of it behind."""
    before = only(table)

    done = entry(table, 4, DeregisterNode("n1"))
    assert [("web", RowChange(4, ChangeKind.REMOVED, before))] == done.changes
    assert done.nodes == ["n1"]
    assert table.node("n1") is None
    assert table.tags({}) == {}
    assert list(table.records) == ["n2"]


def test_an_identical_write_changes_nothing(table: ServiceTable) -> None:
    """Writing an unchanged value moves no index and wakes no reader."""
    entry(table, 4, SetNodeHealth("n1", FINE.status))
    before = tables_of(registry_of(table))

    entry(
        table,
        5,
        RegisterNode(N1),
        RegisterService("n1", WEB),
        SetNodeHealth("n1", FINE.status),
        SetCheck("n1", "c", Status.CRITICAL),
        DeregisterService("n1", "nothing"),
        DeregisterService("nowhere", "nothing"),
        DeregisterNode("nowhere"),
    )
    assert before == tables_of(registry_of(table))


def test_another_service_leaves_an_index_alone(table: ServiceTable) -> None:
    """A reader of one service is not woken by another."""
    entry(table, 4, RegisterService("n1", Service("db")))

    assert table.view("web").index == 3
    assert table.view("db").index == 4
    assert table.index_of(*DEFINITIONS) == 4


def test_a_vanished_service_has_the_index_of_the_last_extinction(table: ServiceTable) -> None:
    """A reader of a service that just lost its last instance sees the index grow."""
    entry(table, 4, DeregisterService("n1", "w"))

    assert View(4, "web", ()) == table.view("web")
    assert View(4, "never there", ()) == table.view("never there")


def test_losing_one_of_two_is_no_extinction(table: ServiceTable) -> None:
    """The index of the service moves, that of absent services does not."""
    entry(table, 4, RegisterService("n2", WEB))
    entry(table, 5, DeregisterService("n2", "w"))

    assert table.view("web").index == 5
    assert table.index_of(BY_SERVICE, "never there") == 0


def test_a_renamed_instance_leaves_one_service_for_another(table: ServiceTable) -> None:
    """Readers of both the old and the new name are notified."""
    before = only(table)
    done = entry(table, 4, RegisterService("n1", Service("api", "w")))

    (after,) = table.view("api").instances
    assert [
        ("web", RowChange(4, ChangeKind.REMOVED, before)),
        ("api", RowChange(4, ChangeKind.ADDED, after)),
    ] == done.changes
    assert after.create_index == 3


def test_an_entry_makes_one_change_of_an_instance(table: ServiceTable) -> None:
    """Readers see whole entries: what was registered and checked at once was added at once."""
    done = entry(
        table,
        4,
        RegisterService("n2", WEB),
        SetCheck("n2", "c", Status.PASSING),
        SetNodeHealth("n2", FINE.status),
    )

    assert [("web", RowChange(4, ChangeKind.ADDED, table.view("web").instances[1]))] == done.changes
    assert done.nodes == ["n2"]


def test_an_instance_added_and_removed_in_one_entry_is_no_change(table: ServiceTable) -> None:
    """An instance registered and removed by the same entry makes no change."""
    done = entry(table, 4, RegisterService("n2", WEB), DeregisterService("n2", "w"))
    assert done.changes == []
    assert table.index_of(*DEFINITIONS) == 3


def test_a_check_from_outside_stays_with_its_service(table: ServiceTable) -> None:
    """An external check counts, and survives a new registration of the service."""
    outside = CheckState("x", Status.WARNING, "slow", "probe from abroad")
    entry(
        table,
        5,
        RegisterCheck("n1", outside, "w"),
        RegisterService("n1", Service("web", "w", checks=WEB.checks)),
    )

    assert [state.id for state in only(table).checks] == ["c", "x"]
    assert outside == only(table).checks[1]
    entry(table, 6, DeregisterCheck("n1", "x"))
    assert [state.id for state in only(table).checks] == ["c"]


def test_a_check_of_the_node_reaches_every_instance(table: ServiceTable) -> None:
    """A failing node check affects all services on the node."""
    full = CheckState("disk", Status.CRITICAL, "full")
    entry(table, 4, RegisterCheck("n1", full))

    assert Status.CRITICAL is only(table).status
    assert (full,) == only(table).node_checks == table.node("n1").checks
    assert [("disk", 4)] == [
        (one.state.id, one.state.modify_index) for one in table.checks(Status.CRITICAL)[1:]
    ]


def test_a_check_needs_its_service_and_an_id_of_its_own(table: ServiceTable) -> None:
    """A check of an unknown service, or with an ID in use, is refused."""
    for command, code in (
        (RegisterCheck("n1", CheckState("x", Status.PASSING), "gone"), UNKNOWN_SERVICE),
        (RegisterCheck("n1", CheckState("c", Status.PASSING)), CHECK_TAKEN),
        (RegisterCheck("n9", CheckState("x", Status.PASSING)), UNKNOWN_NODE),
        (RegisterCheck("n1", CheckState("c", Status.PASSING), "w", cas=9), Refusal.CONFLICT),
    ):
        assert code == refusal(table, command)
    assert 3 == table.index


def test_a_removed_check_comes_back_with_its_service(table: ServiceTable) -> None:
    """A check that a service defines is there again when the service is registered anew."""
    entry(table, 4, DeregisterCheck("n1", "c"))
    assert only(table).checks == ()

    entry(table, 5, RegisterService("n1", WEB))
    assert [state.id for state in only(table).checks] == ["c"]


def test_each_state_of_checks_has_its_index(table: ServiceTable) -> None:
    """A query for critical checks is not woken by a change from passing to warning."""
    entry(table, 4, SetCheck("n1", "c", Status.PASSING))
    done = entry(table, 5, SetCheck("n1", "c", Status.WARNING))

    assert {Status.WARNING, Status.PASSING} == done.statuses
    assert (4, 5, 5, 5) == (
        table.index_of(BY_STATUS, Status.CRITICAL.value),
        table.index_of(BY_STATUS, Status.PASSING.value),
        table.index_of(BY_STATUS, Status.WARNING.value),
        table.index_of(BY_STATUS, ""),
    )


def test_registering_again_notifies_only_for_changed_checks(
    table: ServiceTable,
) -> None:
    """A check that was registered by itself has its service's description back."""
    web = Service("web", "w", checks=[TtlCheck(5, id="c"), TtlCheck(5, id="d")])
    entry(
        table,
        4,
        RegisterService("n1", web),
        RegisterCheck("n1", CheckState("c", Status.PASSING), "w"),
    )
    again = Service("web", "w", checks=[TtlCheck(5, id="c"), TtlCheck(5, id="d")])

    done = entry(table, 5, RegisterService("n1", again))
    assert {Status.PASSING} == done.statuses


def test_a_comparison_that_fails_changes_nothing(table: ServiceTable) -> None:
    """Each command may name the index that it expects to replace."""
    before = tables_of(registry_of(table))
    for command in (
        RegisterNode(Node("n1", "h"), cas=9),
        RegisterNode(Node("n1", "h"), cas=0),
        DeregisterNode("n1", cas=9),
        RegisterService("n1", Service("web", "w"), cas=0),
        DeregisterService("n1", "w", cas=9),
        DeregisterCheck("n1", "c", cas=9),
    ):
        assert Refusal.CONFLICT == refusal(table, command)

    assert before == tables_of(registry_of(table))
    assert refusal(table, RegisterService("n1", Service("web", "w"), cas=3)) is None


def test_a_rollback_restores_the_table(table: ServiceTable) -> None:
    """A node with all that it had comes back, and what was new is gone."""
    write(registry_of(table), RegisterCheck("n1", CheckState("disk", Status.PASSING)))
    before, view, web = tables_of(registry_of(table)), table.node("n1"), table.view("web")
    transaction = undone(
        RegisterService("n2", Service("db")),
        SetCheck("n1", "c", Status.PASSING),
        DeregisterNode("n1"),
        RegisterNode(Node("n1", "10.0.0.9")),
        RegisterNode(Node("n3", "10.0.0.9")),
    )
    write(registry_of(table), transaction)

    assert before == tables_of(registry_of(table))
    assert (view, web, ()) == (table.node("n1"), table.view("web"), table.view("db").instances)
    assert refusal(table, SetCheck("n1", "disk", Status.WARNING)) is None
    assert refusal(table, SetCheck("n1", "c", Status.WARNING)) is None


def test_tags_are_joined_and_sorted(table: ServiceTable) -> None:
    """The list of services has each name once, with every tag that an instance has."""
    entry(
        table,
        4,
        RegisterService("n1", Service("db", "d1", tags=["b", "a"])),
        RegisterService("n2", Service("db", "d2", tags=["b", "c"])),
    )

    assert list(table.tags({}).items()) == [("db", ("a", "b", "c")), ("web", ())]


def test_a_node_is_shown_with_its_health_and_instances(table: ServiceTable) -> None:
    """A node has its own indexes; a service on it moves its own only."""
    entry(table, 4, SetNodeHealth("n1", FINE.status))
    entry(table, 5, RegisterService("n1", Service("db")))

    view = table.node("n1")
    assert view == NodeView(N1, FINE, 1, 4, (*table.view("db").instances, only(table)))
    assert table.index_of(*NODES) == 4


def test_a_snapshot_brings_the_table_back(table: ServiceTable) -> None:
    """A table from a snapshot answers, and goes on, as the one that made it."""
    write(registry_of(table), SetNodeHealth("n1", FINE.status))
    copy = registry_of(table).copy()[SERVICE_TABLE]

    assert table.view("web") == copy.view("web")
    assert table.node("n1") == copy.node("n1")
    for one in (table, copy):
        assert refusal(one, SetCheck("n1", "c", Status.WARNING)) is None
    assert registry_of(table).to_bytes() == registry_of(copy).to_bytes()


def test_a_node_and_a_service_have_indexes_of_their_own(table: ServiceTable) -> None:
    """A check's result changes the instance's index, and not those that `cas` compares with."""
    entry(
        table,
        5,
        SetCheck("n1", "c", Status.PASSING, "ok"),
        SetNodeHealth("n1", Status.PASSING, "alive"),
    )
    found = only(table)

    assert 5 == found.modify_index
    assert (1, 1) == (found.node.create_index, found.node.modify_index)
    assert (3, 3) == (found.service.create_index, found.service.modify_index)
    entry(
        table,
        6,
        RegisterService("n1", Service("web", "w"), cas=3),
        RegisterNode(Node("n1", "h"), cas=1),
    )
    assert (1, 6) == (only(table).node.create_index, only(table).node.modify_index)
