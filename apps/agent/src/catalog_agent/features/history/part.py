"""The cluster's recent history: a bounded list of events with times and causes.

Like all state it is a function of the log, so it is the same on all servers and survives restarts.
Cluster time is not wall-clock time: it stands still while there is no leader. Each leader therefore
records its clock once (`History.record_leader`), which gives the offset for its term.

The history begins with the first such record. The record cannot be written while a server lacks
this part, so all servers begin at the same entry. Results contain only what the caller may read.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from heapq import merge
from itertools import islice, takewhile
from operator import attrgetter
from typing import Any, ClassVar, Final

from attrs import Factory, define, evolve, frozen

import quorum
from catalog import WRITE, Instance, Need, Reply, Status, needs
from catalog.lowlevel import InstanceRow, NodeRow, evolve_unchecked
from catalog.parts import (
    GOSSIP_CHECK,
    Sessions,
    caller,
    index_of,
    note_change,
    now,
    registry,
    reply,
)
from catalog_agent.features.history.causes import describe_instance, describe_node
from catalog_agent.features.history.values import (
    AGENT_PROBLEMS_MAX,
    HistoryEvent,
    HistoryKind,
    LockHolder,
    PastInstance,
    Problem,
    is_visible,
    shorten,
)
from quorum.batteries import Table

TOPIC: Final = "history"
EVENTS_MAX: Final = {
    HistoryKind.RAFT: 256,
    HistoryKind.SERVICE: 4096,
    HistoryKind.LOCK: 512,
    HistoryKind.NODE: 1024,
}
"""Each kind has its own limit, so that a flapping check cannot displace the last election."""


@frozen
class Leader:
    """A leader with its Raft configuration."""

    name: str
    voters: tuple[str, ...]
    learners: tuple[str, ...]

    @property
    def roles(self) -> dict[str, str]:
        """The role of each server."""
        return dict.fromkeys(self.learners, "learner") | dict.fromkeys(self.voters, "voter")


@frozen
class Head:
    """The facts with which the next events are dated and compared."""

    leader: Leader
    term: int
    offset_ms: int
    """The time of day minus the cluster time, in this term."""
    complete_ms: int
    """All changes of instances after this time are known."""
    is_recovered: bool = False
    """True from a recovery of the servers until their leader has recorded it."""


@frozen
class AgentReport:
    """When an agent started, and its current problems."""

    started_ms: int
    problems: tuple[Problem, ...]


@frozen
class Acquisition:
    """The beginning of a lock, with what its end must tell about the session."""

    event: HistoryEvent
    ttl: float | None


@define
class History:
    """The registry part that stores recent events."""

    is_built_in: ClassVar[bool] = True

    heads: Table[str, Head] = Factory(Table)
    """The head of the history: a single row, once recording has begun."""
    rows: Table[tuple[str, int], HistoryEvent] = Factory(Table)
    """The events, keyed by `(kind, number)`."""
    counts: Table[str, int] = Factory(Table)
    """The number of the last event of each kind."""
    agents: Table[str, AgentReport] = Factory(Table)
    acquired: Table[str, Acquisition] = Factory(Table)
    """The acquisition of each held lock, by key."""

    @needs()
    def events(
        self,
        kind: HistoryKind | None = None,
        service: str = "",
        node: str = "",
        search: str = "",
        limit: int = 100,
    ) -> Reply[tuple[HistoryEvent, ...]]:
        """Return the most recent events that match all given filters, newest first.

        `search` is a case-insensitive substring of the text, cause, origin or service name.
        """
        may_read = caller().may_read
        found = (
            event
            for event in latest(self, kind)
            if service.lower() in ("", event.service.lower())
            and node in ("", event.node)
            and search.lower()
            in f"{event.text}: {event.cause} {event.origin} {event.service}".lower()
            and is_visible(event, may_read)
        )
        return reply(tuple(islice(found, limit)), self.index())

    @needs()
    def instances_at(self, time_ms: int, service: str = "") -> Reply[tuple[PastInstance, ...]]:
        """Return the instances as of `time_ms`; raise `ValueError` if the history starts later."""
        if (head := self.heads.get("")) is not None and time_ms < head.complete_ms:
            begin = datetime.fromtimestamp(head.complete_ms // 1000 + 1, UTC)
            raise ValueError(
                f"the history of instances begins at {begin.isoformat()}; choose a later time"
            )
        services = registry().services
        may_read = caller().may_read
        lower = service.lower()
        table = services.instance_rows
        rows = table.where("lower_name", lower) if lower else table.scan()
        found: dict[tuple[str, str, str], PastInstance | None] = {
            (row.service.name, row.service.id, row.node): PastInstance.of(
                services.node_rows[row.node].join(row)
            )
            for row in rows.values()
        }
        for event in takewhile(
            lambda event: event.time_ms > time_ms, latest(self, HistoryKind.SERVICE)
        ):
            found[event.service, event.service_id, event.node] = event.before
        shown = (
            instance
            for key in sorted(found)
            if (instance := found[key]) is not None and lower in ("", instance.service.lower())
            if may_read("service", instance.service) and may_read("node", instance.node)
        )
        return reply(tuple(shown), self.index())

    @needs()
    def locks(self) -> tuple[LockHolder, ...]:
        """Return all held locks, sorted by key."""
        whole = registry()
        may_read = caller().may_read
        head = self.heads.get("")
        found = []
        for session in whole.sessions.rows.scan().values():
            timer = whole.sessions.timers.by_name.get(session.id)
            ends = None
            if head is not None and timer is not None:
                ends = round((timer.due + timer.then) * 1000) + head.offset_ms
            for key in whole.keys.entries.where("session", session.id):
                if may_read("key", key) and may_read("session", session.node):
                    began = self.acquired.get(key)
                    found.append(
                        LockHolder(key, session, began.event.time_ms if began else None, ends)
                    )
        return tuple(sorted(found, key=lambda instance: instance.key))

    @needs()
    def index(self) -> int:
        """Return the index of the last change."""
        return index_of(TOPIC)

    @quorum.command
    def record_leader(self, leader: Leader, time_ms: int) -> None:
        """Record an election, or a change of the Raft configuration or of the leader's clock."""
        old = self.heads.get("")
        term = quorum.current_call().term
        head = Head(leader, term, time_ms - _now_ms(), time_ms if old is None else old.complete_ms)
        self.heads.put("", head)
        add = partial(self._add, HistoryKind.RAFT)
        if old is None:
            for row in registry().services.node_rows.scan().values():
                self._on_node_changed(None, row)
            add(f"{leader.name} was elected leader of term {term}")
            return
        if term != old.term:
            self._correct_times(old.term, head.offset_ms - old.offset_ms)
            if old.is_recovered:
                self._record_restore()
            cause = f"the previous leader was {old.leader.name}"
            add(f"{leader.name} was elected leader of term {term}", cause)
        before = old.leader.roles
        after = leader.roles
        for name in sorted(before | after):
            if name not in after:
                add(f"{name} was removed from the Raft configuration")
            elif before.get(name) != after[name]:
                add(f"{name} became a {after[name]}")

    @needs(lambda _self, node: Need("node", WRITE, node))
    @quorum.command
    def report_agent(self, node: str, started_ms: int, problems: tuple[Problem, ...] = ()) -> bool:
        """Record an agent's start and its problems; return false if the catalog lacks its node."""
        if len(problems) > AGENT_PROBLEMS_MAX:
            raise ValueError(f"an agent reports at most {AGENT_PROBLEMS_MAX} problems")
        if node not in registry().services.node_rows:
            return False
        problems = tuple(evolve_unchecked(problem, node=node, service="") for problem in problems)
        old = self.agents.get(node) or AgentReport(started_ms, ())
        if old.started_ms == started_ms and any(
            problem.kind == "crash" for problem in old.problems
        ):
            return True  # A routine report arrived late. Only a restart resolves a crash.
        self.agents.put(node, AgentReport(started_ms, problems))
        note_change(TOPIC)
        add = partial(self._add, HistoryKind.NODE, origin=node, node=node)
        if old.started_ms != started_ms:
            add(f"{node} restarted")
        known = {(problem.kind, problem.peer): problem for problem in old.problems}
        for problem in problems:
            before = known.pop((problem.kind, problem.peer), None)
            if before is None or before.status is not problem.status:
                add(problem.text, problem.cause, status=problem.status, peer=problem.peer)
        for problem in known.values():
            add(f"resolved: {problem.text}", status=Status.PASSING, peer=problem.peer)
        return True

    # What the other parts announce.

    def _on_node_changed(self, old: NodeRow | None, new: NodeRow | None) -> None:
        row = new or old
        assert row is not None, "something has changed"
        name = row.node.name
        last = next(latest(self, HistoryKind.NODE), None)
        is_new = old is not None and old.node.create_index == now().index
        if (
            is_new
            and new
            and last
            and (last.node, last.index, last.check) == (name, now().index, "")
        ):
            # An agent's node gets its health in a second step, and is no external one until then.
            number = self.counts[HistoryKind.NODE.value]
            text = describe_node(name, None, new.view())[0].text
            self.rows.put((HistoryKind.NODE.value, number), evolve(last, text=text))
        if new is None:
            self.agents.pop(name)
        before, after = (None if stored is None else stored.view() for stored in (old, new))
        for text, cause, status, check in describe_node(name, before, after):
            origin = "" if check == GOSSIP_CHECK else name
            self._add(HistoryKind.NODE, text, cause, origin, status, node=name, check=check)
        for instance in registry().services.instance_rows.where("node", name).values():
            self._add_instance(None if old is None else old.join(instance), row.join(instance))

    def _on_instance_changed(self, old: InstanceRow | None, new: InstanceRow | None) -> None:
        nodes = registry().services.node_rows
        before, after = (None if row is None else nodes[row.node].join(row) for row in (old, new))
        if before and after and before.service.name != after.service.name:
            self._add_instance(before, None)
            before = None
        self._add_instance(before, after)

    def _on_holder_changed(self, key: str, former: str, session: str) -> None:
        add = partial(self._add, HistoryKind.LOCK, key=key)
        sessions = registry().sessions.rows
        if (previous := self.acquired.pop(key)) is not None:
            cause = "" if former in sessions else "its session ended"
            node = previous.event.node
            add(f"lock {key} released", cause, node, node=node)
            if cause and quorum.current_call().method is Sessions.tick:
                cause = f"its holder did not renew it within its TTL of {previous.ttl or 0:g} s"
                add(f"the session of lock {key} expired", cause, "", Status.WARNING, node=node)
        if (holder := sessions.get(session)) is not None:
            cause = shorten(f"session {holder.id[:8]}" + (holder.name and f" ({holder.name})"))
            text = f"lock {key} acquired by {holder.node}"
            if event := add(text, cause, holder.node, node=holder.node):
                self.acquired.put(key, Acquisition(event, holder.ttl))

    def _on_restored(self, _shift: float) -> None:
        for key in self.acquired:
            self.acquired.pop(key)
        for name in self.agents:
            if name not in registry().services.node_rows:
                self.agents.pop(name)
        self._record_restore()

    def _after_recovery(self, _at: quorum.Moment) -> None:
        if (head := self.heads.get("")) is not None:
            self.heads.put("", evolve(head, is_recovered=True))

    # Helpers.

    def _record_restore(self) -> None:
        cause = "an operator restored a snapshot"
        if event := self._add(HistoryKind.RAFT, "the catalog was replaced", cause):
            self.heads.put("", evolve(self.heads[""], complete_ms=event.time_ms))

    def _add_instance(self, before: Instance | None, after: Instance | None) -> None:
        instance = after or before
        assert instance is not None, "something has changed"
        for text, cause, status, check in describe_instance(before, after):
            self._add(
                HistoryKind.SERVICE,
                text,
                cause,
                "" if check == GOSSIP_CHECK else instance.node.name,
                status,
                node=instance.node.name,
                service=instance.service.name,
                service_id=instance.service.id,
                check=check,
                before=before and PastInstance.of(before),
            )

    def _correct_times(self, term: int, shift: int) -> None:
        """Move the events after this term, which came before a leader recorded its clock."""

        def moved(event: HistoryEvent) -> HistoryEvent:
            return evolve(event, time_ms=event.time_ms + shift)

        for kind in HistoryKind:
            early = list(takewhile(lambda event: event.term > term, latest(self, kind)))
            for back, event in enumerate(early):
                self.rows.put((kind.value, self.counts[kind.value] - back), moved(event))
        for key, acquired in self.acquired.scan().items():
            if acquired.event.term > term:
                self.acquired.put(key, evolve(acquired, event=moved(acquired.event)))

    def _add(
        self,
        kind: HistoryKind,
        text: str,
        cause: str = "",
        origin: str = "",
        status: Status | None = None,
        **subject: Any,
    ) -> HistoryEvent | None:
        """Append an event, if the history has begun. Without an origin it comes from the leader."""
        if (head := self.heads.get("")) is None:
            return None
        term = quorum.current_call().term
        time_ms = _now_ms() + head.offset_ms
        origin = origin or (f"leader {head.leader.name}" if term == head.term else "leader")
        event = HistoryEvent(
            now().index, term, time_ms, kind, text, cause, origin, status, **subject
        )
        number = (self.counts.get(kind.value) or 0) + 1
        self.counts.put(kind.value, number)
        self.rows.put((kind.value, number), event)
        oldest = self.rows.pop((kind.value, number - EVENTS_MAX[kind]))
        if oldest and kind is HistoryKind.SERVICE and oldest.time_ms > head.complete_ms:
            self.heads.put("", evolve(head, complete_ms=oldest.time_ms))
        note_change(TOPIC)
        return event


def latest(history: History, kind: HistoryKind | None = None) -> Iterator[HistoryEvent]:
    """Yield the events of one kind, or all of them, the newest first."""
    if kind is None:
        by_kind = (latest(history, event_kind) for event_kind in EVENTS_MAX)
        yield from merge(*by_kind, key=attrgetter("index"), reverse=True)
        return
    number = history.counts.get(kind.value) or 0
    while (event := history.rows.get((kind.value, number))) is not None:
        yield event
        number -= 1


def _now_ms() -> int:
    return round(now().time * 1000)
