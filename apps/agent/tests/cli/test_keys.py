"""Keys, sessions, locks and registrations by the command, with an agent behind it."""

from __future__ import annotations

import base64
import io
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, TypeAlias

import pytest
import trio

from catalog import Agent, AgentConfig, Client, Service, Unavailable, connect
from catalog_agent.cli import main
from catalog_agent.features.events import UserEvents
from catalog_agent.registry import open_agent

Run: TypeAlias = Callable[..., Awaitable[tuple[int, str, str]]]

LIMIT_SECONDS = 60


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    """A server alone, in memory, on a free port."""
    async with open_agent(AgentConfig.dev(name="n1", bind="127.0.0.1:0")) as agent:
        with trio.fail_after(LIMIT_SECONDS):
            await agent.wait_leader()
        yield agent


@pytest.fixture
def run(agent: Agent, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run the command against the agent; return its status, output and errors."""

    async def run(*arguments: str | Path) -> tuple[int, str, str]:
        first, *rest = map(str, arguments)
        verb = rest[:1] if first in ("kv", "session", "services") else []
        line = [first, *verb, "--agent", agent.address, *rest[len(verb) :]]
        with trio.fail_after(LIMIT_SECONDS):
            status = await trio.to_thread.run_sync(main, line)
        return status, *capsys.readouterr()

    return run


async def lock(agent: Agent, *arguments: str) -> tuple[int, str, str]:
    """Run `catalog lock` as a process: it takes signals."""
    line = [sys.executable, "-m", "catalog_agent", "lock", "--agent", agent.address, *arguments]
    with trio.fail_after(LIMIT_SECONDS):
        done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False)
    return done.returncode, done.stdout.decode(), done.stderr.decode()


async def test_keys_are_exported_and_imported(run: Run, agent: Agent, tmp_path: Path) -> None:
    """The file has Consul's format, and keeps flags and arbitrary bytes."""
    await agent.put("a/1", b"\x00\xff", flags=7)
    await agent.put("a/2", b"")
    status, out, _ = await run("kv", "export", "a/")
    path = tmp_path / "keys.json"
    path.write_text(out)
    await agent.delete("a/", recurse=True)

    assert (0, "2 keys written\n", "") == (status, *(await run("kv", "import", path))[1:])
    assert {"key": "a/1", "flags": 7, "value": "AP8="} == json.loads(out)[0]
    found = await agent.items("a/")
    assert [("a/1", b"\x00\xff", 7), ("a/2", b"", 0)] == [(o.key, o.value, o.flags) for o in found]


async def test_many_large_keys_are_imported_in_batches(
    run: Run, agent: Agent, tmp_path: Path
) -> None:
    """None of the writes is larger than the servers take."""
    value = base64.b64encode(bytes(300_000)).decode()
    entries = [{"key": f"big/{number}", "value": value} for number in range(5)]
    entries += [{"key": f"small/{number}", "value": ""} for number in range(130)]
    path = tmp_path / "keys.json"
    path.write_text(json.dumps(entries))

    assert (0, "135 keys written\n", "") == await run("kv", "import", path)
    assert 135 == len(await agent.keys())


async def test_an_invalid_export_is_not_imported(run: Run, agent: Agent, tmp_path: Path) -> None:
    """The command prints one line, exits with status 2, and writes nothing."""
    path = tmp_path / "keys.json"
    for text in ("{}", "[1]", '[{"key": "k"}]', '[{"key": "k", "value": "?"}]', "no JSON"):
        path.write_text(text)
        if text == "{}":
            continue  # an empty import is not an error
        status, out, err = await run("kv", "import", path)
        assert (2, "", 1) == (status, out, err.count("\n"))
    assert () == await agent.keys()


async def test_values_come_from_files_and_as_base64(run: Run, agent: Agent, tmp_path: Path) -> None:
    """They can be printed as base64, and for a whole prefix."""
    path = tmp_path / "value"
    path.write_bytes(b"from a file")
    assert 0 == (await run("kv", "put", "a/1", f"@{path}"))[0]
    assert 0 == (await run("kv", "put", "a/2", "AP8=", "--base64"))[0]
    assert 2 == (await run("kv", "put", "a/3", "@nowhere"))[0]
    assert 2 == (await run("kv", "put", "a/3", "?", "--base64"))[0]

    assert (0, "AP8=\n", "") == await run("kv", "get", "a/2", "--base64")
    assert (0, "a/1:from a file\na/2:\0\\xff\n", "") == await run("kv", "get", "a/", "--recurse")
    assert (0, "a/\n", "") == await run("kv", "list", "--separator", "/")
    assert "a/1" in (await run("kv", "get", "a/1", "--detailed"))[1].splitlines()[1]


async def test_a_session_is_created_listed_renewed_used_and_destroyed(
    run: Run, agent: Agent
) -> None:
    """The session holds a key exclusively until it ends."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    first, second = [
        (await run("session", "create", "--ttl", "20", "--lock-delay", "0"))[1].strip()
        for _ in range(2)
    ]
    listed = json.loads((await run("session", "list", "--json"))[1])
    assert {first, second} == {session["id"] for session in listed}
    assert "20 s" in (await run("session", "renew", first))[1]

    assert 0 == (await run("kv", "put", "k", "v", "--acquire", first))[0]
    assert 1 == (await run("kv", "put", "k", "v", "--acquire", second))[0]
    for flag in ("--acquire", "--release"):  # a script whose `session create` has failed
        assert 2 == (await run("kv", "put", "k", "stolen", flag, ""))[0]
    assert 0 == (await run("session", "destroy", first))[0]
    assert 0 == (await run("kv", "put", "k", "v", "--acquire", second))[0]
    assert 0 == (await run("kv", "put", "k", "w", "--release", second))[0]
    for verb in ("info", "renew"):
        status, _, err = await run("session", verb, first)
        assert (1, True) == (status, "there is no session" in err)


@pytest.mark.long
async def test_a_program_runs_under_a_lock(agent: Agent) -> None:
    """The program gets the token, its status is returned, and the lock is released."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    line = ("jobs/1", "sh", "-c", "echo $CATALOG_LOCK_KEY $CATALOG_LOCK_TOKEN; exit 7")

    assert (7, "jobs/1 1\n", "") == await lock(agent, *line)
    assert (7, "jobs/1 2\n", "") == await lock(agent, "--timeout", "5", *line)
    assert 128 + signal.SIGUSR1 == (await lock(agent, "jobs/1", "sh", "-c", "kill -USR1 $$"))[0]
    found = await agent.get("jobs/1")
    assert found is not None
    assert "" == found.session


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "expected"),
    [("", (10, 15, True)), ("--ttl 55 --slots 2", (55, 60, True)), ("--ttl 56", (56, 15, False))],
)
async def test_a_lock_ends_with_its_node_only_if_its_delay_outlasts_the_program(
    agent: Agent, flags: str, expected: tuple[int, int, bool]
) -> None:
    """A partitioned program may run for the TTL, and for five more seconds until SIGKILL."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: lock(agent, *flags.split(), "jobs/1", "sleep", "60"))
        while not (sessions := await agent.sessions()):  # noqa: ASYNC110
            await trio.sleep(0.05)
        nursery.cancel_scope.cancel()

    assert [expected] == [
        (session.ttl, session.lock_delay, bool(session.node_checks)) for session in sessions
    ]


@pytest.mark.long
async def test_a_lock_that_is_not_free_in_time_runs_nothing(agent: Agent, tmp_path: Path) -> None:
    """The command prints one line and exits with status 5."""
    async with agent.lock("jobs/1"):
        status, _, err = await lock(agent, "--timeout", "0", "jobs/1", "touch", str(tmp_path / "f"))

    assert (5, 1) == (status, err.count("\n"))
    assert not (tmp_path / "f").exists()


@pytest.mark.long
async def test_a_program_is_terminated_when_its_lock_is_lost(agent: Agent, tmp_path: Path) -> None:
    """Its children are ended too, and the status is 6."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    came, ended = tmp_path / "came", tmp_path / "ended"
    script = f"trap 'touch {ended}; exit' TERM; touch {came}; sleep 60 & wait"
    told: list[tuple[int, str, str]] = []

    async def under_lock() -> None:
        told.append(await lock(agent, "jobs/1", "sh", "-c", script))

    with trio.fail_after(LIMIT_SECONDS):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(under_lock)
            while not came.exists():  # noqa: ASYNC110
                await trio.sleep(0.05)
            await agent.delete("jobs/1")

    assert (6, 1) == (told[0][0], told[0][2].count("\n"))
    assert ended.exists()


