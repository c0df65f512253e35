"""A running agent reloads its file."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from catalog import connect
from catalog._agent.reconcile import SERVERS
from catalog.operator import AgentControl
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
from tests.catalog.conftest import TEST_TIMEOUT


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
async def test_services_are_reloaded_from_the_config_file(tmp_path, eventually):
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
                write(path, address, "web mail", more="timeout = 3.0")
                process.send_signal(signal.SIGHUP)
                await eventually(lambda: has("web", "mail"))
                write(path, address, "web", more="timeout = 4.0\nlog_level = 'debug'")
                assert (
                    "log_level is debug",
                    "needs a restart: timeout",
                    "service mail is deregistered",
                ) == await client.call(AgentControl.reload)
                path.write_text("nonsense")
                with pytest.raises(ValueError, match=r"agent\.toml"):
                    await client.call(AgentControl.reload)
                assert await has("web")
                await client.call(AgentControl.leave)
            with trio.fail_after(TEST_TIMEOUT):
                out, err = await trio.to_thread.run_sync(process.communicate)
        finally:
            process.kill()

    assert (0, True) == (process.returncode, out is None)
    assert "Traceback" not in err


@pytest.mark.long
async def test_a_changed_secret_is_said_to_need_a_restart(tmp_path):
    """Only its file has changed, and none of the settings."""
    path, address = tmp_path / "agent.toml", f"127.0.0.1:{free_ports(1)[0]}"
    key, secret = tmp_path / "site.key", new_secret()
    key.write_text(secret)
    write(path, address, "", more=f"secret_file = '{key}'")
    with start(path) as process:
        try:
            assert any("listens on" in said for said in process.stderr)
            key.write_text(new_secret())
            async with connect(address, secret=secret) as client:
                assert ("needs a restart: the changed secret",) == await client.call(
                    AgentControl.reload
                )
        finally:
            process.kill()
