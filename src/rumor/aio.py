"""`rumor` for asyncio, with the same names as for trio.

    async with rumor.aio.open_agent("ada", seeds=seeds) as ada, ada.subscribe() as events:
        async for event in events:
            print(event, len(await ada.members))

One thread of the process runs trio for all of its agents. See `docs/raft/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from typing import Any, TypeAlias

import rumor
from quorumkit.bridge.callers import Facade, as_async, immediate
from quorumkit.bridge.from_asyncio import (
    AsyncioCallers,
    AsyncioIterator,
    awaited,
    context,
    opener_with_functions,
)
from quorumkit.bridge.user_functions import UserLoop, adapted
from rumor.core.messages import Address, Name, UserEvent
from rumor.properties import AgentProperties, QuestionProperties, make_error
from rumor.seeds import Seed
from rumor.trio.view import Member, MembershipEvent

__all__ = ["Agent", "ClusterKeys", "Event", "Poll", "Question", "Subscription", "open_agent"]


class Question(QuestionProperties[AsyncioCallers]):
    """A query that this member may answer; see `rumor.Question`."""

    answer = awaited(rumor.Question.answer)


Event: TypeAlias = MembershipEvent | UserEvent | Question | rumor.RecordChanged
"""The items of a subscription."""


class Subscription(AsyncIterator[Event]):
    """An iterator over events; see `rumor.Subscription`."""

    def __init__(self, callers: AsyncioCallers, subscription: rumor.Subscription) -> None:
        self._callers = callers
        self._events = AsyncioIterator(callers, subscription)

    async def __anext__(self) -> Event:
        event = await anext(self._events)
        return Question(self._callers, event) if isinstance(event, rumor.Question) else event


class Poll(AsyncioIterator[rumor.Response]):
    """A query of this agent and its answers, as they arrive; see `rumor.Poll`."""

    def __init__(self, callers: AsyncioCallers, poll: rumor.Poll) -> None:
        super().__init__(callers, poll)
        self._poll = poll

    @property
    def acknowledged(self) -> Mapping[Name, None]:
        """The members that acknowledged the query; see `rumor.Poll.acknowledged`."""
        return dict(self._poll.acknowledged)


class ClusterKeys(Facade[AsyncioCallers, rumor.ClusterKeys]):
    """The keys of the whole cluster; see `rumor.ClusterKeys`."""

    list = awaited(rumor.ClusterKeys.list)
    install = awaited(rumor.ClusterKeys.install)
    use = awaited(rumor.ClusterKeys.use)
    remove = awaited(rumor.ClusterKeys.remove)
    rotate = awaited(rumor.ClusterKeys.rotate)


class Agent(AgentProperties[AsyncioCallers]):
    """A running member; see `rumor.Agent`. Made by `open_agent`."""

    @property
    def members(self) -> Coroutine[Any, Any, Mapping[Name, Member]]:
        """All members that are known now; `await agent.members`. See `rumor.Agent.members`."""
        return self.callers.wait(immediate(lambda: self.inner.members))

    @property
    def conflicts(self) -> Coroutine[Any, Any, Mapping[Name, Address]]:
        """Names that two members use; `await agent.conflicts`. See `rumor.Agent.conflicts`."""
        return self.callers.wait(immediate(lambda: self.inner.conflicts))

    @property
    def keys(self) -> ClusterKeys:
        """The keys of the whole cluster; see `rumor.Agent.keys`."""
        return ClusterKeys(self.callers, self.inner.keys)

    async def join(self, seeds: Sequence[Seed]) -> int:
        """See `rumor.Agent.join`."""
        seeds = adapted(seeds, UserLoop().adapt)
        return await self.callers.run(lambda: self.inner.join(seeds))

    living = awaited(as_async(rumor.Agent.living))
    rejoin = awaited(rumor.Agent.rejoin)
    screen_calls = awaited(as_async(rumor.Agent.screen_calls))
    set_cluster_id = awaited(as_async(rumor.Agent.set_cluster_id))
    leave = awaited(rumor.Agent.leave)
    dismiss = awaited(rumor.Agent.dismiss)
    set_meta = awaited(rumor.Agent.set_meta)
    publish = awaited(rumor.Agent.publish)
    records = awaited(as_async(rumor.Agent.records))
    broadcast = awaited(rumor.Agent.broadcast)
    distance = awaited(as_async(rumor.Agent.distance))
    coordinate_of = awaited(as_async(rumor.Agent.coordinate_of))
    lost_probes = awaited(as_async(rumor.Agent.lost_probes))
    statistics = awaited(as_async(rumor.Agent.statistics))
    query = context(rumor.Agent.query, Poll)
    subscribe = context(rumor.Agent.subscribe, Subscription)


open_agent = opener_with_functions(rumor.open_agent, Agent, make_error)
