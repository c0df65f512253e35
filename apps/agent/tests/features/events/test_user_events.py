"""User events at one agent."""

from __future__ import annotations

from random import Random

import pytest

import rumor
from catalog._cluster.callers import UNRESTRICTED
from catalog.errors import Unavailable
from catalog_agent.features.events.user_events import UserEvents
from rumor._trio.memory import MemoryNetwork


async def test_an_agent_that_has_left_fires_no_event() -> None:
    """It raises the catalog's error, not gossip's."""
    async with rumor.open_agent("a", open_port=MemoryNetwork().open_port) as gossip:
        await gossip.leave()

        with pytest.raises(Unavailable, match="Nothing was written"):
            await UserEvents(gossip, dict, Random()).fire(UNRESTRICTED, "deploy")
