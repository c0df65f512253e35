"""A cluster in memory whose members record the events of their subscriptions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any, TypeVar

import trio
from attrs import define, field

from rumor import Agent, AgentEvent, EventsLost, UserEvent, open_agent
from rumor.testing import MemoryNetwork

E = TypeVar("E")


@define
class Watched:
    """A running member, and the events that its subscription has had."""

    agent: Agent
    scope: trio.CancelScope
    events: list[AgentEvent] = field(factory=list)

    def only(self, kind: type[E]) -> list[E]:
        """Return the events of one kind."""
        return [event for event in self.events if isinstance(event, kind)]

    @property
    def account(self) -> tuple[int, int]:
        """The numbers of user events that were delivered, and that were reported as lost."""
        return len(self.only(UserEvent)), sum(lost.count for lost in self.only(EventsLost))


@define
class Cluster:
    """Members with fixed addresses; the member 0 is the seed of all, also of itself."""

    nursery: trio.Nursery
    network: MemoryNetwork = field(factory=MemoryNetwork)

    async def start(self, number: int, **arguments: Any) -> Watched:
        """Start a member, by default with the same random choices at each start."""
        usual = {
            "join": ["10.0.0.1:7946"],
            "open_port": self.network.open_port,
            "random": Random(number),
        }
        member: Watched = await self.nursery.start(self._run, number, usual | arguments)
        return member

    async def boot(self, size: int, **arguments: Any) -> list[Watched]:
        """Start members, and wait until their joins have spread."""
        members = [await self.start(number, **arguments) for number in range(size)]
        await trio.sleep(15)
        return members

    async def kill(self, *members: Watched) -> None:
        """End members without a leave message."""
        for member in members:
            member.scope.cancel()
        await trio.sleep(0.001)

    async def _run(
        self, number: int, arguments: dict[str, Any], *, task_status: trio.TaskStatus[Watched]
    ) -> None:
        bind = f"10.0.0.{number + 1}:7946"
        with trio.CancelScope() as scope:
            async with (
                open_agent(f"m{number}", cluster="c", bind=bind, **arguments) as agent,
                agent.subscribe() as events,
            ):
                member = Watched(agent, scope)
                task_status.started(member)
                async for event in events:
                    member.events.append(event)


@asynccontextmanager
async def open_cluster() -> AsyncIterator[Cluster]:
    """Kill all members at the end."""
    async with trio.open_nursery() as nursery:
        yield Cluster(nursery)
        nursery.cancel_scope.cancel()
