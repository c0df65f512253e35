"""The fixtures of the library's tests, with the agent's features."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from catalog import Feature
from catalog_agent.registry import FEATURES
from tests.catalog.conftest import agents, eventually, issue, registry, unused_address, write

__all__ = ["agents", "eventually", "issue", "registry", "unused_address", "write"]


@pytest.fixture
def added_features() -> Sequence[Feature]:
    """The agent's features."""
    return FEATURES
