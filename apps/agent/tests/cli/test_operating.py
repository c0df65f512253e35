"""Tests of the operator commands against an agent."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import TypeAlias

import pytest
import trio
import trustme

import quorum
from catalog import Agent, AgentConfig
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog_agent.cli import main
from catalog_agent.features.events import UserEvents
from catalog_agent.registry import open_agent

Run: TypeAlias = Callable[..., Awaitable[tuple[int, str, str]]]

LIMIT_SECONDS = 60
KEYS = [base64.b64encode(bytes([number]) * 32).decode() for number in range(2)]


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    """A server alone, in memory, on a free port, with keys of gossip."""
    config = AgentConfig(
        "n1",
        server=True,
        bootstrap_expect=1,
        bind="127.0.0.1:0",
        encrypt=KEYS[0],
        autopilot=AutopilotConfig(interval=0.05),
    )
    async with open_agent(config) as agent:
        with trio.fail_after(LIMIT_SECONDS):
            await agent.wait_leader()
        yield agent


@pytest.fixture
def run(agent: Agent, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run the command against the agent; return its status, output and errors."""

    async def run(*arguments: str | Path) -> tuple[int, str, str]:
        line = [*map(str, arguments), "--agent", agent.address]
        with trio.fail_after(LIMIT_SECONDS):
            status = await trio.to_thread.run_sync(main, line)
        return status, *capsys.readouterr()

    return run


async def test_servers_and_their_health_are_listed(run: Run, agent: Agent) -> None:
    """The output is a table or JSON, and the exit status reports the health."""
    row = (await run("operator", "peers"))[1].splitlines()[1]
    assert ["n1", agent.address, "voter", "yes"] == row.split()
    status, out, _ = await run("operator", "health")
    assert (0, ["n1", "alive", "leader", "yes"]) == (status, out.splitlines()[1].split()[:4])
    assert out.splitlines()[-2] == "The cluster uses library version 4."
    assert out.splitlines()[-1] == "voters that may fail: 0, expected: 0"
    status, _, errors = await run("operator", "health", "--tolerance", "1", "--stale")
    assert (1, True) == (status, "too few servers vote" in errors)
    assert 0 == (await run("operator", "peers", "--stale"))[0]
    report = json.loads((await run("operator", "health", "--json"))[1])
    assert (True, 0, "n1") == (
        report["healthy"],
        report["failure_tolerance"],
        report["servers"][0]["name"],
    )


async def test_the_rules_of_autopilot_are_shown_and_changed(run: Run) -> None:
    """The rules have the names of the configuration file, and omitted ones are unchanged."""
    before = json.loads((await run("operator", "autopilot", "--json"))[1])
    line = ("operator", "autopilot", "stable_seconds=30", "remove_lost=false")
    assert 0 == (await run(*line))[0]
    after = json.loads((await run("operator", "autopilot", "--json"))[1])

    assert before | {"stable_seconds": 30.0, "remove_lost": False} == after
    status, _, errors = await run("operator", "autopilot", "speed=1")
    assert (2, True) == (status, "has no setting 'speed'" in errors)


async def test_an_impossible_request_is_reported_in_one_line(run: Run) -> None:
    """The status is 1, and the line lists the valid choices."""
    for line, says in (
        (("operator", "remove", "n9"), "its servers are: n1"),
        (("operator", "remove", "n1"), "the only voter"),
        (("operator", "transfer"), "no other voter"),
        (("reload",), "no configuration file"),
        (("join", "127.0.0.1:1"), "no seed answered"),
        (("keyring", "use", KEYS[1]), "install it first"),
    ):
        status, out, err = await run(*line)
        assert (1, "", 1) == (status, out, err.count("\n"))
        assert says in err