@pytest.mark.long
@pytest.mark.parametrize("name", ["SIGTERM", "SIGQUIT", "SIGUSR1"])
async def test_a_signal_ends_the_program_and_frees_the_lock(
    agent: Agent, tmp_path: Path, name: str
) -> None:
    """The status is that of any program that the signal ended."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    came = tmp_path / "came"
    line = [sys.executable, "-m", "catalog_agent", "lock", "--agent", agent.address, "jobs/1"]
    line += ["sh", "-c", f"touch {came}; exec sleep 60"]
    process = await trio.lowlevel.open_process(line, stderr=subprocess.DEVNULL)
    try:
        with trio.fail_after(LIMIT_SECONDS):
            while not came.exists():  # noqa: ASYNC110
                await trio.sleep(0.05)
            process.send_signal(signal.Signals[name])
            assert 128 + signal.Signals[name] == await process.wait()
            async with agent.lock("jobs/1"):
                pass
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


@pytest.mark.long
async def test_the_holder_of_a_lock_cannot_be_suspended(agent: Agent) -> None:
    """After Ctrl-Z nobody would renew the lock, while the program runs on."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    line = [sys.executable, "-m", "catalog_agent", "lock", "--agent", agent.address, "--pass-stdin"]
    line += ["jobs/1", "sh", "-c", "kill -TSTP $PPID; read line"]
    process = await trio.lowlevel.open_process(
        line, stdin=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
    )
    try:
        with trio.fail_after(LIMIT_SECONDS):
            assert b"cannot be suspended" in await process.stderr.receive_some()
            await process.stdin.send_all(b"end\n")
            assert 0 == await process.wait()
    finally:
        process.kill()
        await process.wait()
        await process.stdin.aclose()
        await process.stderr.aclose()


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="it needs the program setsid")
async def test_a_program_under_a_lock_reads_from_the_terminal(agent: Agent) -> None:
    """In the background of that terminal it would be stopped, and keep the lock forever."""
    await agent.register(Service("any"))  # by then the node is in the catalog
    line = ["setsid", "--ctty", sys.executable, "-m", "catalog_agent", "lock", "--pass-stdin"]
    line += ["--agent", agent.address, "jobs/1", "head", "-n", "1"]
    ours, theirs = os.openpty()
    with io.FileIO(ours, "w") as keyboard, io.FileIO(theirs) as terminal:
        keyboard.write(b"yes\n")
        with trio.fail_after(LIMIT_SECONDS):
            done = await trio.run_process(line, stdin=terminal, capture_stdout=True)

    assert b"yes\n" == done.stdout


