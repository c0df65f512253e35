"""Tests of reads: their values, indexes and topics."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from catalog.features.coordinates.table import Coordinates, SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get, Items, Keys
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import RegisterNode, RegisterService, SetNodeHealth
from catalog.features.services.queries import Checks, GetNode, Lookup, Nodes, Services
from catalog.registry.services.values import Node, Service
from catalog.features.sessions.table import CreateSession, GetSession, Sessions
from catalog.registry.sessions.values import SessionRecord
from catalog.store.command import Applied
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]
EAST = {"zone": "east"}


@pytest.fixture
def full(registry: Registry, write: Write) -> Registry:
    """Two nodes, far apart, each with an instance of "web"; keys and a session."""
    write(
        registry,
        RegisterNode(Node("n1", "10.0.0.1", EAST)),
        RegisterNode(Node("n2", "10.0.0.2")),
        SetNodeHealth("n1", Status.PASSING),
        RegisterService("n1", Service("web", tags=["v1"])),
        RegisterService("n2", Service("web", tags=["v2"], checks=[TtlCheck(5, id="c")])),
        RegisterService("n2", Service("db", terminating=True)),
        SetCoordinates([Coordinate("n1", (0.0,)), Coordinate("n2", (1.0,))]),
        PutKey("a/1/x", b""),
        PutKey("a/1/y", b""),
        PutKey("a/2", b""),
        PutKey("b", b""),
        CreateSession(SessionRecord("s", "n1")),
    )
    return registry


@pytest.mark.parametrize(
    ("read", "expected", "index", "topics"),
    [
        (Services(), {"db": (), "web": ("v1", "v2")}, 6, [("services", "definitions", "")]),
        (
            Services(node_meta=EAST),
            {"web": ("v1",)},
            6,
            [("services", "definitions", ""), ("services", "nodes", "")],
        ),
        (Keys("a/"), ("a/1/x", "a/1/y", "a/2"), 10, [("keys", "prefix", "a/")]),
        (Keys("a/", separator="/"), ("a/1/", "a/2"), 10, [("keys", "prefix", "a/")]),
        (Keys("", separator="/"), ("a/", "b"), 11, [("keys", "prefix", "")]),
        (Get("zz"), None, 0, [("keys", "key", "zz")]),
        (Items("zz"), (), 11, [("keys", "", "")]),
        (GetNode("zz"), None, 0, [("services", "node", "zz")]),
        (GetSession("zz"), None, 0, [("sessions", "key", "zz")]),
        (Sessions("n2"), (), 0, [("sessions", "node", "n2")]),
        (Checks(Status.WARNING), (), 0, [("services", "status", "warning")]),
        (Coordinates("n2"), (Coordinate("n2", (1.0,)),), 7, [("coordinates", "key", "n2")]),
    ],
    ids=repr,
)
def test_a_read_returns_a_value_an_index_and_topics(full, read, expected, index, topics) -> None:
    """An absent value has an index too."""
    assert (expected, index, tuple(topics)) == full.find(read)


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (Lookup("web"), ["n1"]),
        (Lookup("db", healthy=True), []),
        (Lookup("web", healthy=False), ["n1", "n2"]),
        (Lookup("web", healthy=False, tag="v2"), ["n2"]),
        (Lookup("web", healthy=False, near="n2"), ["n2", "n1"]),
        (Lookup("web", healthy=False, node_meta=EAST), ["n1"]),
    ],
)
def test_a_lookup_selects_instances(full: Registry, read: Lookup, expected: list[str]) -> None:
    """It uses health, tag, distance and node metadata. A draining instance is not healthy."""
    assert expected == [one.node.name for one in full.find(read)[0].instances]


def test_nodes_come_with_their_instances_or_without(full: Registry) -> None:
    """Without instances, changes of services do not affect the result."""
    found, index, topics = full.find(Nodes())
    assert ([1, 2], 6, (("services", "", ""),)) == (
        [len(one.instances) for one in found],
        index,
        topics,
    )

    found, index, topics = full.find(Nodes(instances=False, near="n2"))
    assert ["n2", "n1"] == [one.node.name for one in found]
    assert ([0, 0], 3, (("services", "nodes", ""),)) == (
        [len(one.instances) for one in found],
        index,
        topics,
    )


def test_checks_come_with_where_they_belong(full: Registry) -> None:
    """Each check names its node, and its service if it has one."""
    found, index, _ = full.find(Checks())

    assert [("n1", None, "serfHealth"), ("n2", "web", "c")] == [
        (one.node.name, one.service and one.service.name, one.state.id) for one in found
    ]
    assert index == 5
    assert [one.state.id for one in full.find(Checks(Status.CRITICAL, near="n1"))[0]] == ["c"]
    assert full.find(Checks(Status.CRITICAL, node_meta=EAST))[0] == ()
