"""Tests of the demo's startup, load and verification, with real agents."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterator

import pytest
import trio

from catalog import Agent, AgentConfig
from catalog_agent.demo import site
from catalog_agent.demo.cluster import Cluster
from catalog_agent.demo.load import Ledger, Writer, value_of
from catalog_agent.demo.processes import Supervisor
from catalog_agent.demo.scene import Scene
from catalog_agent.demo.verify import count_lost, count_lost_at
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.http.server import serve_http
from catalog_agent.registry import open_agent
from quorumkit import free_ports

LIMIT_SECONDS = 60
HOST = "127.0.0.1"


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    """A server alone, in memory, on a free port."""
    async with open_agent(AgentConfig.dev(bind=f"{HOST}:0")) as agent:
        with trio.fail_after(LIMIT_SECONDS):
            await agent.wait_leader()
        yield agent


@pytest.fixture
def supervisor() -> Iterator[Supervisor]:
    """An empty supervisor, closed at the end."""
    supervisor = Supervisor.open(None)
    yield supervisor
    supervisor.close()


@pytest.mark.parametrize("count", [count_lost, count_lost_at])
async def test_a_lost_or_altered_write_is_counted(agent: Agent, count, nursery) -> None:
    """The check that the demo's verdict rests on does find what is wrong."""
    _, port = await nursery.start(serve_http, build_app(Site(agent, "dev", "dc1")), f"{HOST}:0")
    address = agent.address if count is count_lost else f"{HOST}:{port}"
    for key in ("kept", "altered"):
        await agent.put(key, value_of(key))
    written = {key: value_of(key) for key in ("kept", "altered", "missing")}
    assert await count(written, address) == 1

    await agent.put("altered", b"otherwise")
    assert await count(written, address) == 2
    assert await count({"kept": value_of("kept")}, address) == 0


async def test_a_writer_records_exactly_what_was_acknowledged(agent: Agent) -> None:
    """It switches to the next agent if one does not answer, and stops on request."""
    ledger = Ledger()
    nobody = f"{HOST}:{free_ports(1)[0]}"
    writer = Writer("w0", ledger, lambda: [nobody, agent.address], first=0)
    async with trio.open_nursery() as nursery:
        with trio.fail_after(LIMIT_SECONDS):
            nursery.start_soon(writer.run)
            await ledger.wait_acknowledged(begun_after=trio.current_time())
            writer.stopping = True
            await writer.stopped.wait()

    assert ledger.retries == 1
    assert tuple(ledger.acknowledged) == await agent.keys("demo/w0/")
    assert await count_lost(ledger.acknowledged, agent.address) == 0
    last = await agent.get(max(ledger.acknowledged))
    assert last is not None
    assert last.modify_index == ledger.index


@pytest.mark.long
async def test_a_port_that_was_taken_meanwhile_is_replaced(
    supervisor: Supervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All agents restart on other ports, and the cluster forms."""
    with socket.socket() as foreign:
        foreign.bind((HOST, 0))
        foreign.listen()
        taken = foreign.getsockname()[1]
        ports = [free_ports(1)[0], taken]
        monkeypatch.setattr(
            site, "free_ports", lambda n: [ports.pop(0)] if ports else free_ports(n)
        )
        cluster = Cluster(supervisor, Scene(), size=3)
        with trio.fail_after(LIMIT_SECONDS):
            await cluster.start()
            async with trio.open_nursery() as nursery:
                for server in cluster.servers.values():
                    nursery.start_soon(cluster.observe, server)
                leader = await cluster.wait_leader()
                await cluster.wait_edge()
                nursery.cancel_scope.cancel()

    assert leader.name in ("s1", "s2", "s3")
    assert f"{HOST}:{taken}" not in cluster.addresses()
    assert len(cluster.addresses()) == 4
