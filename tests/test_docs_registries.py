"""The programs of docs/your-own-registry.md and docs/calling.md run as they are written."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from catalog import AgentConfig, blocking
from catalog.cluster.operator import Health
from quorum.bench.cluster import free_ports
from tests.catalog.balancer.conftest import wait_until

DOCS = Path(__file__).resolve().parent.parent / "docs"
PAGE = (DOCS / "your-own-registry.md").read_text()


def blocks(page, kind):
    return dict(re.findall(rf"<!-- {kind}: (\S+) -->\n```\w+\n(.*?)```", page, re.DOTALL))


CALLING = blocks((DOCS / "calling.md").read_text(), "example")


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, code in blocks(PAGE, "file").items():
        Path(name).write_text(code)
    Path("release2.py").write_text(
        blocks((DOCS / "upgrades.md").read_text(), "file")["release2.py"]
    )


def run(*words, stderr=None, **variables):
    line, env = [sys.executable, "-W", "error", *words], os.environ | variables
    return subprocess.check_output(line, text=True, timeout=120, env=env, stderr=stderr)


@contextmanager
def running(*words, **variables):
    with subprocess.Popen([sys.executable, *words], env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.kill()


def test_the_registry_runs_in_one_process():
    """The second command is refused with its own sentence."""
    assert re.fullmatch(r"\['10.0.1.1'\]\n.*another backend is named 'a'.*\n", run("first.py"))


@pytest.mark.long
def test_three_servers_form_a_cluster():
    """A client writes and reads as soon as they have met."""
    lines = blocks(PAGE, "commands")["servers"]
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    for number, address in enumerate(addresses, 1):
        lines = lines.replace(f"10.0.0.{number}:8300", address)

    with ExitStack() as stack:
        for line in lines.splitlines():
            stack.enter_context(running(*line.split()[1:]))
        with blocking.connect_node(addresses[0], wait=True, hold=60) as registry:
            registry.ask(Health())

        assert "['a']\n" == run("client.py", addresses[1])


@pytest.mark.long
def test_the_new_release_has_its_command_and_its_rows_feed_a_balancer():
    """A server that is alone raises the version at once."""
    program = f"""
import catalog.blocking
from backends import *
from catalog.balancer import BalancerConfig, Balancers, Endpoint
from release2 import PROXY, RemoveSite
{CALLING["follow"]}
with catalog.blocking.open_node(catalog.AgentConfig.dev(bind="127.0.0.1:0"), PROXY) as node:
    node.do(Add(Backend("a", "shop", "10.0.1.1", 8000)))
    with Balancers(node.address, follow=follow, config=BalancerConfig(wait=60)) as balancers:
        with balancers["shop"].pick() as instance:
            print(instance.address)
    node.do(RemoveSite("shop"))
    print(node.read(Backends("shop")))
"""

    assert "10.0.1.1:8000\n()\n" == run("-c", program)


@pytest.mark.long
def test_a_lease_ends_in_a_quiet_cluster():
    """Its backend goes with it, and the other trigger ends the lease of a removed backend."""
    program = """
import trio.testing
from backends import *
from catalog.testing import open_cluster
from leases import *

async def main():
    async with open_cluster(PROXY, LEASING, servers=1) as cluster:
        node = await cluster.leader()
        for name, seconds in ("a", 5), ("b", 60), ("c", 60):
            await node.do(Add(Backend(name, "shop", "10.0.1.1", 8000)))
            await node.do(Grant(Lease(name, seconds)))
        await node.do(Remove("c"))
        await trio.sleep(7)
        print(*[backend.name for backend in await node.read(Backends("shop"))])
        print(*[lease.backend for lease in node.server.db[LEASES].all()])

trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""

    assert "b\nb\n" == run("-c", program)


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

        printed = run(
            "-c", CALLING["consumer"], stderr=subprocess.STDOUT, CATALOG_AGENT=agent.address
        )

    assert "hello\n" == printed
