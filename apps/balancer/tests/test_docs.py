"""The programs of calling.md and the examples run as written, and the reference is complete."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from apps.balancer.tests.conftest import wait_until
from apps.balancer.tests.test_adapters import serve
from catalog import AgentConfig, Service, blocking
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
    monkeypatch.setenv("CATALOG_AGENT", agent.address)
    for zone in "ab":
        agent.register(Service("web", id=zone, port=serve(zone).server_port, meta={"zone": zone}))
    names: dict[str, Any] = {}
    exec(CALLING["zone"], names)

    def zones():
        return {names["get"]("http://web/").text for _ in range(10)}

    with ExitStack() as cleanup:
        for client in (names["nearby"], names["anywhere"]):
            cleanup.enter_context(client._transport._balancers)
            cleanup.callback(client.close)
        wait_until(lambda: zones() == {"a"})
        agent.deregister("a")
        wait_until(lambda: zones() == {"b"})


@pytest.mark.long
@pytest.mark.parametrize("path", sorted(APP.glob("examples/*.py")), ids=lambda path: path.name)
def test_an_example_prints_what_it_promises(path):
    """It also exits by itself, with warnings treated as errors."""
    check_example(path)


def test_every_event_is_documented_with_its_fields():
    """The table lists exactly the fields that the logging calls pass."""
    page = (APP / "docs" / "reference.md").read_text()

    assert logged_events(APP / "src" / "catalog_balancer") == documented_events(page, "catalog")
