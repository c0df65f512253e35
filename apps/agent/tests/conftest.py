"""The fixtures of the library's tests, with the agent's registry and what the agent offers."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from catalog_agent.registry import AgentRegistry, open_agent
from tests.catalog.conftest import Agents, eventually, issue, store, unused_address

__all__ = ["eventually", "issue", "store", "unused_address"]


@pytest.fixture
def registry_type() -> type[AgentRegistry]:
    """The replicated class of agents and stores."""
    return AgentRegistry


@pytest.fixture
async def agents(nursery: trio.Nursery, tmp_path: Path, registry_type) -> Agents:
    """A factory for agents of `open_agent`, which are stopped at the end of the test."""
    return Agents(nursery, tmp_path, registry_type, opener=open_agent)