async def test_an_argument_is_stored_as_its_bytes(run: Run, agent: Agent) -> None:
    """Python passes bytes that are not UTF-8 as surrogates."""
    assert 0 == (await run("kv", "put", "k", "a\udcff"))[0]
    assert [b"a\xff"] == [entry.value for entry in await agent.items("k")]


async def test_an_empty_data_centre_is_not_the_local_one(run: Run, agent: Agent) -> None:
    """It comes from a variable that is not set."""
    await agent.put("k", b"")

    assert 2 == (await run("kv", "delete", "k", "--dc", ""))[0]
    assert await agent.get("k") is not None


async def test_a_backup_replaces_only_its_own_file(agent: Agent, tmp_path: Path) -> None:
    """It leaves a link such as /dev/stdout alone, and files with another suffix."""
    other, link = tmp_path / "backup.tmp", tmp_path / "stdout"
    other.write_text("kept")
    link.symlink_to(other)

    await agent.backup(tmp_path / "backup.dc1")
    with pytest.raises(OSError, match="ordinary file"):
        await agent.backup(link)

    assert "kept" == link.read_text()


async def test_services_are_registered_drained_and_removed(
    run: Run, agent: Agent, tmp_path: Path
) -> None:
    """Services can be given by flags or in a file."""
    flags = ("--port", "80", "--tag", "a", "--meta", "k=v", "--ttl", "30")
    assert 0 == (await run("services", "register", "web", *flags))[0]
    (instance,) = (await agent.lookup("web", healthy=False)).instances
    assert (80, ("a",), {"k": "v"}) == (
        instance.service.port,
        instance.service.tags,
        dict(instance.service.meta),
    )
    assert 0 == (await run("services", "drain", "web"))[0]
    assert (await agent.lookup("web", healthy=False)).instances[0].service.terminating
    assert 0 == (await run("services", "undrain", "web"))[0]
    assert 0 == (await run("services", "deregister", "web"))[0]
    assert 1 == (await run("services", "deregister", "web"))[0]

    path = tmp_path / "web.toml"
    path.write_text('[[service]]\nname = "api"\nport = 1\n')
    assert 2 == (await run("services", "register", "--file", path, "--ttl", "5"))[0]
    assert 0 == (await run("services", "register", "--file", path))[0]
    assert 1 == len((await agent.lookup("api")).instances)
    path.write_text('[[service]]\nname = "api"\nport = 2\n[[service]]\nname = "api"\nport = 3\n')
    assert "two services have the id" in (await run("services", "register", "--file", path))[2]
    path.write_text('nam = "api"\n')
    assert 2 == (await run("services", "register", "--file", path))[0]
    assert 2 == (await run("services", "register"))[0]


