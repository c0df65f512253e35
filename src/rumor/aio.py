"""`rumor` for asyncio, with the same names as for trio.

    async with rumor.aio.open_agent("ada", join=seeds) as ada, ada.subscribe() as events:
        async for event in events:
            print(event, len(await ada.members))

All agents in the process share one background trio thread. See `docs/raft/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from typing import Any, Final, TypeAlias

from quorumkit._bridge.callers import Facade, as_async, immediate
from quorumkit._bridge.from_asyncio import (
    AsyncioCallers,
    AsyncioIterator,
    awaited,
    context,
    opener_with_functions,
)
from quorumkit._bridge.user_functions import UserLoop, adapted
from rumor._core.effects import RecordChanged
from rumor._core.messages import Address, Name, UserEvent
from rumor._properties import AgentProperties, IncomingQueryProperties, make_error
from rumor._seeds import Seed
from rumor._trio.agent import Agent as TrioAgent
from rumor._trio.keys import ClusterKeys as TrioClusterKeys
from rumor._trio.opening import open_agent as trio_open_agent
from rumor._trio.polls import IncomingQuery as TrioIncomingQuery
from rumor._trio.polls import Poll as TrioPoll
from rumor._trio.polls import Response
from rumor._trio.subscription import Subscription as TrioSubscription
from rumor._trio.view import Member, MembershipEvent

__all__ = ["Agent", "ClusterKeys", "Event", "IncomingQuery", "Poll", "Subscription", "open_agent"]


class IncomingQuery(IncomingQueryProperties[AsyncioCallers]):
    """A query that this member may answer; see `rumor.IncomingQuery`."""

    answer: Final = awaited(TrioIncomingQuery.answer)


Event: TypeAlias = MembershipEvent | UserEvent | IncomingQuery | RecordChanged
"""Any event that a subscription yields."""


class Subscription(AsyncIterator[Event]):
    """An iterator over events; see `rumor.Subscription`."""

    def __init__(self, callers: AsyncioCallers, subscription: TrioSubscription) -> None:
        self._callers = callers
        self._events = AsyncioIterator(callers, subscription)

    async def __anext__(self) -> Event:
        event = await anext(self._events)
        return (
            IncomingQuery(self._callers, event) if isinstance(event, TrioIncomingQuery) else event
        )


class Poll(AsyncioIterator[Response]):
    """An iterator over the answers to a query; see `rumor.Poll`."""

    def __init__(self, callers: AsyncioCallers, poll: TrioPoll) -> None:
        super().__init__(callers, poll)
        self._poll = poll

    @property
    def acknowledged(self) -> Mapping[Name, None]:
        """The members that acknowledged the query; see `rumor.Poll.acknowledged`."""
        return dict(self._poll.acknowledged)


class ClusterKeys(Facade[AsyncioCallers, TrioClusterKeys]):
    """Cluster-wide key operations; see `rumor.ClusterKeys`."""

    list: Final = awaited(TrioClusterKeys.list)
    install: Final = awaited(TrioClusterKeys.install)
    use: Final = awaited(TrioClusterKeys.use)
    remove: Final = awaited(TrioClusterKeys.remove)
    rotate: Final = awaited(TrioClusterKeys.rotate)


class Agent(AgentProperties[AsyncioCallers]):
    """A running cluster member, created by `open_agent`; see `rumor.Agent`."""

    async def close(self) -> None:
        """Stop the agent that `open()` returned. If it has failed, raise its error."""
        await self.callers.opening.close()

    @property
    def members(self) -> Coroutine[Any, Any, Mapping[Name, Member]]:
        """All known members by name; `await agent.members`. See `rumor.Agent.members`."""
        return self.callers.wait(immediate(lambda: self.inner.members))

    @property
    def conflicts(self) -> Coroutine[Any, Any, Mapping[Name, Address]]:
        """Names that two members use; `await agent.conflicts`. See `rumor.Agent.conflicts`."""
        return self.callers.wait(immediate(lambda: self.inner.conflicts))

    @property
    def keys(self) -> ClusterKeys:
        """Cluster-wide key operations; see `rumor.Agent.keys`."""
        return ClusterKeys(self.callers, self.inner.keys)

    async def join(self, seeds: Sequence[Seed]) -> int:
        """Join the cluster through these seeds; return how many of them answered.

        Returns soon after the first seed answers, and contacts the rest in the background. The
        agent remembers the seeds and retries them if it loses contact with the members there. If
        the seeds lead only to the agent itself, the result is 0.

        Raises :class:`~rumor.JoinFailed` if none answered, :class:`~rumor.ConfigError` for an
        invalid seed, and :class:`~rumor.AgentClosed` after :meth:`leave`.
        """
        seeds = adapted(seeds, UserLoop().adapt)
        return await self.callers.run(lambda: self.inner.join(seeds))

    living: Final = awaited(as_async(TrioAgent.living))
    rejoin: Final = awaited(TrioAgent.rejoin)
    filter_inbound: Final = awaited(as_async(TrioAgent.filter_inbound))
    set_cluster_id: Final = awaited(as_async(TrioAgent.set_cluster_id))
    leave: Final = awaited(TrioAgent.leave)
    force_leave: Final = awaited(TrioAgent.force_leave)
    set_meta: Final = awaited(TrioAgent.set_meta)
    publish: Final = awaited(TrioAgent.publish)
    records: Final = awaited(as_async(TrioAgent.records))
    broadcast: Final = awaited(TrioAgent.broadcast)
    distance: Final = awaited(as_async(TrioAgent.distance))
    coordinate_of: Final = awaited(as_async(TrioAgent.coordinate_of))
    lost_probes: Final = awaited(as_async(TrioAgent.lost_probes))
    statistics: Final = awaited(as_async(TrioAgent.statistics))
    query: Final = context(TrioAgent.query, Poll)
    subscribe: Final = context(TrioAgent.subscribe, Subscription)


open_agent: Final = opener_with_functions(trio_open_agent, Agent, make_error)
