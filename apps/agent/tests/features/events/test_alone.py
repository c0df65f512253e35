"""User events are a feature that a registry can have alone."""

from __future__ import annotations

import trio

from catalog.testing import open_cluster
from catalog_agent.features.events import EVENTS, Events, FireEvent


async def test_events_need_no_other_feature(autojump_clock):
    """Without registrations, an event for a service reaches nobody."""
    async with open_cluster(EVENTS, servers=1) as cluster:
        node = await cluster.start("c1")
        await node.ask(FireEvent("deploy"))
        await node.ask(FireEvent("restart", service="web"))
        await trio.sleep(5)
        received = await (await cluster.leader()).ask(Events())

    assert ["deploy"] == [one.name for one in received.events]
