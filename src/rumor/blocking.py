"""`rumor` for synchronous code, with the same names as for trio.

    with rumor.blocking.open_agent("ada", join=seeds) as ada, ada.subscribe() as events:
        for event in events:
            print(event, len(ada.members))

Calls are thread-safe; use `fail_after` or `within` to set a timeout. All agents in the process
share one background trio thread. See `docs/raft/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, TypeAlias

from quorumkit._bridge.callers import Facade, as_async, immediate
from quorumkit._bridge.from_threads import (
    ThreadCallers,
    ThreadIterator,
    blocking,
    context,
    fail_after,
    opener_with_functions,
    within,
)
from quorumkit._bridge.user_functions import adapted, in_thread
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

__all__ = [
    "Agent",
    "ClusterKeys",
    "Event",
    "IncomingQuery",
    "Poll",
    "Subscription",
    "fail_after",
    "open_agent",
    "within",
]


class IncomingQuery(IncomingQueryProperties[ThreadCallers]):
    """A query that this member may answer; see `rumor.IncomingQuery`."""

    answer: Final = blocking(TrioIncomingQuery.answer)


Event: TypeAlias = MembershipEvent | UserEvent | IncomingQuery | RecordChanged
"""Any event that a subscription yields."""


class Subscription(Iterator[Event]):
    """An iterator over events; see `rumor.Subscription`."""

    def __init__(self, callers: ThreadCallers, subscription: TrioSubscription) -> None:
        self._callers = callers
        self._events = ThreadIterator(callers, subscription)

    def __next__(self) -> Event:
        event = next(self._events)
        return (
            IncomingQuery(self._callers, event) if isinstance(event, TrioIncomingQuery) else event
        )


class Poll(ThreadIterator[Response]):
    """An iterator over the answers to a query; see `rumor.Poll`."""

    def __init__(self, callers: ThreadCallers, poll: TrioPoll) -> None:
        super().__init__(callers, poll)
        self._poll = poll

    @property
    def acknowledged(self) -> Mapping[Name, None]:
        """The members that acknowledged the query; see `rumor.Poll.acknowledged`."""
        return dict(self._poll.acknowledged)


class ClusterKeys(Facade[ThreadCallers, TrioClusterKeys]):
    """Cluster-wide key operations; see `rumor.ClusterKeys`."""

    list: Final = blocking(TrioClusterKeys.list)
    install: Final = blocking(TrioClusterKeys.install)
    use: Final = blocking(TrioClusterKeys.use)
    remove: Final = blocking(TrioClusterKeys.remove)
    rotate: Final = blocking(TrioClusterKeys.rotate)


class Agent(AgentProperties[ThreadCallers]):
    """A running cluster member, created by `open_agent`; see `rumor.Agent`."""

    def close(self) -> None:
        """Stop the agent that `open()` returned. If it has failed, raise its error."""
        self.callers.opening.close()

    @property
    def members(self) -> Mapping[Name, Member]:
        """All known members by name. See `rumor.Agent.members`."""
        return self.callers.wait(immediate(lambda: self.inner.members))

    @property
    def conflicts(self) -> Mapping[Name, Address]:
        """Names that two members use. See `rumor.Agent.conflicts`."""
        return self.callers.wait(immediate(lambda: self.inner.conflicts))

    @property
    def keys(self) -> ClusterKeys:
        """Cluster-wide key operations; see `rumor.Agent.keys`."""
        return ClusterKeys(self.callers, self.inner.keys)

    def join(self, seeds: Sequence[Seed]) -> int:
        """Join the cluster through these seeds; return how many of them answered.

        Returns soon after the first seed answers, and contacts the rest in the background. The
        agent remembers the seeds and retries them if it loses contact with the members there. If
        the seeds lead only to the agent itself, the result is 0.

        Raises :class:`~rumor.JoinFailed` if none answered, :class:`~rumor.ConfigError` for an
        invalid seed, and :class:`~rumor.AgentClosed` after :meth:`leave`.
        """
        seeds = adapted(seeds, in_thread)
        return self.callers.run(lambda: self.inner.join(seeds))

    living: Final = blocking(as_async(TrioAgent.living))
    rejoin: Final = blocking(TrioAgent.rejoin)
    filter_inbound: Final = blocking(as_async(TrioAgent.filter_inbound))
    set_cluster_id: Final = blocking(as_async(TrioAgent.set_cluster_id))
    leave: Final = blocking(TrioAgent.leave)
    force_leave: Final = blocking(TrioAgent.force_leave)
    set_meta: Final = blocking(TrioAgent.set_meta)
    publish: Final = blocking(TrioAgent.publish)
    records: Final = blocking(as_async(TrioAgent.records))
    broadcast: Final = blocking(TrioAgent.broadcast)
    distance: Final = blocking(as_async(TrioAgent.distance))
    coordinate_of: Final = blocking(as_async(TrioAgent.coordinate_of))
    lost_probes: Final = blocking(as_async(TrioAgent.lost_probes))
    statistics: Final = blocking(as_async(TrioAgent.statistics))
    query: Final = context(TrioAgent.query, Poll)
    subscribe: Final = context(TrioAgent.subscribe, Subscription)


open_agent: Final = opener_with_functions(trio_open_agent, Agent, make_error)
