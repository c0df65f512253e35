"""The fixtures of the library's tests, with the agent's features."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from catalog_agent.registry import FEATURES
from tests.catalog.conftest import Agents, eventually, issue, registry, unused_address, write

__all__ = ["eventually", "issue", "registry", "unused_address", "write"]


@pytest.fixture
async def agents(nursery: trio.Nursery, tmp_path: Path) -> Agents:
    """A factory for agents, which are stopped at the end of the test."""
    return Agents(nursery, tmp_path, FEATURES)
