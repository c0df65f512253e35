"""The cluster's recent history for people: a bounded list of events with times and causes.

Like all state it is a function of the log, so it is the same on all servers and survives restarts.
Stamps of entries are not the time of day: they stand still while there is no leader. So each leader
records its clock once (`RecordLeader`), which gives the offset for the stamps of its term.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from heapq import merge
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from attrs import frozen

from catalog import Command
from catalog.extend import BaseTable, Content
from catalog.features.kv.table import KEY_TABLE
from catalog.registry.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.services.values import Instance, NodeView
from catalog.features.sessions.table import GRACE_FACTOR, SESSION_TABLE
from catalog.registry.sessions.values import SessionRecord
from catalog.unchecked import evolve_unchecked
from catalog.store.leases import ExpireRow
from catalog_agent.features.history.causes import describe_instance, describe_node
from catalog_agent.features.history.values import (
    HistoryEvent,
    HistoryKind,
    PastInstance,
    Problem,
    shorten,
)

if TYPE_CHECKING:
    from catalog import Store

EVENTS_MAX: Final = {
    HistoryKind.SERVICE: 4096,
    HistoryKind.LOCK: 512,
    HistoryKind.NODE: 1024,
    HistoryKind.RAFT: 256,
}
"""Each kind has its own limit, so that a flapping check cannot displace the last election."""


@frozen
class RecordLeader(Command[None]):
    """Record the leader, the Raft configuration, and the time of day."""

    internal: ClassVar[bool] = True

    leader: str
    time_ms: int
    voters: tuple[str, ...]
    learners: tuple[str, ...]

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        db[TIMELINE].leader_reported(self)


@frozen
class RecordAgent(Command[None]):
    """Record when an agent started, and all problems that it has now."""

    internal: ClassVar[bool] = True

    node: str
    started_ms: int
    problems: tuple[Problem, ...]

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        db[TIMELINE].agent_reported(self)


@frozen
class TimelineImage:
    """The content of `Timeline`."""

    events: tuple[HistoryEvent, ...] = ()
    acquired: tuple[HistoryEvent, ...] = ()
    agents: tuple[RecordAgent, ...] = ()
    leader: RecordLeader | None = None
    leader_term: int = 0
    offset_ms: int = 0
    """The time of day minus the stamp, in the leader's term."""
    complete_ms: int = 0


