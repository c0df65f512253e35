"""The programs of calling.md and the examples run as written, and the reference is complete."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import httpx
import pytest

from apps.balancer.tests.conftest import TEST_TIMEOUT, wait_until
from apps.balancer.tests.test_adapters import serve
from catalog import AgentConfig, Service, blocking
from catalog_balancer.httpx import Transport
from quorumkit import free_ports
from tests.docs.test_registries import blocks, files, run, running
from tests.examples.test_examples import check_example
from tests.project.test_logs import documented_events, logged_events

__all__ = ["files", "serve"]  # fixtures; `files` gives each test a directory of its own

APP = Path(__file__).resolve().parents[1]
CALLING = blocks((APP / "docs" / "calling.md").read_text(), "example")
PROXY = """
import quorum
from attrs import Factory, define, frozen
from quorum.batteries import Table

@frozen
class Backend:
    name: str
    service: str
    host: str
    port: int

@define
class Proxy(catalog.BaseRegistry):
    rows: Table[str, Backend] = Factory(Table)

    @quorum.command
    def add(self, backend: Backend) -> None:
        self.rows.put(backend.name, backend)

    def backends(self, service: str) -> tuple[Backend, ...]:
        return tuple(self.rows.where("service", service).values())
"""


@pytest.mark.long
def test_a_consumer_calls_a_provider():
    """Both find their agent in the environment.

    The consumer never closes its `Balancers`, and still exits without a warning.
    """
    (port,) = free_ports(1)
    Path("web.py").write_text(CALLING["provider"].replace("8000", str(port)))
    with (
        blocking.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent,
        running("-m", "uvicorn", "web:app", f"--port={port}", CATALOG_AGENT=agent.address),
    ):
        wait_until(lambda: agent.lookup("web").instances)

        consumer = subprocess.run(
            [sys.executable, "-W", "error", "-c", CALLING["consumer"]],
            env=os.environ | {"CATALOG_AGENT": agent.address},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    assert (0, "hello\n", "") == (consumer.returncode, consumer.stdout, consumer.stderr)


@pytest.mark.long
def test_the_rows_of_a_custom_registry_feed_a_balancer():
    """The first of its two addresses leads nowhere."""
    program = f"""
import catalog.blocking
from catalog_balancer import BalancerConfig
{PROXY}
{CALLING["follow"]}
with catalog.blocking.open_catalog(catalog.AgentConfig.dev(bind="127.0.0.1:0"), Proxy()) as agent:
    agent.do(Proxy.add, Backend("a", "shop", "10.0.1.1", 8000))
    servers, config = "127.0.0.1:1," + agent.address, BalancerConfig(wait=60)
    with Balancers(servers, follow=follow, registry_type=Proxy, config=config) as balancers:
        with balancers["shop"].pick() as instance:
            print(instance.address)
"""

    assert "10.0.1.1:8000\n" == run("-c", program)


def test_a_consumer_prefers_its_zone_and_falls_back_to_the_others(agent, serve, monkeypatch):
    """No request fails, although the zone has as many instances as a request has attempts."""
    monkeypatch.setenv("CATALOG_AGENT", agent.address)
    servers = [serve(zone) for zone in "aaab"]
    for server in servers:
        port = server.server_port
        agent.register(Service("web", id=str(port), port=port, meta={"zone": server.name}))
    names: dict[str, Any] = {}
    exec(CALLING["zone"], names)

    with names["balancers"] as balancers, httpx.Client(transport=Transport(balancers)) as http:

        def answers():
            responses = (http.get("http://web/") for _ in range(30))
            return {(response.status_code, response.text) for response in responses}

        assert {(200, "a")} == answers()
        for server in servers[:3]:
            server.fault = 503
        assert {(200, "b")} == answers()
        for server in servers[:3]:
            server.fault = None
        wait_until(lambda: answers() == {(200, "a")})


@pytest.mark.long
def test_the_flask_application_of_the_guide_is_registered(agent):
    (port,) = free_ports(1)
    Path("web.py").write_text(CALLING["flask"].replace("8000", str(port)))
    with running("-m", "uvicorn", "web:app", f"--port={port}", CATALOG_AGENT=agent.address):
        wait_until(lambda: agent.lookup("web").instances)

        assert "hello" == httpx.get(f"http://127.0.0.1:{port}/", timeout=TEST_TIMEOUT).text


@pytest.mark.long
@pytest.mark.parametrize("page", ["guide", "tutorial"])
def test_fastapi_run_registers_the_application(agent, more_servers, page):
    """The command serves the first `FastAPI` object that it finds, and would ignore a wrapper."""
    (port,) = map(str, free_ports(1))
    tutorial = blocks((APP.parents[1] / "docs/tutorials/without-agents.md").read_text(), "file")
    source = CALLING["provider"] if page == "guide" else tutorial["web.py"]
    Path("web.py").write_text(source.replace("8000", port))
    line = ["-m", "fastapi", "run", "web.py", "--host=127.0.0.1", f"--port={port}"]
    variables = {"ADDRESS": "127.0.0.1", "PORT": port, "CATALOG_AGENT": agent.address}
    with running(*line, PYTHONPATH=more_servers, **variables):
        wait_until(lambda: agent.lookup("web").instances)


@pytest.mark.long
@pytest.mark.parametrize("path", sorted(APP.glob("examples/*.py")), ids=lambda path: path.name)
def test_an_example_prints_what_it_promises(path):
    """It also exits by itself, with warnings treated as errors."""
    check_example(path)


def test_every_event_is_documented_with_its_fields():
    """The table lists exactly the fields that the logging calls pass."""
    page = (APP / "docs" / "reference.md").read_text()

    assert logged_events(APP / "src" / "catalog_balancer") == documented_events(page, "catalog")
