"""Overview, history, locks and the search for instances, by HTTP and on the command line."""

from __future__ import annotations

import json

import pytest
import trio

from catalog import Service, Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import Acquire, CreateSession
from catalog_agent.cli import main
from catalog_agent.cli.monitoring import fitted, screen


@pytest.fixture
async def agent(agent):
    """The server, with three instances."""
    for name in ("web-1", "web-2", "db-1"):
        check = TtlCheck(600, id=name, status=Status.PASSING)
        await agent.register(Service(name[:-2], name, checks=[check]))
    return agent


async def set_status(agent, status, output="refused"):
    await agent.do(Services.set_check, "n1", "web-2", status, output)


async def test_the_command_and_the_endpoint_return_the_same_history(agent, web, capsys):
    """The newest event comes first."""
    line = ["history", "--service", "web", "--json", "--agent", agent.address]
    assert 0 == await trio.to_thread.run_sync(main, line)
    events = (await web.get("history?service=web")).json()

    assert events == json.loads(capsys.readouterr().out)
    assert ["web-2 registered", "web-1 registered"] == [event["text"] for event in events]


async def test_the_overview_finds_a_flapping_check(agent, web):
    """It finds the check even while the check passes."""
    version = (await web.get("overview")).headers["X-Consul-ContentHash"]
    for status in (Status.CRITICAL, Status.PASSING) * 3:
        await set_status(agent, status)
    (problem,) = (await web.get(f"overview?hash={version}")).json()["problems"]

    assert ("flapping", "TTL check failed: refused") == (problem["kind"], problem["cause"])
    assert "warning" == (await web.get("overview")).json()["nodes"][0]["status"]


async def test_top_fits_the_terminal_and_prints_no_control_characters(agent, web):
    """The output of a check may come from anywhere."""
    await set_status(agent, Status.CRITICAL, "\x1b[1mbold")
    lines = screen((await web.get("overview")).json(), 17)

    assert len(lines) <= 17
    assert all(line.isprintable() for line in lines)
    assert "web-2 on n1: TTL check failed: ?[1mbold" in lines[3]


@pytest.mark.parametrize(
    ("columns", "shown"),
    [(19, "web  has no members"), (18, "web  has no ..."), (14, "web  has ..."), (5, "web  ")],
)
def test_top_cuts_a_long_line_after_a_word(columns, shown):
    """The spaces that align the columns stay."""
    assert shown == fitted("web  has no members", columns)


async def test_a_search_returns_failing_instances_first(agent, web):
    """A header says how many match in all."""
    await set_status(agent, Status.WARNING)
    found = await web.get("instances?search=WEB&limit=1")

    assert ["web-2"] == [entry["Service"]["ID"] for entry in found.json()]
    assert "2" == found.headers["X-Total-Count"]


async def test_a_lock_has_times_and_its_expiry_a_cause(agent, web, eventually):
    """Only the leader knows both."""
    session = (await web.put("session/create", json={"TTL": "600s"})).json()["ID"]
    await web.put(f"kv/job?acquire={session}")
    (lock,) = (await web.get("locks")).json()
    assert session == lock["session"]["id"]
    assert lock["since_ms"] + 600_000 < lock["ends_ms"]

    brief = CreateSession(SessionRecord("brief", "n1", ttl=0.05))
    await agent.transact([brief, Acquire("other", b"", "brief")])

    async def has_expired() -> bool:
        return "did not renew" in (await web.get("history?kind=lock&search=other")).text

    await eventually(has_expired)


async def test_errors_say_what_to_do(web):
    """This covers a time before the history, an invalid time, and a disabled page."""
    assert "choose a later time" in (await web.get("history/instances?at=2001-01-01")).text
    assert 400 == (await web.get("history/instances?at=noon")).status_code
    assert "ui = true" in (await web.get("http://agent/ui/")).text
