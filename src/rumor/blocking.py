"""`rumor` for synchronous code, with the same names as for trio.

    with rumor.blocking.open_agent("ada", seeds=seeds) as ada, ada.subscribe() as events:
        for event in events:
            print(event, len(ada.members))

Any thread may call; `fail_after` and `within` limit the time of a call. One thread of the process
runs trio for all of its agents. See `docs/raft/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TypeAlias

import rumor
from quorumkit.bridge.callers import Facade, as_async, immediate
from quorumkit.bridge.from_threads import (
    ThreadCallers,
    ThreadIterator,
    blocking,
    context,
    fail_after,
    opener_with_functions,
    within,
)
from quorumkit.bridge.user_functions import adapted, in_thread
from rumor.core.messages import Address, Name, UserEvent
from rumor.properties import AgentProperties, QuestionProperties, make_error
from rumor.seeds import Seed
from rumor.trio.view import Member, MembershipEvent

__all__ = [
    "Agent",
    "ClusterKeys",
    "Event",
    "Poll",
    "Question",
    "Subscription",
    "fail_after",
    "open_agent",
    "within",
]


class Question(QuestionProperties[ThreadCallers]):
    """A query that this member may answer; see `rumor.Question`."""

    answer = blocking(rumor.Question.answer)


Event: TypeAlias = MembershipEvent | UserEvent | Question | rumor.RecordChanged
"""The items of a subscription."""


class Subscription(Iterator[Event]):
    """An iterator over events; see `rumor.Subscription`."""

    def __init__(self, callers: ThreadCallers, subscription: rumor.Subscription) -> None:
        self._callers = callers
        self._events = ThreadIterator(callers, subscription)

    def __next__(self) -> Event:
        event = next(self._events)
        return Question(self._callers, event) if isinstance(event, rumor.Question) else event


class Poll(ThreadIterator[rumor.Response]):
    """A query of this agent and its answers, as they arrive; see `rumor.Poll`."""

    def __init__(self, callers: ThreadCallers, poll: rumor.Poll) -> None:
        super().__init__(callers, poll)
        self._poll = poll

    @property
    def acknowledged(self) -> Mapping[Name, None]:
        """The members that acknowledged the query; see `rumor.Poll.acknowledged`."""
        return dict(self._poll.acknowledged)


class ClusterKeys(Facade[ThreadCallers, rumor.ClusterKeys]):
    """The keys of the whole cluster; see `rumor.ClusterKeys`."""

    list = blocking(rumor.ClusterKeys.list)
    install = blocking(rumor.ClusterKeys.install)
    use = blocking(rumor.ClusterKeys.use)
    remove = blocking(rumor.ClusterKeys.remove)
    rotate = blocking(rumor.ClusterKeys.rotate)


class Agent(AgentProperties[ThreadCallers]):
    """A running member; see `rumor.Agent`. Made by `open_agent`."""

    @property
    def members(self) -> Mapping[Name, Member]:
        """All members that are known now. See `rumor.Agent.members`."""
        return self.callers.wait(immediate(lambda: self.inner.members))

    @property
    def conflicts(self) -> Mapping[Name, Address]:
        """Names that two members use. See `rumor.Agent.conflicts`."""
        return self.callers.wait(immediate(lambda: self.inner.conflicts))

    @property
    def keys(self) -> ClusterKeys:
        """The keys of the whole cluster; see `rumor.Agent.keys`."""
        return ClusterKeys(self.callers, self.inner.keys)

    def join(self, seeds: Sequence[Seed]) -> int:
        """See `rumor.Agent.join`."""
        seeds = adapted(seeds, in_thread)
        return self.callers.run(lambda: self.inner.join(seeds))

    living = blocking(as_async(rumor.Agent.living))
    rejoin = blocking(rumor.Agent.rejoin)
    screen_calls = blocking(as_async(rumor.Agent.screen_calls))
    set_cluster_id = blocking(as_async(rumor.Agent.set_cluster_id))
    leave = blocking(rumor.Agent.leave)
    dismiss = blocking(rumor.Agent.dismiss)
    set_meta = blocking(rumor.Agent.set_meta)
    publish = blocking(rumor.Agent.publish)
    records = blocking(as_async(rumor.Agent.records))
    broadcast = blocking(rumor.Agent.broadcast)
    distance = blocking(as_async(rumor.Agent.distance))
    coordinate_of = blocking(as_async(rumor.Agent.coordinate_of))
    lost_probes = blocking(as_async(rumor.Agent.lost_probes))
    statistics = blocking(as_async(rumor.Agent.statistics))
    query = context(rumor.Agent.query, Poll)
    subscribe = context(rumor.Agent.subscribe, Subscription)


open_agent = opener_with_functions(rumor.open_agent, Agent, make_error)
