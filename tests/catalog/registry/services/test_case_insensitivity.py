"""Names and IDs are found in any case, but those of agents stay apart."""

from __future__ import annotations

import pytest

from catalog._agent.reconcile import MemberView, reconcile
from catalog._cluster.agent_info import MemberHealth
from catalog._registry.services.checks import Status
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service
from tests.catalog.registry.services.steps import Scripted, instances, node_names, undone
from tests.catalog.stores import Store


def test_agents_and_their_services_may_differ_in_case_alone() -> None:
    """Gossip and the agent count them as two, so the catalog must not drop one of them."""
    store = Store()
    store.do(Services.register_agent, Node("A", "", id="1"))
    store.do(Services.register_node, Node("a", "", id="2"))
    for name in ("Web", "web"):
        store.do(Services.register_service, "A", Service(name))
    store.do(Services.deregister_node, "a")

    assert [("A", "Web"), ("A", "web")] == [instance.key for instance in instances(store, "WEB")]


def test_case_variants_are_found_after_a_rollback_and_in_a_snapshot() -> None:
    """Otherwise replicas would apply the same command differently."""
    store = Store(Scripted())
    store.do(Services.register_node, Node("Host", ""))
    store.do(Services.register_service, "host", Service("Web"))
    undone(store, lambda it: it.services.deregister_node("HOST"))
    copy = store.copy()
    for replica in (store, copy):
        replica.do(Services.register_service, "HOST", Service("WEB", port=80))

    assert [("Host", "Web")] == [instance.key for instance in instances(copy, "web")]
    assert store.snapshot() == copy.snapshot()


def test_a_repeated_removal_spares_the_other_service_of_an_agent() -> None:
    """An agent repeats a command whose answer was lost."""
    store = Store()
    store.do(Services.register_agent, Node("n", ""))
    for name in ("Web", "web"):
        store.do(Services.register_service, "n", Service(name))
    for _ in range(2):
        store.do(Services.deregister_service, "n", "web")

    assert [("n", "Web")] == [instance.key for instance in instances(store, "web")]


@pytest.mark.parametrize("was_agent", [True, False])
def test_the_node_of_an_agent_keeps_the_case_of_its_name(was_agent: bool) -> None:
    """The leader has nothing more to write then, also while gossip remembers an earlier name."""
    store, old = Store(), Node("Host", "", id="1" if was_agent else "")
    members = {"host": MemberView(Node("host", "", id="1"))}
    store.do(Services.register_node, old)
    if was_agent:
        store.do(Services.set_node_health, "Host", Status.PASSING)
        members["Host"] = MemberView(old, MemberHealth.FAILED)

    def operations():
        nodes = {view.node.name: view for view in store.read(Services.nodes).value}
        gone, living = reconcile(nodes, members, leader="s")
        return gone + living

    for operation in operations():
        store.do(*operation)

    assert [] == operations()
    left = ["host"] if was_agent else ["Host", "host"]  # the failed agent has the same ID
    assert left == node_names(store)
