"""Tests of an agent process that reloads its configuration or leaves, also by signals."""

from __future__ import annotations

import base64
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

import rumor
from benchmarks.cluster import free_ports
from catalog import connect
from catalog.cluster.requests import ChangeKeyring, JoinGossip, KeyAction, Leave, Reload
from catalog.features.services.reconcile import SERVERS

PATIENCE = 40.0
ENCRYPT = base64.b64encode(bytes(range(32))).decode()


def write(path: Path, address: str, services: str, *, more: str = "") -> None:
    """Write the configuration file of a single server."""
    path.write_text(
        f'name = "s1"\nserver = true\nbootstrap_expect = 1\nbind = "{address}"\n{more}\n'
        + "".join(f'[[service]]\nname = "{name}"\n' for name in services.split())
    )


def start(path: Path) -> subprocess.Popen[str]:
    """Start an agent with a file, as a process."""
    line = [sys.executable, "-m", "catalog_agent", "agent", "--config", str(path)]
    return subprocess.Popen(line, stderr=subprocess.PIPE, text=True)


@pytest.mark.long
async def test_services_follow_the_file(tmp_path, eventually):
    """SIGHUP or a request reloads it; restart-only settings are named, invalid ones refused."""
    path, address = tmp_path / "agent.toml", f"127.0.0.1:{free_ports(1)[0]}"
    write(path, address, "web db")
    with start(path) as process:
        try:
            assert process.stderr is not None
            for said in process.stderr:
                if "listens on" in said:
                    break
            async with connect(address) as client:

                async def has(*names: str) -> bool:
                    return set(names) == set(await client.services()) - {SERVERS}

                await eventually(lambda: has("web", "db"))
                write(path, address, "web mail", more="hold = 3.0")
                process.send_signal(signal.SIGHUP)
                await eventually(lambda: has("web", "mail"))
                write(path, address, "web", more="hold = 4.0\nlog_level = 'debug'")
                assert (
                    "log_level is debug",
                    "needs a restart: hold",
                    "service mail is deregistered",
                ) == await client.ask(Reload())
                path.write_text("nonsense")
                with pytest.raises(ValueError, match=r"agent\.toml"):
                    await client.ask(Reload())
                assert await has("web")
                await client.ask(Leave())
            with trio.fail_after(PATIENCE):
                out, err = await trio.to_thread.run_sync(process.communicate)
        finally:
            process.kill()

    assert (0, True) == (process.returncode, out is None)
    assert "Traceback" not in err


async def test_an_agent_without_a_file_says_so(agents):
    """Only an agent that was started with a file can reload it."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    with pytest.raises(ValueError, match="no configuration file"):
        await agent.ask(Reload())


async def test_a_join_request_merges_two_gossip_pools(agents, unused_address):
    """The error names an address that does not answer."""
    first = await agents.start("s1", server=True, bootstrap_expect=1)
    client = await agents.start("c1")
    assert 1 == await client.ask(JoinGossip((first.address,)))
    assert 2 == len(await client.members())
    with pytest.raises(Exception, match="no seed answered"):
        await client.ask(JoinGossip((unused_address,)))


async def test_keys_of_gossip_are_changed_everywhere_and_kept(agents, tmp_path):
    """One request changes them. An agent without keys refuses the request."""
    plain = await agents.start("p1", server=True, bootstrap_expect=1)
    with pytest.raises(ValueError, match="no keyring"):
        await plain.ask(ChangeKeyring())
    first = await agents.start_server("s1", bootstrap_expect=1, encrypt=ENCRYPT)
    second = await agents.start("c1", join=[first.address], encrypt=ENCRYPT)
    new = rumor.Keyring.new_key()
    with trio.fail_after(PATIENCE):
        report = await second.ask(ChangeKeyring(KeyAction.ROTATE, new))

    expected = (2, {rumor.Keyring.fingerprint(new): 2}, ())
    assert expected == (report.members, report.keys, report.silent)
    assert base64.b64encode(new).decode() in (tmp_path / "s1" / "keyring.json").read_text()
    with pytest.raises(ValueError, match="a key is"):
        await second.ask(ChangeKeyring(KeyAction.USE, b"short"))
