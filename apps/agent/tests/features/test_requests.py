"""The requests of the agent's features, and their answers, on the wire."""

from __future__ import annotations

import pytest

from catalog.registry.services.checks import Status
from catalog.registry.sessions.values import SessionRecord
from catalog.node.feature import requests_of
from catalog.rpc.codec import dumps, loads
from catalog.rpc.request import Answerer
from catalog.store.query import Reply
from catalog_agent.features.events.requests import Event, EventList, Events, FireEvent
from catalog_agent.features.history.requests import (
    History,
    InstancesAt,
    LockHolder,
    LockHolders,
    Overview,
    OverviewReport,
    ReportAgent,
)
from catalog_agent.features.history.values import HistoryEvent, HistoryKind, PastInstance, Problem
from catalog_agent.features.queries.requests import (
    ExecuteQuery,
    ExplainQuery,
    GetQuery,
    Queries,
    RunQuery,
)
from catalog_agent.features.queries.values import PreparedQuery, QueryResult, QueryService
from catalog_agent.registry import FEATURES

REQUESTS = tuple(requests_of((), FEATURES))
QUERY = PreparedQuery("q", QueryService("web"), "w")
EVENT = Event("id", "deploy", b"v2", "", "web", "", 3)
EXAMPLES = [
    (Queries(), Reply((QUERY,), 3)),
    (GetQuery("q"), Reply(QUERY, 3)),
    (ExecuteQuery("w", near="n"), Reply(QueryResult(QUERY, (), "n", "dc2", 1), 3)),
    (ExplainQuery("w"), Reply(QUERY, 3)),
    (RunQuery(QueryService("w"), datacenter="dc2"), Reply((), 3)),
    (FireEvent("deploy", b"v2", service="web"), EVENT),
    (Events("deploy", 3, 5.0), EventList((EVENT,), 4)),
    (History(kind=HistoryKind.NODE), Reply((HistoryEvent(1, 1, 5, HistoryKind.NODE, "x"),), 1)),
    (InstancesAt(5), Reply((PastInstance("web", "w", "n", "h", 80, Status.PASSING),), 1)),
    (Overview("v"), OverviewReport("w", "dc1", 5, None, 1, (), (), (), (), None, operator=True)),
    (LockHolders(), (LockHolder("k", SessionRecord("s", "n"), 5, None),)),
    (ReportAgent("n", 5, (Problem("disk", Status.WARNING, "full"),)), True),
]


@pytest.mark.parametrize(("request_", "answer"), EXAMPLES)
def test_requests_and_answers_round_trip(request_, answer):
    """Each is decoded by its own type."""
    assert request_ == loads(dumps(request_), type(request_))
    assert answer == loads(dumps(answer, request_.RESULT), request_.RESULT)


def test_every_request_has_a_name_and_an_example():
    """This ensures that the tests here cover every request."""
    assert set(REQUESTS) == {type(request) for request, _ in EXAMPLES}


def test_only_the_firing_of_an_event_may_not_be_repeated():
    """The other requests change nothing, or the same thing again."""
    assert {FireEvent} == {one for one in REQUESTS if not one.REPEATABLE}


def test_any_server_of_a_data_centre_can_answer_for_events():
    """They concern all its agents."""
    assert {FireEvent, Events} == {
        one for one in REQUESTS if one.ANSWERER is Answerer.AGENT and one.ANY_DATACENTER
    }
