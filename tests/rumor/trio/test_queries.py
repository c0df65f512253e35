"""Queries through agents: over memory in virtual time, and once over loopback sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from rumor import (
    Agent,
    AgentClosed,
    Config,
    IncomingQuery,
    Overloaded,
    TooLarge,
    open_agent,
)
from rumor._config import Tuning
from rumor._trio.memory import MemoryNetwork
from rumor._trio.ports import OpenPort, open_sockets

Clock = trio.testing.MockClock


async def answer_all(agent: Agent, *, task_status: trio.TaskStatus[None]) -> None:
    """Answer each query with one's own name."""
    async with agent.subscribe() as events:
        task_status.started()
        async for event in events:
            if isinstance(event, IncomingQuery):
                with suppress(AgentClosed):  # a query in the last moment
                    await event.answer(f"{agent.name}: {event.payload.decode()}".encode())


@asynccontextmanager
async def cluster(
    size: int, open_port: OpenPort, config: Config | None = None
) -> AsyncIterator[list[Agent]]:
    """Run agents of which the even ones are databases; all answer."""
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        agents: list[Agent] = []
        for i in range(size):
            opened = open_agent(
                f"n{i}",
                join=[agents[0].address] if agents else [],
                meta={"role": "web" if i % 2 else "db"},
                open_port=open_port,
                config=config,
                random=Random(i),
            )
            agents.append(await stack.enter_async_context(opened))
            await nursery.start(answer_all, agents[-1])
        with trio.fail_after(30):
            while any(len(agent.members) < size for agent in agents):  # noqa: ASYNC110
                await trio.sleep(0.02)
        yield agents
        nursery.cancel_scope.cancel()


async def ask(agent: Agent, **filters: Any) -> list[str]:
    """Ask, and sort the answers."""
    async with agent.query("hello", b"hi", **filters) as poll:
        return sorted([response.payload.decode() async for response in poll])


async def test_all_matching_members_answer(autojump_clock: Clock) -> None:
    """Each answers once, including the origin. Filters select by name, by tag, or by both."""
    async with cluster(6, MemoryNetwork().open_port) as agents:
        assert await ask(agents[1]) == [f"n{i}: hi" for i in range(6)]
        assert await ask(agents[1], names=["n2", "n3"]) == ["n2: hi", "n3: hi"]
        assert await ask(agents[1], tags={"role": "db"}) == ["n0: hi", "n2: hi", "n4: hi"]
        assert await ask(agents[1], tags={"role": "db"}, names=["n0", "n1"]) == ["n0: hi"]
        assert await ask(agents[1], tags={"role": "none"}) == []


@pytest.mark.parametrize("size", [1, 3])
async def test_a_new_member_does_not_run_queries_that_have_ended(
    autojump_clock: Clock, size: int
) -> None:
    """A member without peers has had no chance to gossip its queries before they ended."""
    port = MemoryNetwork().open_port
    async with cluster(size, port) as agents:
        async with trio.open_nursery() as asking:
            for _ in range(50):
                asking.start_soon(partial(ask, agents[0], timeout=1))
        await trio.sleep(1)
        async with open_agent("new", open_port=port) as new, new.subscribe() as events:
            await new.join([agents[0].address])
            await trio.sleep(15)
            async with agents[0].query("current"):
                (first,) = [query async for query in first_query(events)]

    assert first.name == "current"


async def test_a_query_has_the_default_timeout_or_the_given_one(autojump_clock: Clock) -> None:
    """The default for fewer than ten members is 3.2 s. Leaving the block ends it at once."""
    async with cluster(3, MemoryNetwork().open_port) as agents:
        start = trio.current_time()
        await ask(agents[0])
        assert trio.current_time() - start == pytest.approx(3.2)
        await ask(agents[0], timeout=1.5)
        assert trio.current_time() - start == pytest.approx(4.7)
        async with agents[0].query("hello", b"hi") as poll:
            async for _ in poll:
                break
        assert trio.current_time() - start < 5.5


