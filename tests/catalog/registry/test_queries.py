"""Tests of reads: their values and indexes."""

from __future__ import annotations

import pytest

from catalog import Node, Service, Status, TtlCheck
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from tests.catalog.stores import Store

EAST = (("zone", "east"),)


@pytest.fixture
def full(store: Store) -> Store:
    """Two nodes, far apart, each with an instance of "web"; keys and a session."""
    store.do(Services.register_node, Node("n1", "10.0.0.1", dict(EAST)))
    store.do(Services.register_node, Node("n2", "10.0.0.2"))
    store.do(Services.set_node_health, "n1", Status.PASSING)
    store.do(Services.register_service, "n1", Service("web", tags=["v1"]))
    second = Service("web", tags=["v2"], checks=[TtlCheck(5, id="c")])
    store.do(Services.register_service, "n2", second)
    store.do(Services.register_service, "n2", Service("db", terminating=True))
    store.do(Coordinates.update, (Coordinate("n1", (0.0,)), Coordinate("n2", (1.0,))))
    for key in ("a/1/x", "a/1/y", "a/2", "b"):
        store.do(Keys.put, key, b"")
    store.do(Sessions.create, SessionRecord("s", "n1"))
    return store


@pytest.mark.parametrize(
    ("query", "arguments", "expected", "index"),
    [
        (Services.names, (), {"db": (), "web": ("v1", "v2")}, 6),
        (Services.names, (EAST,), {"web": ("v1",)}, 6),
        (Keys.names, ("a/",), ("a/1/x", "a/1/y", "a/2"), 10),
        (Keys.names, ("a/", "/"), ("a/1/", "a/2"), 10),
        (Keys.names, ("", "/"), ("a/", "b"), 11),
        (Keys.get, ("zz",), None, 1),
        (Keys.items, ("zz",), (), 11),
        (Services.node, ("zz",), None, 1),
        (Sessions.get, ("zz",), None, 1),
        (Sessions.all, ("n2",), (), 1),
        (Coordinates.find, ("n2",), (Coordinate("n2", (1.0,)),), 7),
    ],
)
def test_a_read_returns_a_value_and_an_index(full, query, arguments, expected, index) -> None:
    """An absent value has an index too."""
    reply = full.read(query, *arguments)

    assert (expected, index) == (reply.value, reply.index)


def test_a_lookup_selects_instances(full: Store) -> None:
    """It uses health, tag, distance and node metadata. A draining instance is not healthy."""

    def nodes(name, *, healthy=False, tag=None, **arguments):
        view = full.read(Services.lookup, name, **arguments).value
        return [instance.node.name for instance in view.select(healthy=healthy, tag=tag).instances]

    assert (["n1"], []) == (nodes("web", healthy=True), nodes("db", healthy=True))
    assert (["n1", "n2"], ["n2"]) == (nodes("web"), nodes("web", tag="v2"))
    assert (["n2", "n1"], ["n1"]) == (nodes("web", near="n2"), nodes("web", node_meta=EAST))


def test_nodes_come_with_their_instances_or_without(full: Store) -> None:
    """Without instances, changes of services do not affect the result."""
    reply = full.read(Services.nodes)
    assert ([1, 2], 6) == ([len(view.instances) for view in reply.value], reply.index)

    reply = full.read(Services.nodes, instances=False, near="n2")
    assert ["n2", "n1"] == [view.node.name for view in reply.value]
    assert ([0, 0], 3) == ([len(view.instances) for view in reply.value], reply.index)


def test_checks_are_returned_with_their_node_and_service(full: Store) -> None:
    """Each check names its node, and its service if it has one."""
    reply = full.read(Services.checks)
    critical = full.read(Services.checks, near="n1", status=Status.CRITICAL).value

    assert [("n1", None, "serfHealth"), ("n2", "web", "c")] == [
        (check.node.name, check.service and check.service.name, check.state.id)
        for check in reply.value
    ]
    assert (5, ["c"]) == (reply.index, [check.state.id for check in critical])
    assert () == full.read(Services.checks, node_meta=EAST, status=Status.CRITICAL).value
    assert () == full.read(Services.checks, status=Status.WARNING).value
