"""Prepared queries: names, templates, and which instances they give."""

from __future__ import annotations

from typing import Any

import pytest

from catalog import Node, Refusal, Service, Status
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog_agent.features.queries import PreparedQuery, Queries, QueryService, Template
from tests.catalog.registry.services.steps import refusal
from tests.catalog.stores import Store


def query(name: str, id: str = "", template: Template | None = None, **service) -> PreparedQuery:
    """Return a query, by default for the service "web"."""
    wanted = QueryService(**{"service": "web", **service})
    return PreparedQuery(id or f"id-{name}", wanted, name, template=template)


def write(store: Store, *queries: PreparedQuery) -> None:
    """Store queries."""
    for prepared in queries:
        store.do(Queries.set, prepared)


@pytest.fixture
def full(store: Store) -> Store:
    """Three instances of "web": blue that passes, green that warns, and one that is critical."""
    for number, (tag, status) in enumerate(
        (("blue", Status.PASSING), ("green", Status.WARNING), ("red", Status.CRITICAL))
    ):
        node = f"n{number}"
        store.do(Services.register_node, Node(node, f"10.0.0.{number}", {"rack": tag}))
        store.do(
            Services.register_service, node, Service("web", tags=[tag], meta={"v": str(number)})
        )
        store.do(Services.register_check, node, CheckState("c", status), "web")
        store.do(Coordinates.update, (Coordinate(node, (float(number),)),))
    return store


def nodes(store: Store, name: str, **asked: Any) -> list[str] | None:
    """Return the nodes that a query gives."""
    result = store.read(Queries.select, name, **asked).value
    return None if result is None else [instance.node.name for instance in result.instances]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({}, ["n0", "n1"]),
        ({"only_passing": True}, ["n0"]),
        ({"tags": ["GREEN"]}, ["n1"]),
        ({"tags": ["!blue"]}, ["n1"]),
        ({"node_meta": {"rack": "blue"}}, ["n0"]),
        ({"service_meta": {"v": "1"}}, ["n1"]),
        ({"ignore_check_ids": ["c"]}, ["n0", "n1", "n2"]),
        ({"near": "n2"}, ["n1", "n0"]),
        ({"service": "other"}, []),
    ],
)
def test_a_prepared_query_returns_the_matching_instances(full: Store, service, expected) -> None:
    """It omits critical instances, and sorts by distance if `near` is set."""
    write(full, query("q", **service))

    assert expected == nodes(full, "q") == nodes(full, "id-q")


def test_a_request_can_override_near(full: Store) -> None:
    """The request's `near` replaces that of the query."""
    write(full, query("q", near="n0"))

    assert nodes(full, "q", near="n2") == ["n1", "n0"]


def test_near_may_mean_the_agent_or_the_client(full: Store) -> None:
    """The query or the request may set it. An unknown client address has no effect."""
    write(full, query("q", near="_agent"), query("r", near="_ip"))

    assert nodes(full, "q", agent="n2") == ["n1", "n0"] == nodes(full, "r", address="10.0.0.2")
    assert nodes(full, "q", agent="n2", near="_ip", address="10.0.0.0") == ["n0", "n1"]
    for unknown in ("n9", ""):
        result = full.read(Queries.select, "q", agent=unknown).value
        assert ("", 2) == (result.near, len(result.instances))
    assert full.read(Queries.select, "r", address="10.9.9.9").value.near == ""


def test_a_query_runs_without_being_stored(full: Store) -> None:
    """Another data centre sends the whole query."""
    found = full.read(Queries.run, QueryService("web", tags=["green"], near="n0"))
    topics = full.depends

    assert ["n1"] == [row.node.name for row in found.value]
    assert full.read(Services.lookup, "web").index == found.index
    assert topics >= full.depends


def test_a_query_is_explained_as_it_was_written(full: Store) -> None:
    """The explanation has the template filled in."""
    write(full, query("geo-", template=Template(), service="${name.suffix}", near="_agent"))

    explained = full.read(Queries.explain, "geo-web").value
    assert ("web", "_agent") == (explained.service.service, explained.service.near)
    assert full.read(Queries.explain, "none").value is None


def test_a_name_belongs_to_one_query(full: Store) -> None:
    """Another one is refused; a query may change its name, and free it."""
    write(full, query("q"))
    assert Refusal.ID_TAKEN == refusal(full, Queries.set, query("q", id="other"))

    write(full, query("r", id="id-q"))
    write(full, query("q", id="other"))
    full.do(Queries.delete, "other")
    assert nodes(full, "q") is None
    assert nodes(full, "r") == ["n0", "n1"]


def test_an_identical_write_changes_nothing(full: Store) -> None:
    """The index stays, and no reader is woken."""
    write(full, query("q"))
    index = full.read(Queries.all).index
    write(full, query("q"))

    assert not full.changed
    assert index == full.read(Queries.all).index


def test_a_template_matches_names_with_its_prefix(full: Store) -> None:
    """The longest prefix wins, and an exact name takes precedence."""
    write(
        full,
        query("", id="all", template=Template(), service="${name.full}"),
        query("geo-", template=Template(), service="${name.suffix}"),
        query("geo-x-", template=Template(), service="nothing"),
        query("geo-exact", tags=["green"]),
    )

    assert nodes(full, "web") == ["n0", "n1"]
    assert nodes(full, "geo-web") == ["n0", "n1"]
    assert nodes(full, "geo-x-web") == []
    assert nodes(full, "geo-exact") == ["n1"]


def test_a_template_may_capture_parts_of_a_name(full: Store) -> None:
    """It uses the groups of a regular expression."""
    regexp = Template(regexp="^(.+)-of-(.+)$")
    write(full, query("", id="t", template=regexp, service="${match(2)}", tags=["${match(1)}"]))

    assert nodes(full, "green-of-web") == ["n1"]
    assert nodes(full, "nothing-like-it") == []


def test_a_template_that_yields_an_invalid_name_has_no_result(full: Store) -> None:
    """The filled-in text is too long for a service's name."""
    write(full, query("", id="t", template=Template(), service="${name.full}${name.full}"))

    assert nodes(full, "x" * 600) is None


def test_a_query_is_deleted_with_its_session(full: Store) -> None:
    """A prepared query may be bound to a session."""
    full.do(Sessions.create, SessionRecord("a", "n0", node_checks=()))
    write(full, PreparedQuery("q", QueryService("web"), session="a"))
    assert full.read(Queries.get, "q").value is not None
    full.do(Sessions.destroy, "a")

    assert full.read(Queries.get, "q").value is None
