"""Dispatch of requests, with routes that write down what they are asked."""

from __future__ import annotations

import pytest

from catalog.cluster.operator import AddServer, Peers
from catalog.members import Info, Leave, Members, Metrics
from catalog.features.kv.queries import Get
from catalog.features.local.requests import Heartbeat, Register
from catalog.registry.services.values import Service
from catalog.rpc.dispatch import Dispatcher, check_forwardable
from catalog.rpc.request import Answerer, answers, handlers_of
from catalog.wan.requests import Datacenters, ForceLeaveWan, JoinWan
from tests.catalog.standard import REQUESTS


class Way:
    """A route that answers with its name."""

    def __init__(self, name: str) -> None:
        self.name = name

    async def ask(self, request, *, no_forward=False):
        return self.name


class Agent:
    """Answers one request by itself."""

    @answers(Info)
    async def info(self, request):
        return "agent"


@pytest.fixture
def dispatcher() -> Dispatcher:
    """An agent of data centre a."""
    return Dispatcher("a", handlers_of(Agent()), servers=Way("servers"), wan=Way("wan"))


@pytest.mark.parametrize(
    ("request_", "answerer"),
    [
        (Get("k", datacenter="b"), "wan"),
        (Info(datacenter="b"), "wan"),
        (Datacenters(), "wan"),
        (JoinWan(()), "wan"),
        (ForceLeaveWan("s.b"), "wan"),
        (Info(), "agent"),
        (Info(datacenter="a"), "agent"),
        (Get("k"), "servers"),
        (Get("k", datacenter="a"), "servers"),
        (AddServer("s9"), "servers"),
    ],
)
async def test_a_request_goes_where_its_declaration_says(dispatcher, request_, answerer):
    """It goes to the data centre that it names, or to the agent, its servers or the WAN pool."""
    assert answerer == await dispatcher.answer(request_)


@pytest.mark.parametrize("request_", [Get("k"), Peers(), Info(), Members()])
def test_any_server_of_a_data_centre_can_answer_these(request_):
    """They read its catalog, or concern all its agents."""
    check_forwardable(request_)


@pytest.mark.parametrize(
    "request_",
    [Register(Service("web")), Heartbeat("web"), Leave(), Metrics(), AddServer("s9")],
)
def test_requests_about_one_agent_are_not_forwarded(request_):
    """A server cannot join another data centre's Raft cluster either."""
    with pytest.raises(ValueError, match="data centre: ask an agent there"):
        check_forwardable(request_)


async def test_a_request_from_another_data_centre_is_for_this_one(dispatcher):
    """Nothing is forwarded: two data centres that do not reach each other stay apart."""
    assert "servers" == await dispatcher.answer_remote(Get("k", datacenter="a"))
    for other in ("", "b"):
        with pytest.raises(ValueError, match="which does not forward it"):
            await dispatcher.answer_remote(Get("k", datacenter=other))


def test_few_requests_about_one_agent_can_be_forwarded():
    """A new request type is local unless its declaration says otherwise."""
    forwardable = {
        kind for kind in REQUESTS if kind.ANSWERER is Answerer.AGENT and kind.ANY_DATACENTER
    }

    assert {
        "Members",
        "Info",
        "ChangeKeyring",
        "GossipServices",
        "InspectCluster",
    } == {kind.__name__ for kind in forwardable}
