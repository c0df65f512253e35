"""Agents of the library alone, in a cluster whose servers have the agent's features."""

from __future__ import annotations

import base64
import logging

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, CatalogError, PermissionDenied, ProtocolError, Service
from catalog.cluster.operator import Peers
from catalog.members import JoinGossip
from catalog_agent.features.events import Events, FireEvent
from catalog_agent.features.history.requests import History, Overview
from catalog_agent.features.queries import ExecuteQuery, PreparedQuery, QueryService, SetQuery
from tests.catalog.conftest import PATIENCE, Agents

pytestmark = pytest.mark.long

DENY = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")
KEY = base64.b64encode(bytes(32)).decode()
LACKS = "lacks the feature 'history', the feature 'queries'"
QUERY = SetQuery(PreparedQuery("q", QueryService("web"), "any-web"))


@pytest.fixture
async def embedded(agents: Agents) -> Agents:
    """A factory for agents of `catalog.open_catalog`; `agents` has those of the program."""
    return evolve(agents, features=())


@pytest.mark.parametrize("acl", [AccessConfig(), DENY], ids=["open", "tokens"])
async def test_an_embedded_client_agent_works_and_logs_no_problem(
    agents, embedded, eventually, caplog, acl
):
    """The servers show it to the agent's features, and their events do not disturb it."""
    server = (await agents.start_three(acl=acl, encrypt=KEY))["s1"]
    root = server.with_token("root")
    await root.do(QUERY)
    await root.ask(FireEvent("early"))
    caplog.clear()

    agent = await embedded.start("app", join=[server.address], acl=acl, encrypt=KEY)
    app = agent.with_token("root")
    await app.register(Service("web", port=80))
    await root.ask(FireEvent("deploy", service="web"))
    await root.ask(FireEvent("all"))
    async with app.lock("job"), app.subscribe("web") as web:
        await app.put("color", b"green")
        await anext(web)

    async def is_found() -> bool:
        return bool((await root.read(ExecuteQuery("any-web"))).instances)

    await eventually(is_found)
    assert b"green" == (await root.get("color")).value
    assert "all" in [one.name for one in (await root.ask(Events())).events]
    assert "'app'" in repr(await root.ask(History()))
    assert "'app'" in repr(await root.ask(Overview()))
    assert [] == [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]
    if acl.enabled:
        with pytest.raises(PermissionDenied):
            await agent.put("color", b"red")


async def test_no_server_answers_in_place_of_an_embedded_agent(agents, embedded):
    """The server's events are other ones than those that are addressed to this agent."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    agent = await embedded.start("app", join=[server.address])
    await server.ask(FireEvent("reboot", node="s1"))

    with pytest.raises(ProtocolError, match="open the agent with the feature"):
        await agent.ask(Events())


@pytest.mark.parametrize("caller", ["embedded", "cluster"])
async def test_an_embedded_server_is_not_admitted(agents, embedded, eventually, caplog, caller):
    """It says what it lacks and what to do, whichever side has called the other."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    settings = {"join": [server.address]} if caller == "embedded" else {"bootstrap_expect": 3}
    late = await embedded.start_server("s2", **settings)
    if caller == "cluster":
        await server.ask(JoinGossip((late.address,)))

    async def is_refused() -> bool:
        return f"s2 {LACKS}" in caplog.text and LACKS in str(await late.info())

    await eventually(is_refused)
    assert "or as a client agent" in str(await late.info())
    assert ["s1"] == [one.name for one in (await server.ask(Peers())).peers]
    await server.put("color", b"green")


async def test_an_embedded_server_is_no_founder(agents, embedded, eventually):
    """All sides say why they wait, and the cluster forms when a third server has all features."""
    first = await agents.start_server("s1", bootstrap_expect=3)
    settings = {"bootstrap_expect": 3, "join": [first.address]}
    await agents.start_server("s2", **settings)
    other = await embedded.start_server("app", **settings)

    async def both_say_why() -> bool:
        states = [str(await one.info()) for one in (first, other)]
        return all(f"app {LACKS}" in one and "the same features" in one for one in states)

    await eventually(both_say_why)
    await agents.start_server("s3", **settings)
    with trio.fail_after(PATIENCE):
        await first.put("color", b"green")
    assert ["s1", "s2", "s3"] == sorted(one.name for one in (await first.ask(Peers())).peers)


async def test_the_agents_features_wait_in_a_cluster_of_embedded_servers(
    agents, embedded, eventually
):
    """Its server is admitted, as in a rolling upgrade, and writes nothing that the others lack."""
    server = await embedded.start_server("s1", bootstrap_expect=1)
    await server.put("color", b"green")
    late = await agents.start_server("s2", join=[server.address])
    with trio.fail_after(PATIENCE):
        await late.wait_leader()

    with pytest.raises((CatalogError, ValueError), match="feature"):
        await late.do(QUERY)
    await late.put("color", b"red")
    assert b"red" == (await server.get("color")).value
