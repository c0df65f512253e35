"""Tests of the command against an agent: its output and each documented failure."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from importlib.metadata import version
from pathlib import Path
from typing import TypeAlias

import pytest
import trio

from catalog import Agent, AgentConfig, Service, Status, TtlCheck
from catalog._agent.reconcile import SERVERS
from catalog_agent.cli import main
from catalog_agent.registry import open_agent
from quorumkit import free_ports

Capture: TypeAlias = pytest.CaptureFixture[str]
Run: TypeAlias = Callable[..., Awaitable[tuple[int, str, str]]]

LIMIT_SECONDS = 60
HOST = "127.0.0.1"


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    """A server alone, in memory, on a free port."""
    async with open_agent(AgentConfig.dev(name="n1", bind=f"{HOST}:0")) as agent:
        with trio.fail_after(LIMIT_SECONDS):
            await agent.wait_leader()
        yield agent


@pytest.fixture
def run(agent: Agent, capsys: Capture) -> Run:
    """Run the command against the agent; return its status, output and errors."""

    async def run(*arguments: str) -> tuple[int, str, str]:
        line = [*arguments, "--agent", agent.address]
        with trio.fail_after(LIMIT_SECONDS):
            status = await trio.to_thread.run_sync(main, line)
        return status, *capsys.readouterr()

    return run


@pytest.fixture
def taken() -> Iterator[str]:
    """An address whose port is in use."""
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        listener.listen()
        yield f"{HOST}:{listener.getsockname()[1]}"


def free_address() -> str:
    """Return an address whose port is currently free."""
    return f"{HOST}:{free_ports(1)[0]}"


def start(*arguments: str | Path) -> subprocess.Popen[str]:
    """Start `catalog agent` as a process."""
    line = [sys.executable, "-m", "catalog_agent", "agent", *map(str, arguments)]
    return subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def refusal(*arguments: str | Path) -> tuple[int, str]:
    """Run an agent that must not start; return its status and its last line of standard error."""
    with start(*arguments) as process:
        try:
            out, err = process.communicate(timeout=LIMIT_SECONDS)
        finally:
            process.kill()
    assert (out, "Traceback" in err) == ("", False), err
    return process.returncode, err.splitlines()[-1]


# Answers.


async def test_a_key_is_written_read_listed_and_deleted(run: Run) -> None:
    """The value comes back byte for byte, without a line end that was not in it."""
    assert (await run("kv", "put", "colour", "blue"))[0] == 0
    assert (0, "blue", "") == await run("kv", "get", "colour")
    assert (0, "blue", "") == await run("kv", "get", "colour", "--stale")
    assert (0, "colour\n", "") == await run("kv", "list", "col")
    assert (0, '[\n  "colour"\n]\n', "") == await run("kv", "list", "--json")
    assert (await run("kv", "delete", "colour"))[0] == 0
    assert (0, "", "") == await run("kv", "list")


async def test_a_key_as_json_has_its_indexes(run: Run) -> None:
    """They are what `--cas` compares with."""
    written = json.loads((await run("kv", "put", "k", "v", "--json"))[1])
    found = json.loads((await run("kv", "get", "k", "--json"))[1])

    assert {"key": "k", "value": "v", "flags": 0} == {
        name: found[name] for name in ("key", "value", "flags")
    }
    assert found["modify_index"] == written["index"]
    assert (await run("kv", "put", "k", "w", "--cas", str(written["index"])))[0] == 0


async def test_a_failed_cas_writes_nothing(run: Run) -> None:
    """The command prints the reason in one line and exits with status 1."""
    await run("kv", "put", "k", "first")
    status, out, err = await run("kv", "put", "k", "second", "--cas", "0")

    assert (1, "") == (status, out)
    assert err.startswith("catalog: kv put: ")
    assert err.count("\n") == 1
    assert (0, "first", "") == await run("kv", "get", "k")


async def test_a_missing_key_is_a_failure(run: Run) -> None:
    """A script can tell it from an empty value."""
    assert (1, "", "catalog: kv get: there is no key 'k'\n") == await run("kv", "get", "k")


async def test_services_are_listed_and_looked_up(run: Run, agent: Agent) -> None:
    """The output is a table for people, or JSON for scripts."""
    await agent.register(Service("web", port=8080, tags=("blue",)))
    await agent.register(Service("sick", checks=(TtlCheck(60),)))

    words = (await run("services"))[1].split()
    assert [word for word in words if word != SERVERS] == ["SERVICE", "TAGS", "sick", "web", "blue"]
    found = json.loads((await run("services", "--json"))[1])
    found.pop(SERVERS, None)  # the leader registers it asynchronously
    assert found == {"sick": [], "web": ["blue"]}
    row = (await run("lookup", "web"))[1].splitlines()[1]
    assert row.split() == ["web", "n1", f"{HOST}:8080", "passing", "raft", "blue"]
    assert (0, "no healthy instance of sick\n", "") == await run("lookup", "sick")
    found = json.loads((await run("lookup", "sick", "--all", "--json"))[1])
    assert [instance["status"] for instance in found["instances"]] == ["critical"]
    await agent.heartbeat("sick", Status.CRITICAL, "the disk\nis full")
    while "the disk is full" not in (await run("lookup", "sick", "--all"))[1]:
        pass  # the agent writes it in a moment


async def test_agents_and_nodes_are_listed(run: Run, agent: Agent) -> None:
    """Both lists contain the only agent."""
    row = (await run("members"))[1].splitlines()[1]
    assert row.split() == ["n1", agent.address, "server", "dc1", "alive", version("quorumkit")]
    await agent.register(Service("web"))  # by then the node is there too
    assert "n1" in (await run("nodes"))[1]
    [node] = json.loads((await run("nodes", "--json"))[1])
    assert (node["name"], node["health"]["status"]) == ("n1", "passing")


async def test_info_says_who_leads(run: Run, agent: Agent) -> None:
    """The list and the JSON output have the same facts."""
    info = json.loads((await run("info", "--json"))[1])

    assert (info["name"], info["role"], info["leader"]) == ("n1", "leader", "n1")
    text = (await run("info"))[1]
    assert any(line.split() == ["role", "leader"] for line in text.splitlines())
    assert any(line.split() == ["address", agent.address] for line in text.splitlines())


async def test_watch_prints_the_state_and_then_changes(run: Run, agent: Agent) -> None:
    """It exits after the requested number of changes."""
    seen: list[tuple[int, str, str]] = []

    async def watch() -> None:
        seen.append(await run("watch", "web", "--changes", "2", "--json"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        while not seen:
            await agent.register(Service("web", port=8080))
            await trio.sleep(0.02)
            await agent.deregister("web")
            await trio.sleep(0.02)
    status, out, err = seen[0]
    first, *changes = [json.loads(line) for line in out.splitlines()]

    assert (0, "") == (status, err)
    assert first["kind"] == "view"
    assert len(changes) == 2
    assert {change["kind"] for change in changes} <= {"added", "removed"}
    assert first["index"] < changes[0]["index"] < changes[1]["index"]


# Failures.


def test_an_unreachable_agent_is_reported_in_one_line(capsys: Capture) -> None:
    """The status is 4, and the line gives advice."""
    address = free_address()

    status = main(["members", "--agent", address])

    out, err = capsys.readouterr()
    assert (4, "") == (status, out)
    assert err.startswith(f"catalog: members: no agent answers at {address}")
    assert "--agent" in err
    assert err.count("\n") == 1


@pytest.mark.long
def test_an_unprotected_agent_outside_loopback_is_refused(monkeypatch) -> None:
    """The status is 3, and the line names the flags that would help."""
    monkeypatch.delenv("QUORUM_INSECURE", raising=False)

    status, line = refusal("--dev", "--bind", "192.0.2.1:8300")

    assert status == 3
    assert "--secret-file" in line
    assert "--insecure" in line


@pytest.mark.long
def test_a_taken_port_is_reported_in_one_line(taken: str) -> None:
    """The status is 3, and the line names the address."""
    status, line = refusal("--dev", "--bind", taken)

    assert status == 3
    assert line.startswith("catalog: agent: ")
    assert taken in line


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "cluster"), [("n2", "mine"), ("n1", "theirs")], ids=["server", "cluster"]
)
async def test_a_foreign_directory_is_reported_in_one_line(
    name: str, cluster: str, tmp_path: Path
) -> None:
    """The status is 3. The directory is unchanged, and its owner can still use it."""
    config = AgentConfig(
        "n1",
        server=True,
        bind=f"{HOST}:0",
        data_dir=tmp_path,
        bootstrap_expect=1,
        cluster="mine",
    )
    for value in (b"first", b"second"):
        with trio.fail_after(LIMIT_SECONDS):
            async with open_agent(config) as agent:
                await agent.wait_leader()
                await agent.put("k", value)
        flags = ("--server", "--bind", free_address(), "--data-dir", tmp_path, "--cluster", cluster)
        status, line = await trio.to_thread.run_sync(refusal, *flags, "--name", name)
        assert status == 3
        assert line.startswith("catalog: agent: ")
        assert str(tmp_path) in line


@pytest.mark.long
def test_unreachable_join_addresses_are_reported_in_one_line() -> None:
    """The status is 3 after the timeout, and the line names the addresses."""
    nobody = free_address()

    status, line = refusal("--bind", free_address(), "--join", nobody, "--join-timeout", "0.5")

    assert status == 3
    assert line.startswith("catalog: agent: ")
    assert nobody in line


async def test_servers_that_start_together_find_each_other(tmp_path: Path, capsys: Capture) -> None:
    """Each names only the next one in a ring, so the order of starts does not matter."""
    names = ("n1", "n2", "n3")
    ports = {name: free_address() for name in names}
    agents = [
        start(
            *("--server", "--bootstrap-expect", "3", "--name", name, "--bind", ports[name]),
            *("--data-dir", tmp_path / name, "--join", ports[after]),
        )
        for name, after in zip(names, (*names[1:], names[0]), strict=True)
    ]
    try:
        with trio.fail_after(LIMIT_SECONDS):
            leader = None
            while leader is None:
                await trio.sleep(0.2)
                line = ["info", "--json", "--agent", ports["n1"]]
                if await trio.to_thread.run_sync(main, line) == 0:
                    leader = json.loads(capsys.readouterr().out)["leader"]
    finally:
        for process in agents:
            process.kill()
            process.communicate()

    assert leader in names


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_an_agent_leaves_at_a_signal(number: signal.Signals) -> None:
    """It logs its address and its shutdown, and exits with status 0."""
    address = free_address()
    with start("--dev", "--bind", address) as process:
        try:
            assert process.stderr is not None
            for line in process.stderr:
                if f"listens on {address}" in line:
                    break
            process.send_signal(number)
            out, err = process.communicate(timeout=LIMIT_SECONDS)
        finally:
            process.kill()

    assert (0, "") == (process.returncode, out)
    assert "stopping" in err
    assert "Traceback" not in err