async def test_a_snapshot_is_saved_inspected_and_restored(
    run: Run, agent: Agent, tmp_path: Path
) -> None:
    """Later writes are gone after the restore; a damaged file changes nothing."""
    path = tmp_path / "saved"
    await agent.put("before", b"1")
    assert json.loads((await run("snapshot", "save", path, "--json"))[1])["index"]
    await agent.put("after", b"2")
    facts = json.loads((await run("snapshot", "inspect", path, "--json"))[1])
    assert (await agent.info())["epoch"] == facts["cluster_id"]
    assert 1 == facts["keys"]
    assert json.loads((await run("snapshot", "restore", path, "--json"))[1])["index"]
    assert ("before",) == await agent.keys()
    path.write_bytes(path.read_bytes()[:-1])
    for verb in ("inspect", "restore"):
        status, _, err = await run("snapshot", verb, path)
        assert (1, True) == (status, "not an intact backup" in err)
    assert ("before",) == await agent.keys()


async def test_events_are_fired_and_listed(run: Run, agent: Agent) -> None:
    """The list includes their payloads."""
    assert (0, "no events\n", "") == await run("event", "list")
    fired = json.loads((await run("event", "fire", "deploy", "v2", "--json"))[1])
    await agent.call(UserEvents.list, after=0, wait=LIMIT_SECONDS)  # which may be over already
    found = json.loads((await run("event", "list", "--json"))[1])
    assert [(fired["id"], "deploy", "v2")] == [
        (event["id"], event["name"], event["payload"]) for event in found
    ]


async def test_gossip_keys_are_rotated(run: Run) -> None:
    """One key is held and used before, another after."""
    before = json.loads((await run("keyring", "list", "--json"))[1])
    assert 0 == (await run("keyring", "rotate", KEYS[1]))[0]
    after = json.loads((await run("keyring", "list", "--json"))[1])
    assert [1] == list(before["keys"].values()) == list(after["keys"].values())
    assert before["keys"] != after["keys"]
    assert 2 == (await run("keyring", "install", "no key!"))[0]


async def test_force_leave_accepts_left_members_and_refuses_live_ones(
    run: Run, agent: Agent
) -> None:
    """Repeating the request is harmless."""
    async with open_agent(
        AgentConfig("c1", bind="127.0.0.1:0", join=[agent.address], encrypt=KEYS[0])
    ) as other:
        status, out, err = await run("force-leave", "c1")
        assert (1, "") == (status, out)
        assert "n1 does not know a failed member 'c1'" in err
        await other.leave()
        assert (0, "c1 is marked as left\n", "") == await run("force-leave", "c1")


async def test_an_agent_leaves_on_request(run: Run, agent: Agent) -> None:
    """The agent answers the request and leaves."""
    status, out, _ = await run("leave", "--json")
    assert (status, list(json.loads(out))) == (0, ["agent"])
    with trio.fail_after(LIMIT_SECONDS):
        await agent.left.wait()


async def test_commands_use_tls(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flags or environment variables name the files, and all three are required."""
    authority = trustme.CA()
    issued = authority.issue_cert("n1", "server.dc1.catalog")
    files = {name: tmp_path / f"{name}.pem" for name in ("ca", "cert", "key")}
    authority.cert_pem.write_to_path(files["ca"])
    issued.private_key_pem.write_to_path(files["key"])
    files["cert"].write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
    config = AgentConfig(
        "n1",
        server=True,
        bootstrap_expect=1,
        bind="127.0.0.1:0",
        tls=quorum.Tls(ca=files["ca"], cert=files["cert"], key=files["key"]),
    )
    flags = [part for name in files for part in (f"--tls-{name}", str(files[name]))]
    async with open_agent(config) as agent:
        line = ["members", "--agent", agent.address]
        assert 0 == await trio.to_thread.run_sync(main, [*line, *flags])
        assert "n1" in capsys.readouterr().out
        assert 4 == await trio.to_thread.run_sync(main, line)
        assert "--tls-ca" in capsys.readouterr().err
        assert 2 == await trio.to_thread.run_sync(main, [*line, *flags[:2]])
        assert "belong together" in capsys.readouterr().err
        for name, path in files.items():
            monkeypatch.setenv(f"CATALOG_TLS_{name.upper()}", str(path))
        assert 0 == await trio.to_thread.run_sync(main, line)
