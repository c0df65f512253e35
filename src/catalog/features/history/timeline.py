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
from typing import Any, Final

from catalog.features.history.causes import describe_instance, describe_node
from catalog.features.history.values import (
    HistoryCommand,
    HistoryEvent,
    HistoryKind,
    PastInstance,
    RecordAgent,
    RecordExpiry,
    RecordLeader,
    shorten,
)
from catalog.features.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.values import Instance, NodeView
from catalog.features.sessions.values import Session
from catalog.store.snapshot import TimelineImage
from catalog.unchecked import replaced

EVENTS_MAX: Final = {
    HistoryKind.SERVICE: 4096,
    HistoryKind.LOCK: 512,
    HistoryKind.NODE: 1024,
    HistoryKind.RAFT: 256,
}
"""Each kind has its own limit, so that a flapping check cannot displace the last election."""


class Timeline:
    """The latest events, and the facts with which the next ones are compared."""

    def __init__(self, image: TimelineImage | None = None) -> None:
        image = image or TimelineImage()
        self.index = max((event.index for event in image.events), default=0)
        """Index of the last event."""
        self.leader = image.leader
        self.leader_term = image.leader_term
        self.agents = {one.node: one for one in image.agents}
        self.acquired = {event.key: event for event in image.acquired}
        """The event with which each present holder got its lock, by key."""
        self.complete_ms = image.complete_ms
        """All changes of instances after this time are known."""
        self.events = {kind: deque[HistoryEvent](maxlen=most) for kind, most in EVENTS_MAX.items()}
        """The events by kind, oldest first."""
        for event in image.events:
            self.events[event.kind].append(event)
        self._offset_ms = image.offset_ms
        self._entry = (0, 0, 0)

    def image(self) -> TimelineImage:
        """Return the content in canonical order."""
        return TimelineImage(
            tuple(event for events in self.events.values() for event in events),
            tuple(self.acquired[key] for key in sorted(self.acquired)),
            tuple(self.agents[name] for name in sorted(self.agents)),
            self.leader,
            self.leader_term,
            self._offset_ms,
            self.complete_ms,
        )

    # Reads.

    def latest(self) -> Iterator[HistoryEvent]:
        """Yield all events, the newest first."""
        return merge(*map(reversed, self.events.values()), key=attrgetter("index"), reverse=True)

    def rewind(self, present: Iterable[Instance], time_ms: int) -> list[PastInstance]:
        """Undo all changes of instances after a time, which must not be before `complete_ms`."""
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

    def begin(self, index: int, term: int, stamp: int) -> None:
        """Name the log entry that causes the following events."""
        self._entry = index, term, stamp

    def record(self, command: HistoryCommand) -> None:
        """Apply a command of the leader."""
        match command:
            case RecordLeader():
                self._record_leader(command)
            case RecordAgent():
                self._record_agent(command)
            case RecordExpiry(key, node, ttl):
                text = f"the session of lock {key} expired"
                cause = f"its holder did not renew it within its TTL of {ttl:g} s"
                self._add(HistoryKind.LOCK, text, cause, "", Status.WARNING, node=node, key=key)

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

    def lock_changed(self, key: str, holder: Session | None, *, revoked: bool) -> None:
        """Record a lock's new holder; `revoked` if the session of the previous one has ended."""
        if (previous := self.acquired.pop(key, None)) is not None:
            cause, node = "its session ended" if revoked else "", previous.node
            self._add(HistoryKind.LOCK, f"lock {key} released", cause, node, node=node, key=key)
        if holder is not None:
            text = f"lock {key} acquired by {holder.node}"
            cause = shorten(f"session {holder.id[:8]}" + (holder.name and f" ({holder.name})"))
            self._add(HistoryKind.LOCK, text, cause, holder.node, node=holder.node, key=key)
            self.acquired[key] = self.events[HistoryKind.LOCK][-1]

    def state_replaced(self) -> None:
        """Record that an operator restored a snapshot."""
        self.acquired.clear()
        self.agents.clear()
        self._add(HistoryKind.RAFT, "the catalog was replaced", "an operator restored a snapshot")
        self.complete_ms = self.events[HistoryKind.RAFT][-1].time_ms

    def _record_leader(self, new: RecordLeader) -> None:
        old, (_, term, stamp) = self.leader, self._entry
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
                events[at] = replaced(events[at], time_ms=events[at].time_ms + shift)
        for key, event in self.acquired.items():
            if event.term >= term:
                self.acquired[key] = replaced(event, time_ms=event.time_ms + shift)

    def _record_agent(self, new: RecordAgent) -> None:
        node, old = new.node, self.agents.get(new.node)
        if old and old.started_ms == new.started_ms and "crash" in (p.kind for p in old.problems):
            return  # A routine report arrived late. Only a restart resolves a crash.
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
        self.index, term, stamp = self._entry
        if not origin:
            known = self.leader if term == self.leader_term else None
            origin = f"leader {known.leader}" if known else "leader"
        time_ms = stamp + self._offset_ms
        self.events[kind].append(
            HistoryEvent(self.index, term, time_ms, kind, text, cause, origin, status, **subject)
        )


def _roles(record: RecordLeader) -> dict[str, str]:
    return dict.fromkeys(record.learners, "learner") | dict.fromkeys(record.voters, "voter")
