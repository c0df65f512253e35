"""Prepared queries: names, templates, and which instances they give."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from catalog.features.coordinates.table import SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.registry.services.checks import Status
from catalog.features.services.commands import RegisterCheck, RegisterNode, RegisterService
from catalog.features.services.queries import Lookup
from catalog.registry.services.values import CheckState, Node, Service
from catalog.store.command import Applied, Command, Refusal
from catalog_agent.features.queries.requests import ExecuteQuery, ExplainQuery, Queries, RunQuery
from catalog_agent.features.queries.table import DeleteQuery, SetQuery
from catalog_agent.features.queries.values import PreparedQuery, QueryService, Template
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]


def query(name: str, id: str = "", template: Template | None = None, **service) -> SetQuery:
    """Return the command that stores a query."""
    wanted = QueryService(**{"service": "web", **service})
    return SetQuery(PreparedQuery(id or f"id-{name}", wanted, name, template=template))


@pytest.fixture
def full(registry: Registry, write: Write) -> Registry:
    """Three instances of "web": blue that passes, green that warns, and one that is critical."""
    found: list[Command[Any]] = []
    for number, (tag, status) in enumerate(
        (("blue", Status.PASSING), ("green", Status.WARNING), ("red", Status.CRITICAL))
    ):
        node = f"n{number}"
        found += [
            RegisterNode(Node(node, f"10.0.0.{number}", {"rack": tag})),
            RegisterService(node, Service("web", tags=[tag], meta={"v": str(number)})),
            RegisterCheck(node, CheckState("c", status), "web"),
            SetCoordinates([Coordinate(node, (float(number),))]),
        ]
    write(registry, *found)
    return registry


def nodes(registry: Registry, name: str, **asked: Any) -> list[str] | None:
    """Return the nodes that a query gives."""
    result = registry.find(ExecuteQuery(name, **asked))[0]
    return None if result is None else [one.node.name for one in result.instances]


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
def test_a_query_gives_what_it_asks_for(full: Registry, write: Write, service, expected) -> None:
    """It omits critical instances, and sorts by distance if `near` is set."""
    write(full, query("q", **service))

    assert expected == nodes(full, "q") == nodes(full, "id-q")


def test_a_request_can_override_near(full: Registry, write: Write) -> None:
    """The request's `near` replaces that of the query."""
    write(full, query("q", near="n0"))

    assert nodes(full, "q", near="n2") == ["n1", "n0"]


def test_near_may_mean_the_agent_or_the_client(full: Registry, write: Write) -> None:
    """The query or the request may set it. An unknown client address has no effect."""
    write(full, query("q", near="_agent"), query("r", near="_ip"))

    assert nodes(full, "q", agent="n2") == ["n1", "n0"] == nodes(full, "r", address="10.0.0.2")
    assert nodes(full, "q", agent="n2", near="_ip", address="10.0.0.0") == ["n0", "n1"]
    for unknown in ("n9", ""):
        result = full.find(ExecuteQuery("q", agent=unknown))[0]
        assert ("", 2) == (result.near, len(result.instances))
    assert full.find(ExecuteQuery("r", address="10.9.9.9"))[0].near == ""


def test_a_query_runs_without_being_stored(full: Registry) -> None:
    """Another data centre sends the whole query."""
    found, index, topics = full.find(RunQuery(QueryService("web", tags=["green"], near="n0")))

    assert ["n1"] == [one.node.name for one in found]
    assert (full.find(Lookup("web"))[1], (("services", "service", "web"),)) == (index, topics)


def test_a_query_is_explained_as_it_was_written(full: Registry, write: Write) -> None:
    """The explanation has the template filled in."""
    write(full, query("geo-", template=Template(), service="${name.suffix}", near="_agent"))

    explained = full.find(ExplainQuery("geo-web"))[0]
    assert ("web", "_agent") == (explained.service.service, explained.service.near)
    assert full.find(ExplainQuery("none"))[0] is None


def test_a_name_belongs_to_one_query(full: Registry, write: Write) -> None:
    """Another one is refused; a query may change its name, and free it."""
    write(full, query("q"))
    (answer,) = write(full, query("q", id="other"))
    assert Refusal.ID_TAKEN == answer.refusal

    write(full, query("r", id="id-q"))
    assert write(full, query("q", id="other"))[0].ok
    write(full, DeleteQuery("other"))
    assert nodes(full, "q") is None
    assert nodes(full, "r") == ["n0", "n1"]


def test_an_identical_write_changes_nothing(full: Registry, write: Write) -> None:
    """The index stays, and no reader is woken."""
    write(full, query("q"))
    _, index, _ = full.find(Queries())
    full.drain()
    write(full, query("q"))

    assert index == full.find(Queries())[1]
    assert not full.drain()


def test_a_template_matches_names_with_its_prefix(full: Registry, write: Write) -> None:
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


def test_a_template_may_take_a_name_apart(full: Registry, write: Write) -> None:
    """It uses the groups of a regular expression."""
    regexp = Template(regexp="^(.+)-of-(.+)$")
    write(full, query("", id="t", template=regexp, service="${match(2)}", tags=["${match(1)}"]))

    assert nodes(full, "green-of-web") == ["n1"]
    assert nodes(full, "nothing-like-it") == []


def test_a_template_that_yields_an_invalid_name_has_no_result(full: Registry, write: Write) -> None:
    """The filled-in text is too long for a service's name."""
    write(full, query("", id="t", template=Template(), service="${name.full}${name.full}"))

    assert nodes(full, "x" * 600) is None
