"""User events need no part of the registry."""

from __future__ import annotations

import trio

from catalog import BaseRegistry
from catalog.testing import open_cluster
from catalog_agent.features.events import UserEvents


async def only_events(agent):
    events = UserEvents(agent.node.gossip, dict, agent.random)
    agent.node.offers.add(events)
    await events.run()


async def test_events_need_no_other_feature(autojump_clock):
    """Without registrations, an event for a service reaches nobody."""
    async with open_cluster(BaseRegistry, servers=1, application=only_events) as cluster:
        node = await cluster.start("c1")
        await node.call(UserEvents.fire, "deploy")
        await node.call(UserEvents.fire, "restart", service="web")
        await trio.sleep(5)
        received = await (await cluster.leader()).call(UserEvents.list)

    assert ["deploy"] == [event.name for event in received.events]
