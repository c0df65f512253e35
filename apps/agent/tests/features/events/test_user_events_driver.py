"""Tests of user events in a cluster."""

from __future__ import annotations

import pytest
import trio

from catalog import Service
from catalog_agent.features.events import UserEvents
from catalog_agent.features.events.values import EVENTS_MAX

TEST_TIMEOUT = 40.0


async def names(agent, name=""):
    """Return the names of the events that an agent remembers."""
    return [event.name for event in (await agent.call(UserEvents.list, name)).events]


async def test_an_event_reaches_the_agents_that_match_its_filters(agents, eventually):
    """Filters select by node, service and tag; late joiners get the retained events."""
    first = await agents.start("s1", server=True, bootstrap_expect=1)
    second = await agents.start("c1", join=[first.address])
    await second.register(Service("web", tags=["blue"]))
    fired = await first.call(UserEvents.fire, "all", b"payload")
    await first.call(UserEvents.fire, "nodes", node="^c")
    await first.call(UserEvents.fire, "services", service="we.")
    await first.call(UserEvents.fire, "tags", service="web", tag="blue")
    await first.call(UserEvents.fire, "nobody", service="web", tag="green")

    async def has_come() -> bool:
        return sorted(await names(second)) == ["all", "nodes", "services", "tags"]

    await eventually(has_come)
    assert ["all"] == await names(first)
    assert ["tags"] == await names(second, "tags")
    [event] = (await second.call(UserEvents.list, "all")).events
    assert (fired.id, b"payload") == (event.id, event.payload)
    late = await agents.start("c2", join=[first.address])

    async def has_caught_up() -> bool:
        return sorted(await names(late)) == ["all", "nodes"]

    await eventually(has_caught_up)


async def test_a_blocking_query_for_events_is_woken(agents):
    """It returns at the next event or at its timeout."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    none = await agent.call(UserEvents.list, after=0, wait=0.05)
    with trio.fail_after(TEST_TIMEOUT):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.call, UserEvents.fire, "deploy")
            found = await agent.call(UserEvents.list, after=0, wait=60.0)

    assert ((), 0) == (none.events, none.index)
    assert (["deploy"], 1) == ([event.name for event in found.events], found.index)


async def test_few_events_are_remembered_and_big_ones_refused(agents):
    """The agent keeps the latest events in order."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    with trio.fail_after(TEST_TIMEOUT):
        for number in range(EVENTS_MAX + 3):
            await agent.call(UserEvents.fire, f"e{number}")
        while (index := (await agent.call(UserEvents.list)).index) < EVENTS_MAX + 3:
            await agent.call(UserEvents.list, after=index, wait=1.0)

    assert [f"e{number}" for number in range(3, EVENTS_MAX + 3)] == await names(agent)
    with pytest.raises(ValueError, match="too large"):
        await agent.call(UserEvents.fire, "big", bytes(600))