class Timeline(Content[HistoryEvent]):
    """The latest events, and the facts with which the next ones are compared.

    It changes only at the end of an entry, or by an entry of its own, and so undoes nothing.
    """

    head_type = TimelineImage

    def __init__(self, db: Store, table: BaseTable[HistoryEvent, Any]) -> None:
        super().__init__(db, table)
        self.leader: RecordLeader | None = None
        self.leader_term = 0
        self.agents: dict[str, RecordAgent] = {}
        self.acquired: dict[str, HistoryEvent] = {}
        """The event with which each present holder got its lock, by key."""
        self.complete_ms = 0
        """All changes of instances after this time are known."""
        self.events = {kind: deque[HistoryEvent](maxlen=most) for kind, most in EVENTS_MAX.items()}
        """The events by kind, oldest first."""
        self._offset_ms = 0

    def undo(self, _key: object, _old: object, _new: object) -> None:
        """See `Content.undo`."""

    def snapshot(self) -> tuple[TimelineImage, Iterable[Any]]:
        """See `Content.snapshot`."""
        image = TimelineImage(
            tuple(event for events in self.events.values() for event in events),
            tuple(self.acquired[key] for key in sorted(self.acquired)),
            tuple(self.agents[name] for name in sorted(self.agents)),
            self.leader,
            self.leader_term,
            self._offset_ms,
            self.complete_ms,
        )
        return image, ()

    def restore_head(self, head: TimelineImage) -> None:
        """See `Content.restore_head`."""
        self.leader, self.leader_term = head.leader, head.leader_term
        self.agents = {one.node: one for one in head.agents}
        self.acquired = {event.key: event for event in head.acquired}
        self._offset_ms, self.complete_ms = head.offset_ms, head.complete_ms
        for event in head.events:
            self.events[event.kind].append(event)

    def rebase(self, previous: Self, _shift_ms: int) -> Self:
        """Keep the history of this cluster, and not that of the snapshot."""
        previous.state_replaced()
        return previous

    # Reads.

    def latest(self) -> Iterator[HistoryEvent]:
        """Yield all events, the newest first."""
        self.depend()
        return merge(*map(reversed, self.events.values()), key=attrgetter("index"), reverse=True)

    def rewind(self, present: Iterable[Instance], time_ms: int) -> list[PastInstance]:
        """Undo all changes of instances after a time, which must not be before `complete_ms`."""
        self.depend()
        found: dict[tuple[str, str, str], PastInstance | None] = {
            (one.service.name, one.service.id, one.node.name): PastInstance.of(one)
            for one in present
        }
        for event in reversed(self.events[HistoryKind.SERVICE]):
            if event.time_ms <= time_ms:
                break
            found[event.service, event.service_id, event.node] = event.before
        return [one for key in sorted(found) if (one := found[key]) is not None]

    # Writes.

    def instance_changed(self, before: Instance | None, after: Instance | None) -> None:
        """Record the changes of an instance."""
        if before and after and before.service.name != after.service.name:
            self.instance_changed(before, None)
            before = None
        one = after or before
        if one is None:
            return
        events, node = self.events[HistoryKind.SERVICE], one.node.name
        for text, cause, status, check in describe_instance(before, after):
            if len(events) == events.maxlen:
                self.complete_ms = max(self.complete_ms, events[0].time_ms)
            self._add(
                HistoryKind.SERVICE,
                text,
                cause,
                "" if check == GOSSIP_CHECK else node,
                status,
                node=node,
                service=one.service.name,
                service_id=one.service.id,
                check=check,
                before=before and PastInstance.of(before),
            )

    def node_changed(self, name: str, before: NodeView | None, after: NodeView | None) -> None:
        """Record the changes of a node."""
        if after is None:
            self.agents.pop(name, None)
        for text, cause, status, check in describe_node(name, before, after):
            origin = "" if check == GOSSIP_CHECK else name
            self._add(HistoryKind.NODE, text, cause, origin, status, node=name, check=check)

    def lock_changed(
        self, key: str, holder: SessionRecord | None, *, revoked: bool, ttl: float | None
    ) -> None:
        """Record a lock's new holder.

        Args:
            key: the lock.
            holder: the session that holds it now.
            revoked: true if the session of the previous holder has ended.
            ttl: the TTL of that session, if it has expired.

        """
        if (previous := self.acquired.pop(key, None)) is not None:
            cause, node = "its session ended" if revoked else "", previous.node
            self._add(HistoryKind.LOCK, f"lock {key} released", cause, node, node=node, key=key)
            if ttl is not None:
                text = f"the session of lock {key} expired"
                cause = f"its holder did not renew it within its TTL of {ttl:g} s"
                self._add(HistoryKind.LOCK, text, cause, "", Status.WARNING, node=node, key=key)
        if holder is not None:
            text = f"lock {key} acquired by {holder.node}"
            cause = shorten(f"session {holder.id[:8]}" + (holder.name and f" ({holder.name})"))
            self._add(HistoryKind.LOCK, text, cause, holder.node, node=holder.node, key=key)
            self.acquired[key] = self.events[HistoryKind.LOCK][-1]

    def state_replaced(self) -> None:
        """Record that an operator restored a snapshot, or recovered the servers."""
        self.acquired.clear()
        self.agents.clear()
        self._add(HistoryKind.RAFT, "the catalog was replaced", "an operator restored a snapshot")
        self.complete_ms = self.events[HistoryKind.RAFT][-1].time_ms

    def leader_reported(self, new: RecordLeader) -> None:
        """Record an election, or a change of the configuration or the leader's clock."""
        self.record(None, None, None)
        old, term, stamp = self.leader, self.db.term, self._stamp
        shift = new.time_ms - stamp - self._offset_ms
        self.leader = new
        self._offset_ms += shift
        if term != self.leader_term:
            self._correct_times(0 if old is None else term, shift)
            self.leader_term = term
            cause = "" if old is None else f"the previous leader was {old.leader}"
            self._add(HistoryKind.RAFT, f"{new.leader} was elected leader of term {term}", cause)
        if old is None:
            # The state may come from a snapshot of a version that kept no history.
            self.complete_ms = min(event.time_ms for event in self.latest())
            return
        before, after = _roles(old), _roles(new)
        for name in sorted(before | after):
            if name not in after:
                self._add(HistoryKind.RAFT, f"{name} was removed from the Raft configuration")
            elif before.get(name) != after[name]:
                self._add(HistoryKind.RAFT, f"{name} became a {after[name]}")

    def _correct_times(self, term: int, shift: int) -> None:
        """Move the events that a leader wrote before it recorded its clock."""
        for events in self.events.values():
            for at in range(len(events) - 1, -1, -1):
                if events[at].term < term:
                    break
                events[at] = evolve_unchecked(events[at], time_ms=events[at].time_ms + shift)
        for key, event in self.acquired.items():
            if event.term >= term:
                self.acquired[key] = evolve_unchecked(event, time_ms=event.time_ms + shift)

    def agent_reported(self, new: RecordAgent) -> None:
        """Record the restart of an agent, and its new and resolved problems."""
        node, old = new.node, self.agents.get(new.node)
        if old and old.started_ms == new.started_ms and "crash" in (p.kind for p in old.problems):
            return  # A routine report arrived late. Only a restart resolves a crash.
        self.record(None, None, None)
        self.agents[node] = new
        if old is not None and old.started_ms != new.started_ms:
            self._add(HistoryKind.NODE, f"{node} restarted", "", node, node=node)
        known = {(one.kind, one.peer): one for one in old.problems} if old else {}
        add = partial(self._add, HistoryKind.NODE, origin=node, node=node)
        for one in new.problems:
            before = known.pop((one.kind, one.peer), None)
            if before is None or before.status is not one.status:
                add(one.text, one.cause, status=one.status, peer=one.peer)
        for one in known.values():
            add(f"resolved: {one.text}", status=Status.PASSING, peer=one.peer)

    @property
    def _stamp(self) -> int:
        """The time of the cluster without the leaps at restores, in which no time has passed."""
        return self.db.clock - self.db.clock_lead

    def _add(
        self,
        kind: HistoryKind,
        text: str,
        cause: str = "",
        origin: str = "",
        status: Status | None = None,
        **subject: Any,
    ) -> None:
        """Append an event; without an origin it comes from the leader."""
        self.record(None, None, None)
        index, term, stamp = self.db.applied, self.db.term, self._stamp
        if not origin:
            known = self.leader if term == self.leader_term else None
            origin = f"leader {known.leader}" if known else "leader"
        time_ms = stamp + self._offset_ms
        self.events[kind].append(
            HistoryEvent(index, term, time_ms, kind, text, cause, origin, status, **subject)
        )


