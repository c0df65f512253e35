"""The registry of the agent: the library's standard features, and three of its own."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Final

import rumor
from catalog import Agent, AgentConfig, Feature, open_catalog
from catalog.node.running import Reloader
from catalog_agent.features.events import EVENTS
from catalog_agent.features.history import HISTORY
from catalog_agent.features.queries import QUERIES

FEATURES: Final = (EVENTS, QUERIES, HISTORY)
"""The features that `catalog agent` runs in addition to `catalog.STANDARD`."""


def open_agent(
    config: AgentConfig,
    *features: Feature,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
) -> AbstractAsyncContextManager[Agent]:
    """Run `catalog.open_catalog` with the agent's `FEATURES`, and with any further ones."""
    return open_catalog(config, *FEATURES, *features, discover=discover, reload=reload)