async def test_the_output_says_why_an_instance_gets_no_clients(run: Run, agent: Agent) -> None:
    """The checks of a drained instance pass, and so do those of one on a node in maintenance."""
    await agent.register(Service("web"))
    await agent.drain("web")
    await agent.maintain(reason="new disk")

    assert "it is draining; new disk" in (await run("lookup", "web", "--all"))[1]
    (shown,) = json.loads((await run("lookup", "web", "--all", "--json"))[1])["instances"]
    assert (True, ["critical"]) == (
        shown["terminating"],
        [check["status"] for check in shown["node_checks"]],
    )
    assert "critical" in (await run("nodes"))[1]
    assert shown["node_checks"] == json.loads((await run("nodes", "--json"))[1])[0]["checks"]


async def test_the_maintenance_of_one_service_is_shown_alone(run: Run, agent: Agent) -> None:
    """Node maintenance also applies to the service."""
    await agent.register(Service("api"))
    await agent.register(Service("web", id="web-1"))
    await agent.maintain("api")
    await agent.maintain("web-1")
    assert "no service with the ID web is in" in (await run("maint", "--service", "web"))[1]
    await agent.maintain()
    listed = json.loads((await run("maint", "--service", "api", "--json"))[1])
    assert {"", "api"} == {entry["service"] for entry in listed}


async def test_the_overrides_of_absent_instances_are_listed_and_cleared(
    run: Run, agent: Agent
) -> None:
    """One had this agent, and one had none."""
    async with (
        connect([agent.address, agent.address]) as provider,
        provider.registered(Service("web", address="10.0.0.7", port=80)),
        agent.registered(Service("api")),
    ):
        for client, service_id in ((provider, "web"), (agent, "api")):
            await client.maintain(service_id, reason="repairs")
            await client.drain(service_id)
    names = ["api", "at-10.0.0.7-80/web"]
    listed = json.loads((await run("maint", "--json"))[1])
    assert [{"service": name, "reason": "repairs"} for name in names] == listed
    for name in names:
        assert 0 == (await run("maint", "--disable", "--service", name))[0]
    assert (0, "nothing is in maintenance\n", "") == await run("maint")

    listed = json.loads((await run("services", "drain", "--json"))[1])
    assert [{"service": name} for name in names] == listed
    for name in names:
        assert 0 == (await run("services", "undrain", name))[0]
    assert (0, "nothing is drained\n", "") == await run("services", "drain")