async def test_acknowledgements_tell_who_got_the_query(autojump_clock: Clock) -> None:
    """A member acknowledges a query even if it does not answer it."""
    async with cluster(4, MemoryNetwork().open_port) as agents:
        async with agents[3].query("hello", b"hi", acks=True, tags={"role": "web"}) as poll:
            answers = [response.source async for response in poll]

        assert sorted(answers) == sorted(poll.acknowledged) == ["n1", "n3"]


@pytest.mark.long
async def test_relays_bring_answers_that_get_lost(autojump_clock: Clock) -> None:
    """A quarter of the datagrams is lost: one way loses some answers, five ways hardly any."""
    network = MemoryNetwork(Random(5))
    async with cluster(12, network.open_port) as agents:
        network.loss = 0.25
        alone = sum([len(await ask(agents[0])) for _ in range(5)])
        relayed = sum([len(await ask(agents[0], relays=4)) for _ in range(5)])

        assert alone < 54
        assert relayed > 56


async def test_invalid_and_excess_queries_are_refused(autojump_clock: Clock) -> None:
    """The error says that the query Nothing was sent."""
    port = MemoryNetwork().open_port
    async with open_agent(
        "a", open_port=port, config=Config(tuning=Tuning(queries_max=1))
    ) as agent:
        nonsense: list[tuple[Any, Any, dict[str, Any]]] = [
            ("", b"", {}),
            ("x" * 65, b"", {}),
            ("x", b"x" * 513, {}),
            ("x", "text", {}),
            ("x", b"", {"relays": 9}),
            ("x", b"", {"timeout": 0}),
            ("x", b"", {"names": ["n" * 100] * 10}),
            ("x", b"", {"names": "ann"}),
            ("x", b"", {"tags": {"a": 1}}),
        ]
        for name, payload, options in nonsense:
            with pytest.raises(TypeError if options == {"names": "ann"} else ValueError):
                async with agent.query(name, payload, **options):
                    pass
        async with agent.query("first"):
            with pytest.raises(Overloaded, match="Nothing was sent"):
                async with agent.query("second"):
                    pass
        async with agent.subscribe() as events, agent.query("third") as poll:
            async for event in events:
                if isinstance(event, IncomingQuery):
                    assert (event.origin, event.name, event.payload) == ("a", "third", b"")
                    with pytest.raises(TooLarge, match="768"):
                        await event.answer(b"x" * 769)
                    await event.answer(b"yes")
                    break
            assert [(r.source, r.payload) async for r in poll] == [("a", b"yes")]
        await agent.leave()
        with pytest.raises(AgentClosed):
            async with agent.query("late"):
                pass


async def test_an_open_query_ends_when_its_agent_closes(autojump_clock: Clock) -> None:
    """Waiting callers are woken, and a late answer is reported as late."""
    async with open_agent("a", open_port=MemoryNetwork().open_port) as agent:
        async with agent.subscribe() as events, trio.open_nursery() as nursery:
            seen: list[str] = []

            async def wait() -> None:
                async with agent.query("q", timeout=100) as poll:
                    seen.extend([response.source async for response in poll])
                    seen.append("end")

            nursery.start_soon(wait)
            queries = [event async for event in first_query(events)]
            agent.close()
        with pytest.raises(AgentClosed):
            await queries[0].answer(b"late")

        assert seen == ["end"]


async def first_query(events: Any) -> AsyncIterator[IncomingQuery]:
    """Read events until a query arrives."""
    async for event in events:
        if isinstance(event, IncomingQuery):
            yield event
            return


@pytest.mark.long
async def test_queries_work_over_sockets() -> None:
    """The test uses loopback sockets and real time."""
    async with cluster(4, open_sockets, Config.local()) as agents:
        with trio.fail_after(10):
            assert await ask(agents[2], relays=1) == [f"n{i}: hi" for i in range(4)]
