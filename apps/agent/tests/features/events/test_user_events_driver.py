"""Tests of user events and network coordinates in a cluster."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from attrs import evolve

from catalog import Service
from catalog.features.coordinates import COORDINATES
from catalog.features.coordinates.batches import CoordinateBatches
from catalog.features.coordinates.table import Coordinates
from catalog.node.coordinates import CoordinateUpdates
from catalog_agent.features.events.requests import EVENTS_MAX, Events, FireEvent

PATIENCE = 40.0


async def names(agent, name=""):
    """Return the names of the events that an agent remembers."""
    return [event.name for event in (await agent.ask(Events(name))).events]


async def test_an_event_reaches_those_it_is_meant_for(agents, eventually):
    """Filters select by node, service and tag; late joiners get the retained events."""
    first = await agents.start("s1", server=True, bootstrap_expect=1)
    second = await agents.start("c1", join=[first.address])
    await second.register(Service("web", tags=["blue"]))
    fired = await first.ask(FireEvent("all", b"payload"))
    for request in (
        FireEvent("nodes", node="^c"),
        FireEvent("services", service="we."),
        FireEvent("tags", service="web", tag="blue"),
        FireEvent("nobody", service="web", tag="green"),
    ):
        await first.ask(request)

    async def has_come() -> bool:
        return sorted(await names(second)) == ["all", "nodes", "services", "tags"]

    await eventually(has_come)
    assert ["all"] == await names(first)
    assert ["tags"] == await names(second, "tags")
    [event] = (await second.ask(Events("all"))).events
    assert (fired.id, b"payload") == (event.id, event.payload)
    late = await agents.start("c2", join=[first.address])

    async def has_caught_up() -> bool:
        return sorted(await names(late)) == ["all", "nodes"]

    await eventually(has_caught_up)


async def test_a_blocking_query_for_events_is_woken(agents):
    """It returns at the next event or at its timeout."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    none = await agent.ask(Events(after=0, wait=0.05))
    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.ask, FireEvent("deploy"))
            found = await agent.ask(Events(after=0, wait=60.0))

    assert ((), 0) == (none.events, none.index)
    assert (["deploy"], 1) == ([event.name for event in found.events], found.index)


async def test_few_events_are_remembered_and_big_ones_refused(agents):
    """The agent keeps the latest events in order."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    with trio.fail_after(PATIENCE):
        for number in range(EVENTS_MAX + 3):
            await agent.ask(FireEvent(f"e{number}"))
        while (index := (await agent.ask(Events())).index) < EVENTS_MAX + 3:
            await agent.ask(Events(after=index, wait=1.0))

    assert [f"e{number}" for number in range(3, EVENTS_MAX + 3)] == await names(agent)
    with pytest.raises(ValueError, match="too large"):
        await agent.ask(FireEvent("big", bytes(600)))


async def test_nodes_get_coordinates(agents, eventually):
    """Agents send their coordinates through the leader after a measurement."""
    often = evolve(
        COORDINATES,
        on_agent=[partial(CoordinateUpdates, interval=0.3)],
        on_server=[partial(CoordinateBatches, interval=0.3)],
    )
    first = await agents.start("s1", server=True, bootstrap_expect=1, features=[often])
    second = await agents.start("c1", join=[first.address], features=[often])

    async def are_known() -> bool:
        found = (await second.ask(Coordinates())).value
        return ["c1", "s1"] == [one.node for one in found]

    await eventually(are_known)