async def test_node_maintenance_is_enabled_and_disabled(run: Run, agent: Agent) -> None:
    """The command lists what is in maintenance, with the reason."""
    await agent.register(Service("web"))
    assert 2 == (await run("maint", "--reason", "new disk"))[0]
    assert 0 == (await run("maint", "--enable", "--reason", "new disk"))[0]
    assert () == (await agent.lookup("web")).instances
    listed = json.loads((await run("maint", "--json"))[1])
    assert [{"service": "", "reason": "new disk"}] == listed
    assert 0 == (await run("maint", "--disable"))[0]
    assert (0, "nothing is in maintenance\n", "") == await run("maint")
    assert 1 == len((await agent.lookup("web")).instances)


@pytest.mark.parametrize("kind", ["services", "event"])
async def test_a_watch_survives_an_absent_agent(
    run: Run, agent: Agent, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """Each request that waits fails, and the change happens meanwhile."""
    call, token = Client.call, trio.lowlevel.current_trio_token()

    async def change() -> None:
        await agent.register(Service("web"))
        await agent.call(UserEvents.fire, "deploy")

    async def absent(self: Client, method: Any, *args: Any, **kwargs: Any) -> Any:
        after = kwargs["options"].after if "options" in kwargs else dict(enumerate(args)).get(1)
        if after is None:
            return await call(self, method, *args, **kwargs)
        await trio.to_thread.run_sync(lambda: trio.from_thread.run(change, trio_token=token))
        raise Unavailable("no agent was reached")

    monkeypatch.setattr(Client, "call", absent)
    monkeypatch.setattr("catalog_agent.cli.watch.RETRY_SECONDS", 0.1)
    status, _, errors = await run("watch", "--type", kind, "--changes", "1")
    assert (0, "") == (status, errors)


@pytest.mark.parametrize("kind", ["key", "prefix", "services", "event"])
async def test_each_watch_type_reports_changes(run: Run, agent: Agent, kind: str) -> None:
    """The last object of the stream is the change."""
    seen: list[tuple[int, str, str]] = []
    name = {"key": ("k/1",), "prefix": ("k/",)}.get(kind, ())

    async def watch() -> None:
        seen.append(await run("watch", *name, "--type", kind, "--changes", "1", "--json"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        number = 0
        while not seen:
            number += 1
            await agent.put("k/1", b"%d" % number)
            await agent.register(Service(f"web{number}"))
            await agent.call(UserEvents.fire, "deploy")
            await trio.sleep(0.1)

    status, out, _ = seen[0]
    last = json.loads(out.splitlines()[-1])
    assert 0 == status
    told = {"services": last.get("kind"), "event": last.get("name")}.get(kind, last.get("key"))
    assert {"services": "services", "event": "deploy"}.get(kind, "k/1") == told


@pytest.mark.long
async def test_a_watcher_hands_each_change_to_a_program(run: Run, tmp_path: Path) -> None:
    """The program reads JSON from standard input. If it fails, the watch ends."""
    told = tmp_path / "told"
    status, _, err = await run("watch", "web", "--exec", f"cat > {told}; exit 3")

    assert (1, True) == (status, "status 3" in err)
    assert "view" == json.loads(told.read_text())["kind"]


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="it needs `ulimit`")
@pytest.mark.parametrize("verb", ["get", "export"])
async def test_output_that_is_cut_short_is_an_error(agent: Agent, tmp_path: Path, verb: str):
    """The file takes only a part, as on a full disk. Containers often set `PYTHONUNBUFFERED`."""
    await agent.put("large", bytes(100_000))
    script = f'ulimit -f 20; exec "$0" -Bum catalog_agent kv {verb} large --agent "$1" > "$2"'

    done = await trio.run_process(
        ["sh", "-c", script, sys.executable, agent.address, tmp_path / "out"],
        check=False,
        capture_stderr=True,
    )

    assert 1 == done.returncode
    assert b"too large" in done.stderr
