"""The standard parts in one registry: results, snapshots and notifications."""

from __future__ import annotations

import pytest

from catalog import Node, Refused, Service, Status, TtlCheck
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import UNKNOWN_NODE, Services
from catalog._registry.steps import PutKey, RegisterNode, RegisterService
from catalog._registry.transactions import Transactions
from tests.catalog.stores import Store

NODE = Node("n1", "10.0.0.1")
WEB = Service("web", tags=["blue"], checks=[TtlCheck(5, id="c")])


def bring_up(store: Store) -> list[int]:
    """Register a healthy instance."""
    return [
        store.do(Services.register_node, NODE),
        store.do(Services.register_service, "n1", WEB),
        store.do(Services.set_check, "n1", "c", Status.PASSING),
    ]


def test_every_command_is_answered_with_its_index(store: Store) -> None:
    """Reads see its effect at that index."""
    assert [1, 2, 3] == bring_up(store)
    assert 3 == store.read(Services.lookup, "web").index


def test_a_refused_command_stops_no_server(store: Store) -> None:
    """An impossible command gets a refusal, and the next entry is applied."""
    with pytest.raises(Refused) as refused:
        store.do(Services.set_check, "n1", "c", Status.PASSING)

    assert (UNKNOWN_NODE, [2, 3, 4]) == (refused.value.code, bring_up(store))


def test_lookup_omits_unhealthy_instances(store: Store) -> None:
    """A node that has failed makes its instances unhealthy."""
    bring_up(store)
    view = store.read(Services.lookup, "web").value
    assert [1, 0] == [
        len(view.select(healthy=True, tag=tag).instances) for tag in ("blue", "green")
    ]

    store.do(Services.set_node_health, "n1", Status.CRITICAL)
    view = store.read(Services.lookup, "web").value
    assert ((), 1, 4) == (view.select(healthy=True).instances, len(view.instances), view.index)


def test_removals_are_applied(store: Store) -> None:
    """Services, nodes and keys can be removed."""
    bring_up(store)
    store.do(Keys.put, "k", b"")
    store.do(Services.deregister_service, "n1", "web")
    store.do(Keys.delete, "k")
    store.do(Services.deregister_node, "n1")

    assert {} == store.read(Services.names).value
    assert () == store.read(Services.nodes).value
    assert store.read(Keys.get, "k").value is None


def test_a_command_that_changes_nothing_wakes_nobody(store: Store) -> None:
    """The same registration is repeated."""
    bring_up(store)

    store.do(Services.register_node, NODE)
    assert not store.changed
    store.do(Services.register_service, "n1", WEB)
    assert not store.changed
    store.do(Keys.delete, "gone")
    assert not store.changed


def test_a_check_result_does_not_change_the_service_list_index(store: Store) -> None:
    """Check results do not end blocking queries for the lists of services and nodes."""
    bring_up(store)
    store.do(Services.set_check, "n1", "c", Status.WARNING)

    assert 2 == store.read(Services.names).index
    assert 1 == store.read(Services.nodes, instances=False).index


def test_a_restored_registry_is_equal(store: Store) -> None:
    """Snapshot and restore are exact, and what is applied after gives equal registries."""
    bring_up(store)
    store.do(Keys.put, "k", b"v")
    store.do(Keys.put, "l", b"")
    store.do(Keys.delete, "l")
    copy = store.copy()
    assert store.read(Services.lookup, "web") == copy.read(Services.lookup, "web")

    for replica in (store, copy):
        replica.do(Services.set_check, "n1", "c", Status.WARNING)
        replica.do(Keys.put, "k", b"w", cas=4)
        replica.do(Keys.put, "l", b"", cas=0)
    assert store.snapshot() == copy.snapshot()


def test_states_do_not_depend_on_the_order_of_registration() -> None:
    """Registries that hold the same are equal, whichever came first in an entry."""
    nodes = [RegisterNode(Node(name, "10.0.0.1")) for name in ("n1", "n2")]
    services = [RegisterService(name, Service("web")) for name in ("n1", "n2")]
    keys = [PutKey("a", b""), PutKey("b", b"")]
    first, second = Store(), Store()
    first.do(Transactions.apply, (*nodes, *services, *keys))
    second.do(Transactions.apply, (*nodes[::-1], *services[::-1], *keys[::-1]))

    for query in (Services.nodes, Keys.items):
        assert first.read(query) == second.read(query)
