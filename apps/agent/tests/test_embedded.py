"""Agents of the library alone, in a cluster whose servers have the agent's features."""

from __future__ import annotations

import base64
import logging

import pytest
import trio
from attrs import evolve

from catalog import (
    AccessConfig,
    Denied,
    ProtocolError,
    Registry,
    Service,
)
from catalog.operator import Membership, Operator
from catalog_agent.features.events import UserEvents
from catalog_agent.features.history import History, Overviews
from catalog_agent.features.queries import PreparedQuery, Queries, QueryExecution, QueryService
from tests.catalog.conftest import TEST_TIMEOUT, Agents

pytestmark = pytest.mark.long

DENY = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")
KEY = base64.b64encode(bytes(32)).decode()
LACKS = "s2 lacks the command"
QUERY = PreparedQuery("q", QueryService("web"), "any-web")


@pytest.fixture
async def embedded(agents: Agents) -> Agents:
    """A factory for agents of `catalog.open_catalog`; `agents` has those of the program."""
    return evolve(agents, registry_type=Registry, opener=None)


@pytest.mark.parametrize("acl", [AccessConfig(), DENY], ids=["open", "tokens"])
async def test_an_embedded_client_agent_works_and_logs_no_problem(
    agents, embedded, eventually, caplog, acl
):
    """The servers show it to the agent's features, and their events do not disturb it."""
    server = (await agents.start_three(acl=acl, encrypt=KEY))["s1"]
    root = server.with_token("root")
    await root.do(Queries.set, QUERY)
    await root.call(UserEvents.fire, "early")
    caplog.clear()

    agent = await embedded.start("app", join=[server.address], acl=acl, encrypt=KEY)
    app = agent.with_token("root")
    await app.register(Service("web", port=80))
    await root.call(UserEvents.fire, "deploy", service="web")
    await root.call(UserEvents.fire, "all")
    async with app.lock("job"), app.subscribe("web") as web:
        await app.put("color", b"green")
        await anext(web)

    async def is_found() -> bool:
        return bool((await root.call(QueryExecution.execute, "any-web")).value.instances)

    await eventually(is_found)
    assert b"green" == (await root.get("color")).value
    assert "all" in [event.name for event in (await root.call(UserEvents.list)).events]
    assert "'app'" in repr(await root.read(History.events))
    assert "'app'" in repr(await root.call(Overviews.overview))
    assert [] == [
        record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING
    ]
    if acl.enabled:
        with pytest.raises(Denied):
            await agent.put("color", b"red")


async def test_no_server_answers_in_place_of_an_embedded_agent(agents, embedded):
    """The server's events are other ones than those that are addressed to this agent."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    agent = await embedded.start("app", join=[server.address])
    await server.call(UserEvents.fire, "reboot", node="s1")

    with pytest.raises(ProtocolError, match="does not offer UserEvents"):
        await agent.call(UserEvents.list)


@pytest.mark.parametrize("caller", ["embedded", "cluster"])
async def test_an_embedded_server_is_not_admitted(agents, embedded, eventually, caplog, caller):
    """It says what it lacks and what to do, whichever side has called the other."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    settings = {"join": [server.address]} if caller == "embedded" else {"bootstrap_expect": 3}
    late = await embedded.start_server("s2", **settings)
    if caller == "cluster":
        await server.call(Membership.join_gossip, (late.address,))

    async def is_refused() -> bool:
        return LACKS in caplog.text and LACKS in str(await late.info())

    await eventually(is_refused)
    assert "or as a client agent" in str(await late.info())
    assert ["s1"] == [peer.name for peer in (await server.call(Operator.peers)).peers if peer.voter]
    await server.put("color", b"green")


async def test_an_embedded_initial_voter_keeps_the_agents_features_inactive(agents, embedded):
    """The cluster forms with what all its servers have, as in a rolling upgrade."""
    first = await agents.start_server("s1", bootstrap_expect=3)
    settings = {"bootstrap_expect": 3, "join": [first.address]}
    await agents.start_server("s2", **settings)
    other = await embedded.start_server("app", **settings)

    with trio.fail_after(TEST_TIMEOUT):
        await first.wait_leader()
        await first.put("color", b"green")
    with pytest.raises((TypeError, ValueError), match=r"has no command|release"):
        await first.do(Queries.set, QUERY)
    assert b"green" == (await other.get("color")).value


async def test_the_agents_features_stay_inactive_in_a_cluster_of_embedded_servers(
    agents, embedded, eventually
):
    """Its server is admitted, as in a rolling upgrade, and writes nothing that the others lack."""
    server = await embedded.start_server("s1", bootstrap_expect=1)
    await server.put("color", b"green")
    late = await agents.start_server("s2", join=[server.address])
    with trio.fail_after(TEST_TIMEOUT):
        await late.wait_leader()

    with pytest.raises((TypeError, ValueError), match=r"has no command|new in this release"):
        await late.do(Queries.set, QUERY)
    await late.put("color", b"red")
    assert b"red" == (await server.get("color")).value