def _roles(record: RecordLeader) -> dict[str, str]:
    return dict.fromkeys(record.learners, "learner") | dict.fromkeys(record.voters, "voter")


TIMELINE: Final = BaseTable("history", HistoryEvent, "", Timeline)


@TIMELINE.on_commit_of(SERVICE_TABLE)
def _record_nodes_and_instances(db: Store, changes: list[tuple[Any, Any]]) -> None:
    nodes, instances = {}, {}
    for old, new in changes:
        if isinstance(row := new or old, NodeView):
            nodes[row.node.name] = old, new
        else:
            instances[row.key] = old, new
    timeline = db[TIMELINE]
    for name in sorted(nodes):
        timeline.node_changed(name, *nodes[name])
    for key in sorted(instances):
        timeline.instance_changed(*instances[key])


@TIMELINE.on_commit_of(KEY_TABLE)
def _record_locks(db: Store, changes: list[tuple[Any, Any]]) -> None:
    for old, new in changes:
        before, after = old.session if old else "", new.session if new else ""
        if before != after:
            db[TIMELINE].lock_changed(
                (new or old).key,
                db[SESSION_TABLE].get(after),
                revoked=db[SESSION_TABLE].get(before) is None,
                ttl=_ttl_if_expired(db, before),
            )


def _ttl_if_expired(db: Store, session: str) -> float | None:
    """Return the TTL of a session if the current entry ends it for that reason."""
    row = SESSION_TABLE.name, session
    for command in db.commands:
        if isinstance(command, ExpireRow) and (command.table, command.key) == row:
            return command.ttl / GRACE_FACTOR
    return None
