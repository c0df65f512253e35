"""Properties that always hold, checked for every log entry and every result.

A violation is reported by one of these names:

``Replica``       All servers apply the same commands with the same stamps, return the same
                  results, and have equal states, also after they were restored from snapshots.
``Once``          No command is applied twice, although its sender repeats it.
``Stamp``         Stamps never decrease, and are never later than the time of the world.
``Exclusion``     A key is only acquired while no session holds it.
``Fencing``       The lock index of a key only increases, and each value belongs to one session.
``Lock-delay``    After the end of its session a key cannot be acquired until the lock-delay is
                  over, by the stamps and by the clock of the world, across leaders and snapshots.
``TTL``           No session expires earlier than its TTL after the last renewal.
``Registration``  When a registration or deregistration is acknowledged, the catalog contains it.
``Order``         A subscriber's copy never goes back, and its changes add up to the catalog.
``Copy``          A subscriber's copy equals the catalog at the copy's index.
``Age``           A result is no older than it says, and a copy at most `FAILURE_DETECTION_SECONDS`
                  older.
``Exception``     There is no other error: no agent stops by itself.
``Index``         The index of a service rises with each change. A request that waits for a change
                  returns a change, or ends at its time limit. Only an outage ends it earlier.

The checks use the history of the tables of the reference (`replicas`), not the registry's rules.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from math import inf
from typing import Any

from attrs import define, field, frozen

import quorum
from catalog._calls.servers import OUTAGE_SECONDS
from catalog._registry.keys.part import Keys
from catalog._registry.keys.values import KeyValue
from catalog._registry.services.part import Services
from catalog._registry.services.values import Instance, NodeView, Service, View
from catalog._registry.sessions.values import SessionRecord
from tests.catalog.stores import Store
from tests.simulation.registry.replicas import APPLY_SECONDS_MAX, DRIFT, Replicas, Violation

__all__ = ["Invariants", "Violation"]

SLACK = 0.05
"""Tolerance of time limits in seconds: decisions are applied a little later."""
FAILURE_DETECTION_SECONDS = 10.0
"""A copy counts as current until its watch notices that its server is silent or behind. That takes
some seconds, and a paused subscriber may get a reply that is as old as its wait."""


@define
class Past:
    """The past values of something by index, with the times at which they were first seen."""

    indexes: list[int] = field(factory=list)
    times: list[float] = field(factory=list)
    values: list[object] = field(factory=list)

    def note(self, index: int, now: float, value: object) -> None:
        """Record a new value."""
        self.indexes.append(index)
        self.times.append(now)
        self.values.append(value)

    def at(self, index: int, default: object) -> object:
        """Return the value at an index."""
        place = bisect_right(self.indexes, index)
        return self.values[place - 1] if place else default

    def seen_by(self, moment: float) -> int:
        """Return the index of the last change that a server had applied at a time; 0: none."""
        place = bisect_right(self.times, moment)
        return self.indexes[place - 1] if place else 0


@frozen
class Delay:
    """A lock that its holder lost."""

    until: float
    """In cluster time."""
    since: float
    seconds: float


@define
class Invariants(Replicas):
    """Watches the servers and the users of one data centre."""

    services: dict[str, Past] = field(factory=lambda: defaultdict(Past))
    keys: dict[str, Past] = field(factory=lambda: defaultdict(Past))
    writes: Counter[str] = field(factory=Counter)
    """How often `Keys.put` was applied to each key."""
    _rows: object = None
    _entries: dict[str, KeyValue] = field(factory=dict)
    _appended: dict[tuple[str, bytes], int] = field(factory=dict)
    _living: dict[str, SessionRecord] = field(factory=dict)
    _renewed: dict[str, float] = field(factory=dict)
    _destroying: dict[str, None] = field(factory=dict)
    _delays: dict[str, Delay] = field(factory=dict)
    _locks: dict[str, int] = field(factory=dict)
    _tokens: dict[tuple[str, int], str] = field(factory=dict)

    def node(self, name: str) -> NodeView | None:
        """Return a node as the catalog has it now."""
        return Store(self.truth).read(Services.node, name).value

    # Applied commands.

    def look(self, call: quorum.Call) -> None:
        """Note what a command has changed."""
        self.index, now = call.at.index, self.now()
        if call.method is Keys.put:
            self._check_once(**call.arguments)
        self._observe_services(now)
        ended = self._ended(now)
        before, self._entries = self._entries, self.truth.keys.entries.scan()
        for key in {**before, **self._entries}:
            if (old := before.get(key)) is not (new := self._entries.get(key)):
                self._lock(key, old, new, call.at.time, ended)
                self.keys[key].note(self.index, now, new)

    def _check_once(self, key: str, value: bytes, cas: int | None = None, **_: Any) -> None:
        """Each compare-and-set of the workload has a value of its own."""
        self.writes[key] += 1
        if cas is not None:
            first = self._appended.setdefault((key, value), self.index)
            if first != self.index:
                raise Violation("Once", f"command {first} is applied again at {self.index}")

    def _observe_services(self, now: float) -> None:
        nodes, rows = self.truth.services.node_rows.scan(), self.truth.services.instance_rows.scan()
        if self._rows == (nodes, rows):
            return
        self._rows = nodes, rows
        found: dict[str, tuple[Instance, ...]] = dict.fromkeys(self.services, ())
        for row in rows.values():
            found[row.service.name] = (*found.get(row.service.name, ()), nodes[row.node].join(row))
        for name, instances in found.items():
            if instances != self.instances(name, self.index):
                self.services[name].note(self.index, now, instances)
                self.counts["changes of services"] += 1
                if (index := Store(self.truth).read(Services.lookup, name).index) != self.index:
                    raise Violation("Index", f"{name} has changed at {self.index}, but has {index}")

    def _ended(self, now: float) -> dict[str, SessionRecord]:
        sessions = self.truth.sessions.rows.scan()
        ended = {
            session.id: session for session in self._living.values() if session.id not in sessions
        }
        for begun in sessions.keys() - self._living.keys():
            self._renewed.setdefault(begun, now)
        self._living = sessions
        for session in ended.values():
            self.counts["sessions ended"] += 1
            self._check_end(session, now)
        return ended

    def _check_end(self, session: SessionRecord, now: float) -> None:
        node = self.node(session.node)
        is_lost = bool(session.checks) or node is None
        if session.id in self._destroying or session.ttl is None or is_lost:
            return
        self.counts["sessions expired"] += 1
        since = self._renewed[session.id]
        least = session.ttl - max(0.0, self.ahead(since) - session.ttl) - SLACK
        if now - since < least:
            text = (
                f"{session.id} of {session.ttl} s ended {now - since:.3f} s after its last renewal"
            )
            raise Violation("TTL", text)

    def _lock(
        self,
        key: str,
        old: KeyValue | None,
        new: KeyValue | None,
        stamp: float,
        ended: dict[str, SessionRecord],
    ) -> None:
        holder, next_holder = (entry.session if entry is not None else "" for entry in (old, new))
        if holder == next_holder:
            return
        if holder in ended:
            delay = ended[holder].lock_delay
            self._delays[key] = Delay(stamp + delay, self.now(), delay)
        elif holder and next_holder:
            raise Violation("Exclusion", f"{key} went from {holder} to {next_holder}")
        if not next_holder or new is None:
            return
        self.counts["locks acquired"] += 1
        if new.lock_index <= self._locks.get(key, 0):
            raise Violation("Fencing", f"{key} was acquired with {new.lock_index} again")
        self._locks[key] = new.lock_index
        past = self._delays.pop(key, None)
        if past is not None:
            waited = self.now() - past.since
            # The delay begins at its entry's stamp, so a jump before that is applied counts too.
            jumped = self.ahead(past.since - APPLY_SECONDS_MAX)
            least = past.seconds * (1 - DRIFT) - jumped - 2.0
            if stamp < past.until or waited < least:
                text = f"{key} was free after {waited:.3f} s of {past.seconds} s"
                raise Violation("Lock-delay", text)
            self.counts["locks acquired after a delay"] += 1

    # Operations of users.

    def renewed(self, session: str, asked: float) -> None:
        """Record a session's renewal, with the time at which it was requested."""
        self._renewed[session] = max(self._renewed.get(session, 0.0), asked)

    def destroying(self, session: str) -> None:
        """Note that a user ends a session."""
        self._destroying[session] = None

    def touched(self, key: str, lock_index: int, session: str) -> None:
        """Check a fencing token, as a resource does that the lock protects."""
        if self._tokens.setdefault((key, lock_index), session) != session:
            raise Violation("Fencing", f"two sessions have lock index {lock_index} of {key}")

    def acknowledged(self, node: str, service: Service, index: int, *, there: bool) -> None:
        """An agent says that the catalog has a service, or has it no more."""
        instances = self.instances(service.name, index)
        found = [instance.service for instance in instances if instance.key == (node, service.id)]
        if found != ([service] if there else []):
            raise Violation("Registration", f"{node}: {service.id} at {index}: {found}")
        self.counts["registrations" if there else "deregistrations"] += 1

    def instances(self, name: str, index: int) -> tuple[Instance, ...]:
        """The instances of a service as of an index."""
        found = self.services[name].at(index, ())
        assert isinstance(found, tuple)
        return found

    def offers(self, name: str, since: float) -> bool:
        """Return whether a service had a healthy instance during the whole time."""
        past = self.services[name]
        first = max(0, bisect_right(past.times, since - SLACK) - 1)
        return bool(past.values[first:]) and all(
            any(instance.healthy for instance in self.instances(name, index))
            for index in past.indexes[first:]
        )

    def viewed(self, who: str, view: View, age: float, *, paused: float = 0.0) -> None:
        """Check a subscriber's copy of a service, and its age. `paused`: how long it was frozen."""
        self.counts["views"] += 1
        if view.instances != self.instances(view.name, view.index):
            raise Violation("Copy", f"{who} has {view.name} at {view.index}: {view.instances}")
        past = self.services[view.name]
        age += max(FAILURE_DETECTION_SECONDS, paused)
        self.aged(f"{who}: {view.name}", past, view.index, age, at=self.now())

    def told(self, who: str, name: str, instances: Iterable[Instance], index: int) -> None:
        """Check the sum of all that a subscriber has received up to an index."""
        if tuple(sorted(instances, key=lambda instance: instance.key)) != self.instances(
            name, index
        ):
            raise Violation("Order", f"the changes that {who} got are not {name} at {index}")

    def aged(self, who: str, past: Past, index: int, age: float, *, at: float) -> None:
        """Check the age that was claimed for a result with this index."""
        if age == inf:
            return
        least = past.seen_by(at - age * (1 + DRIFT) - SLACK)
        if index < least:
            raise Violation("Age", f"{who} as of {index} says {age:.3f} s, and lacks {least}")

    def waited(self, since: float, after: int, index: int, seconds: float, *, lost: bool) -> None:
        """Check a blocking query for an index above `after`; `lost`: its copy has had no server."""
        took = self.now() - since + self.ahead(since)
        least = min(seconds, OUTAGE_SECONDS) if lost else seconds
        if index <= after and took < least * (1 - DRIFT) - SLACK:
            raise Violation("Index", f"no change after {after}, in {took:.3f} s")

    def held(self, who: str, entries: Sequence[KeyValue], prefix: str, index: int) -> None:
        """Check a subscriber's copy of the keys with a prefix at an index."""
        keys = sorted(key for key in self.keys if key.startswith(prefix))
        there = [self.keys[key].at(index, None) for key in keys]
        if list(entries) != [entry for entry in there if entry is not None]:
            raise Violation("Copy", f"{who} has {prefix} at {index}: {entries}")
