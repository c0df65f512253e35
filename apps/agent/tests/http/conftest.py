"""An agent, and an HTTP client that calls its interface directly, without a port."""

from __future__ import annotations

import httpx
import pytest

from catalog import ReadOptions
from catalog._agent.lookups import Lookups
from catalog._cluster.config.agent import AgentConfig
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import open_agent
from quorum import Config


@pytest.fixture
async def agent():
    """A server that is the leader, and has put its node into the catalog."""
    config = AgentConfig(
        "n1",
        server=True,
        bind="127.0.0.1:0",
        bootstrap_expect=1,
        raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
    )
    async with open_agent(config) as agent:
        await agent.wait_leader()
        while (found := await agent.call(Lookups.node, "n1")).value is None:
            await agent.call(Lookups.node, "n1", ReadOptions(after=found.index))
        yield agent


@pytest.fixture
async def web(agent):
    """A client whose paths are relative to `/v1/`."""
    transport = httpx.ASGITransport(build_app(Site(agent, "n1", "dc1")))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as client:
        yield client
