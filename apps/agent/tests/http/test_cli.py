"""`catalog agent --dev --http --dns` as its users start it."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from contextlib import suppress

import dns.message
import dns.query
import httpx
import pytest
import trio

from quorumkit import free_ports

pytestmark = pytest.mark.long


@pytest.fixture
def ports():
    """Three different unused ports."""
    return free_ports(3)


def command(bind: int, http: int, dns_port: int) -> list[str]:
    """Return the command line."""
    line = [sys.executable, "-m", "catalog_agent", "agent", "--dev", "--name", "n1"]
    line += ["--bind", f"127.0.0.1:{bind}", "--http", f"127.0.0.1:{http}"]
    return [*line, "--dns", f"127.0.0.1:{dns_port}"]


@pytest.fixture
async def child(ports):
    """An agent in a process of its own."""
    process = await trio.lowlevel.open_process(command(*ports), stderr=subprocess.DEVNULL)
    yield process
    process.kill()
    await process.wait()


async def test_one_command_starts_both_interfaces(child, ports):
    """A service that is registered by HTTP is found by DNS. SIGTERM gives status 0."""
    _, http, dns_port = ports
    async with httpx.AsyncClient(
        base_url=f"http://127.0.0.1:{http}/v1/", trust_env=False, timeout=10, verify=False
    ) as web:
        with trio.fail_after(60):
            while True:
                with suppress(httpx.HTTPError):
                    if (await web.get("status/leader")).json():
                        break
                await trio.sleep(0.05)
        body = {"name": "web", "address": "10.0.0.1"}
        assert 200 == (await web.put("agent/service/register", json=body)).status_code
    query = dns.message.make_query("web.service.consul", "A")
    reply = await trio.to_thread.run_sync(
        lambda: dns.query.udp(query, "127.0.0.1", port=dns_port, timeout=30)
    )
    assert ["10.0.0.1"] == [str(record) for record in reply.answer[0]]

    child.send_signal(signal.SIGTERM)
    with trio.fail_after(60):
        assert 0 == await child.wait()


async def test_a_port_in_use_ends_the_agent_with_an_error(ports):
    """Status 3 means that it could not start."""
    with socket.socket() as other:
        other.bind(("127.0.0.1", ports[1]))
        other.listen()
        with trio.fail_after(60):
            done = await trio.run_process(command(*ports), check=False, capture_stderr=True)

    assert 3 == done.returncode
    assert f"http cannot listen on 127.0.0.1:{ports[1]}" in done.stderr.decode()
