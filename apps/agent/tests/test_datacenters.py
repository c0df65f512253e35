"""HTTP, DNS and the command, asked in one data centre about another.

Both have a node of the same name, so what is mixed up shows.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random
from typing import Any, TypeAlias

import dns.message
import httpx
import pytest
import trio
from dns.rcode import Rcode

import rumor
from catalog import Agent, Service, connect
from catalog.operator import Wan
from catalog_agent.cli import main
from catalog_agent.dns.server import DnsServer
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.features.events import UserEvents
from catalog_agent.features.queries import (
    Failover,
    PreparedQuery,
    Queries,
    QueryExecution,
    QueryService,
)
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry
from quorum import Config

Run: TypeAlias = Callable[..., Awaitable[tuple[int, str, str]]]
Ask: TypeAlias = Callable[..., Awaitable[tuple[Rcode, list[str]]]]

LIMIT_SECONDS = 40


@pytest.fixture
async def home(agents, eventually) -> Agent:
    """A server of data centre `home`, which knows one of `away`, where `web` runs."""

    async def start(datacenter: str, *known: str) -> Agent:
        agent: Agent = await agents.start(
            "n1",
            server=True,
            bootstrap_expect=1,
            datacenter=datacenter,
            bind_wan="127.0.0.1:0",
            retry_join_wan=known,
            gossip_wan=rumor.Config.local(),
            raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
        )
        with trio.fail_after(LIMIT_SECONDS):
            await agent.wait_leader()
        return agent

    home = await start("home")
    away = await start("away", home.address_wan or "")
    await away.register(Service("web", address="10.0.0.9", port=80, tags=["blue"]))

    async def have_met() -> bool:
        return len(await home.call(Wan.datacenters)) == 2

    await eventually(have_met)
    return home


@pytest.fixture
async def web(home) -> AsyncIterator[httpx.AsyncClient]:
    """A client of the HTTP API; paths begin after `/v1/`."""
    transport = httpx.ASGITransport(build_app(Site(home, "n1", "home")))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as client:
        yield client


@pytest.fixture
def ask(home) -> Ask:
    """Ask by DNS; return the code, and the answers as text."""
    server = DnsServer(home, datacenter="home", settings=DnsSettings(), random=Random(1))

    async def ask(name: str, kind: str = "A") -> tuple[Rcode, list[str]]:
        data = await server.respond(dns.message.make_query(name, kind).to_wire())
        assert data is not None
        reply = dns.message.from_wire(data)
        return reply.rcode(), [str(record) for rrset in reply.answer for record in rrset]

    return ask


@pytest.fixture
def run(home, capsys, monkeypatch) -> Run:
    """Run the command against the agent at home; return its status, output and errors."""
    monkeypatch.setenv("CATALOG_AGENT", home.address)

    async def run(line: str) -> tuple[int, str, str]:
        with trio.fail_after(LIMIT_SECONDS):
            status = await trio.to_thread.run_sync(main, line.split())
        output, errors = capsys.readouterr()
        return status, output, errors

    return run


async def keep_query(agent: Agent) -> None:
    """Store the query `near`, which finds web locally or in the nearest data centre."""
    service = QueryService("web", Failover(nearest_n=1))
    await agent.do(Queries.set, PreparedQuery("q1", service, "near"))


async def test_every_call_of_the_http_api_may_name_a_data_centre(web, home):
    """Reads and writes go to the named data centre, and change nothing locally."""
    there: dict[str, Any] = {"params": {"dc": "away"}}
    assert ["home", "away"] == (await web.get("catalog/datacenters")).json()
    assert (await web.put("kv/a", content=b"1", **there)).json()
    assert b"1" == (await web.get("kv/a?raw&dc=away")).content
    steps = [{"KV": {"Verb": "set", "Key": "b", "Value": "MQ=="}}]
    assert 200 == (await web.put("txn", json=steps, **there)).status_code
    session = (await web.put("session/create", json={}, **there)).json()["ID"]
    assert [session] == [record["ID"] for record in (await web.get("session/list", **there)).json()]
    body = {"Datacenter": "away", "Node": "db", "Address": "10.0.0.8"}
    assert (await web.put("catalog/register", json=body)).json()
    nodes = (await web.get("catalog/nodes", **there)).json()
    assert [("db", "away"), ("n1", "away")] == [
        (entry["Node"], entry["Datacenter"]) for entry in nodes
    ]
    assert 1 == len((await web.get("health/service/web", **there)).json())
    assert {"away"} == set((await web.get("operator/usage", **there)).json()["Usage"])
    leaders = [(await web.get(path)).json() for path in ("status/leader", "status/leader?dc=away")]
    assert leaders[0] == home.address != leaders[1]

    assert () == await home.keys()
    assert () == await home.sessions()
    assert ["n1"] == [view.node.name for view in await home.nodes()]


async def test_the_servers_of_all_data_centres_are_listed_by_http(web):
    """The list has their coordinates. Endpoints about the agent ignore `dc`."""
    members = (await web.get("agent/members?wan=1")).json()
    assert [("n1.away", "away"), ("n1.home", "home")] == sorted(
        (member["Name"], member["Tags"]["dc"]) for member in members
    )
    places = (await web.get("coordinate/datacenters")).json()
    assert [("home", ["n1"]), ("away", ["n1"])] == [
        (entry["Datacenter"], [place["Node"] for place in entry["Coordinates"]]) for entry in places
    ]
    assert 200 == (await web.get("agent/services?dc=nowhere")).status_code
    address = next(
        f"{member['Addr']}:{member['Port']}" for member in members if member["Name"] == "n1.away"
    )
    assert 200 == (await web.put(f"agent/join/{address}?wan=1")).status_code
    refused = await web.put("agent/force-leave/n1.away?wan=1")
    assert (400, True) == (refused.status_code, "does not know a failed member" in refused.text)


async def test_an_unknown_data_centre_is_an_error_in_consuls_words(web):
    """The details are in a header."""
    for path in ("kv/a", "catalog/services", "status/leader", "query"):
        answer = await web.get(path, params={"dc": "nowhere"})
        assert (500, "No path to datacenter") == (answer.status_code, answer.text)
        assert "'nowhere'" in answer.headers["X-Consul-Reason"]


async def test_a_query_without_local_instances_fails_over(web, ask, home):
    """HTTP, DNS and Python return remote instances until there is a local one again."""
    await keep_query(home)

    found = (await web.get("query/near/execute")).json()
    assert ("away", 1, "away") == (
        found["Datacenter"],
        found["Failovers"],
        found["Nodes"][0]["Node"]["Datacenter"],
    )
    assert (Rcode.NOERROR, ["10.0.0.9"]) == await ask("near.query.consul")
    assert ["1 1 80 0a000009.addr.away.consul."] == (await ask("near.query.consul", "SRV"))[1]
    async with connect(home.address, AgentRegistry) as user:
        result = (await user.call(QueryExecution.execute, "near")).value
        assert result is not None
        assert ("away", 1, 80) == (
            result.datacenter,
            result.failovers,
            result.instances[0].service.port,
        )
        await home.register(Service("web", address="10.0.0.1"))
        result = (await user.call(QueryExecution.execute, "near")).value
        assert result is not None
        assert ("home", 0) == (result.datacenter, result.failovers)
    assert (Rcode.NOERROR, ["10.0.0.1"]) == await ask("near.query.consul")


async def test_names_may_have_a_data_centre(ask):
    """Its case is ignored, and targets contain it. An unknown data centre has no names."""
    for name in ("web.service.away.consul", "blue.web.service.AWAY.consul"):
        assert (Rcode.NOERROR, ["10.0.0.9"]) == await ask(name)
    (server,) = (await ask("consul.service.away.consul", "SRV"))[1]
    assert server.endswith(" n1.node.away.consul.")
    assert (Rcode.NOERROR, ["127.0.0.1"]) == await ask("n1.node.away.consul")
    assert (Rcode.NOERROR, []) == await ask("away.consul")
    for name in ("web.service.consul", "web.service.nowhere.consul", "nowhere.consul"):
        assert (Rcode.NXDOMAIN, []) == await ask(name)


@pytest.mark.long
async def test_an_unreachable_data_centre_differs_from_an_unknown_one(ask, agents):
    """Lookups of its names fail, instead of reporting that they do not exist."""
    await agents.crash("n1")  # the later of the two

    assert (Rcode.SERVFAIL, []) == await ask("web.service.away.consul")


@pytest.mark.long
async def test_the_cli_can_query_any_data_centre(run, home):
    """Keys, services, sessions, members; and lists the data centres with their servers."""
    assert 0 == (await run("kv put a 1 --dc away"))[0]
    assert (0, "1", "") == await run("kv get a --dc away")
    assert () == await home.keys()
    assert ["consul", "web"] == sorted(json.loads((await run("services --dc away --json"))[1]))
    assert 0 == (await run("session create --dc away"))[0]
    assert () == await home.sessions()
    assert "away" in (await run("members --dc away"))[1]
    rows = json.loads((await run("datacenters --json"))[1])
    assert [("home", 1, 1), ("away", 1, 1)] == [
        (entry["name"], entry["alive"], entry["servers"]) for entry in rows
    ]
    assert 3 == len((await run("datacenters"))[1].splitlines())
    servers = json.loads((await run("members --wan --json"))[1])
    assert ["n1.away", "n1.home"] == sorted(server["name"] for server in servers)
    address = next(server["address"] for server in servers if server["name"] == "n1.away")
    assert (0, "1 of 1 answered\n", "") == await run(f"join --wan {address}")


async def test_invalid_remote_requests_are_refused_in_one_line(run):
    """This covers unknown data centres and force-leave of a live server."""
    for line, says in (
        ("kv get a --dc nowhere", "no data centre 'nowhere' is known"),
        ("force-leave --wan n1.away", "does not know a failed member"),
        ("keyring list --wan", "no keyring"),
    ):
        status, out, err = await run(line)
        assert (1, "", 1) == (status, out, err.count("\n"))
        assert says in err


async def test_an_event_is_fired_only_in_the_data_centre_that_it_names(home: Agent) -> None:
    """A user's connection to an agent is enough."""
    async with connect(home.address, AgentRegistry) as user:
        fired = await user.at("away").call(UserEvents.fire, "deploy")

    assert [fired.id] == [
        event.id for event in (await home.at("away").call(UserEvents.list)).events
    ]
    assert () == (await home.call(UserEvents.list)).events
