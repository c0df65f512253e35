"""User events through agents, over memory in virtual time."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from random import Random

import pytest
import trio
import trio.testing

from rumor import (
    AgentClosed,
    Config,
    Health,
    Overloaded,
    Subscription,
    TooLarge,
    UserEvent,
    open_agent,
)
from rumor._config import Tuning
from rumor._trio.memory import MemoryNetwork


async def read(events: Subscription, seconds: float) -> list[tuple[str, bytes]]:
    """Read user events for this long."""
    found: list[tuple[str, bytes]] = []
    with trio.move_on_after(seconds):
        async for event in events:
            if isinstance(event, UserEvent):
                found.append((event.name, event.payload))  # noqa: PERF401  # they come over time
    return found


async def test_an_event_reaches_all_members_once(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """With 10 % loss two equal events are both delivered, also to a late joiner."""
    network = MemoryNetwork(Random(1), loss=0.1)
    async with AsyncExitStack() as stack:
        agents = []
        for i in range(8):
            seeds = [agents[0].address] if agents else []
            opened = open_agent(f"n{i}", join=seeds, open_port=network.open_port, random=Random(i))
            agents.append(await stack.enter_async_context(opened))
        streams = [await stack.enter_async_context(a.subscribe()) for a in agents]
        await agents[3].broadcast("deploy", b"v2")
        await agents[3].broadcast("deploy", b"v2")
        received = [await read(stream, 15) for stream in streams]
        late = await stack.enter_async_context(
            open_agent("late", join=[agents[0].address], open_port=network.open_port)
        )
        stream = await stack.enter_async_context(late.subscribe())

        assert received == [[("deploy", b"v2")] * 2] * 8
        assert await read(stream, 30) == [("deploy", b"v2")] * 2


async def test_an_event_that_cannot_be_sent_is_refused(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The event is too large, the backlog is full, or the agent has left."""
    config = Config(events_max=4)
    port = MemoryNetwork().open_port
    async with (
        open_agent("b", open_port=port) as b,
        open_agent("a", join=[b.address], config=config, open_port=port) as a,
    ):
        for name, payload in (("", b""), ("x" * 65, b""), ("x", b"x" * 513)):
            with pytest.raises(TooLarge, match="bytes"):
                await a.broadcast(name, payload)
        with pytest.raises(TooLarge, match="bytes, not of str"):
            await a.broadcast("x", "text")  # type: ignore[arg-type]
        await a.broadcast("x" * 64, b"x" * 512)
        await a.broadcast("x")
        with pytest.raises(Overloaded):
            await a.broadcast("x")
        await a.leave()
        with pytest.raises(AgentClosed):
            await a.broadcast("x")


@pytest.mark.long
async def test_a_flood_of_events_starves_no_leave_and_none_of_them_gets_lost(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """One member sends as many events as it may while another leaves, at 5 % loss."""
    network = MemoryNetwork(Random(4), loss=0.05)
    config = Config(tuning=Tuning(transmit_multiplier=6.0))  # more than the events need
    async with AsyncExitStack() as stack:
        agents = []
        for i in range(8):
            seeds = [agents[0].address] if agents else []
            opened = open_agent(
                f"n{i}",
                join=seeds,
                config=config,
                open_port=network.open_port,
                random=Random(i),
            )
            agents.append(await stack.enter_async_context(opened))
        await trio.sleep(20)
        streams = [await stack.enter_async_context(a.subscribe()) for a in agents[:7]]
        said: list[tuple[str, bytes]] = []

        async def flood() -> None:
            for number in range(300):
                payload = str(number).encode().rjust(512)
                with suppress(Overloaded):
                    await agents[0].broadcast("flood", payload)
                    said.append(("flood", payload))
                await trio.sleep(0.005)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood)
            await trio.sleep(0.5)
            began = trio.current_time()
            await agents[7].leave()
            while any(a.members["n7"].health is not Health.LEFT for a in agents):  # noqa: ASYNC110
                await trio.sleep(0.05)
            took = trio.current_time() - began
        await trio.sleep(20)
        received = [await read(stream, 1) for stream in streams]

        assert took < 2
        assert 200 < len(said) < 300  # the rest was refused, as too much waited
        assert [sorted(payloads) for payloads in received] == [sorted(said)] * 7
