"""Checks that Raft's rules allow each step, as trace validation against a TLA+ specification does.

`invariants` detects the damage that a broken rule causes, which often takes several coincidences.
These checks detect the broken rule itself, so far fewer seeds find it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from quorum._core.effects import Answer, Effect, Persist, Send
from quorum._core.events import Event, ReadRequested, Received, Tag
from quorum._core.messages import (
    ForwardReply,
    Index,
    Members,
    NodeId,
    ReadIndexReply,
    RequestVote,
    Term,
    VoteReply,
)
from tests.simulation.raft.world.invariants import Invariants, Violation
from tests.simulation.raft.world.logs import is_quorum
from tests.simulation.raft.world.twins import name_of


class Rules:
    """Sees the events and effects of each step, after the `observer`."""

    def __init__(self, observer: Invariants) -> None:
        self._observer, self._steps = observer, count()
        self._last_step: dict[NodeId, int] = {}
        self._reads: dict[Tag, tuple[int, list[Members]]] = {}
        self._forwards: dict[tuple[NodeId, Term, int], Index] = {}

    def check(self, name: NodeId, events: Sequence[Event], effects: Sequence[Effect]) -> None:
        """Raise `Violation` if a server was not allowed to take this step."""
        step = self._last_step[name] = next(self._steps)
        for event in events:
            if isinstance(event, ReadRequested) and not (event.lease or event.max_age):
                self._reads[event.tag] = step, self._configurations()
        for effect in effects:
            match effect:
                case Answer(tag) if tag in self._reads:
                    self._check_round(name, *self._reads.pop(tag))
                case Send(_, ReadIndexReply(term=term, index=int(index))):
                    self._check_read_index(name, term, index)
                case Send(to, ForwardReply(term=term, context=context, first=int(first))):
                    if self._forwards.setdefault((to, term, context), first) != first:
                        raise Violation("Exactly once", f"{name} appended a request of {to} twice")
                case Send(_, RequestVote()):
                    self._check_candidate(name)
                case Persist(vote=str(to), entries=None, reset=None) if len(events) == 1:
                    self._check_vote(name, to, events[0])
                case Send(to, VoteReply(pre_vote=True, granted=True)) if len(events) == 1:
                    self._check_vote(name, to, events[0])
        if not any(isinstance(effect, Persist) for effect in effects):
            self._check_disk(name)

    def _check_round(self, name: NodeId, asked: int, configurations: list[Members]) -> None:
        """Thesis 6.4, step 3: a majority has taken part since the read began."""
        since = {name_of(label) for label, step in self._last_step.items() if step >= asked}
        if not any(
            is_quorum(members, since) for members in configurations + self._configurations()
        ):
            raise Violation("Read linearizability", f"only {sorted(since)} confirmed {name}'s read")

    def _check_read_index(self, name: NodeId, term: Term, index: Index) -> None:
        """Thesis 6.4, step 1: the leader has committed an entry of its own term."""
        entry = self._observer.views[name].log.at(index)
        if entry is not None and entry[0] < term:
            raise Violation("Read linearizability", f"{name} reads at an older term's {index}")

    def _check_vote(self, name: NodeId, candidate: NodeId, event: Event) -> None:
        """§5.4.1: the candidate's log is at least as up to date as the voter's."""
        match event:
            case Received(sender, RequestVote() as request) if sender == candidate:
                if (request.last_term, request.last_index) < self._observer.views[name].log.newest:
                    raise Violation("Election", f"{name} voted for {sender}, whose log is behind")

    def _check_candidate(self, name: NodeId) -> None:
        """Thesis 4.2.1 and 4.2.2: a learner never campaigns. A voter does until it is removed."""
        configurations = self._observer.views[name].log.configurations[-2:]
        if not any(
            name_of(name) in (*members.voters, *members.outgoing) for _, members in configurations
        ):
            raise Violation("Election", f"{name} asks for votes, but is no voter")

    def _check_disk(self, name: NodeId) -> None:
        """§5.3: once all writes are done, no overwritten entry is left on the disk."""
        disk, last = self._observer.disks[name], self._observer.views[name].log.last
        if not disk.queue and disk.last != last:
            raise Violation("Persistence", f"{name} has {last} entries, its disk has {disk.last}")

    def _configurations(self) -> list[Members]:
        return [view.members[1] for view in self._observer.views.values()]
