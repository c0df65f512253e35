"""Properties that always hold, checked for every log entry and every result.

A violation is reported by one of these names:

``Replica``        All servers apply the same commands with the same stamps, return the same
results, and
                   have equal snapshots, also after they were restored from snapshots.
``Once``           No command is applied twice, although its sender repeats it.
``Stamp``          Stamps never decrease, and are never later than the time of the world.
``Exclusion``      A key is only acquired while no session holds it. ``Fencing``        The lock
index of a key only increases, and each value belongs to one session. ``Lock-delay``     After the
end of its session a key cannot be acquired until the lock-delay is over, by
                   the stamps and by the clock of the world, across changes of leader and snapshots.
``TTL``            No session expires earlier than its TTL after the last renewal. ``Registration``
When a registration or deregistration is acknowledged, the catalog contains it. ``Order``          A
subscriber's copy never goes back, and receives each change once, without gaps. ``Copy``           A
subscriber's copy equals the catalog at the copy's index. ``Age``            A result or a copy is
no older than it says. ``Exception``      There is no other error: no agent stops by itself.
``Index``          A request that waits for a change returns a change, or ends at its time limit.

The reference is another registry, which receives each command when the first server applies it, and
the history of its contents. The checks do not use the registry's own rules.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from math import inf

from attrs import define, field, frozen

from catalog.features.kv.commands import PutKey
from catalog.registry.keys.values import KeyValue
from catalog.registry.services.values import Instance, Service, View
from catalog.registry.sessions.values import SessionRecord
from catalog.store.command import Applied
from catalog.store.store import ReplicatedStore
from quorum.core.messages import Entries
from tests.catalog.stores import Registry

__all__ = ["Invariants", "Violation"]

COMPARED_EVERY = 16
"""Log entries between two comparisons of complete replicas."""
SLACK = 0.05
"""Tolerance of time limits in seconds: decisions are applied a little later."""
HELD_SECONDS_MAX = 10.0
"""The longest time for which a subscriber's request waits at the server."""
WAY_SECONDS_MAX = 2.0
"""The longest time for a request and its answer on the network, without paused processes."""
APPLY_SECONDS_MAX = 5.0
"""The longest time from the stamp of an entry until a server applies it."""
DRIFT = 0.02
"""The largest difference in speed between two clocks."""


class Violation(AssertionError):
    """A property is violated; `promise` is its name in the list of this module or of `chaos`."""

    def __init__(self, promise: str, detail: str) -> None:
        super().__init__(f"{promise}: {detail}")
        self.promise = promise
        self.detail = detail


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

    until: int
    """By the stamps, in ms."""
    since: float
    seconds: float


@define
class Invariants:
    """Watches all of one world."""

    now: Callable[[], float]
    jumps: list[tuple[float, float]] = field(factory=list)
    """When some clock jumped, and how far."""
    failure: AssertionError | None = None
    """The first violation that was found where no exception may be raised."""
    truth: Registry = field(factory=Registry)
    counts: Counter[str] = field(factory=Counter)
    services: dict[str, Past] = field(factory=lambda: defaultdict(Past))
    keys: dict[str, Past] = field(factory=lambda: defaultdict(Past))
    restorations: list[float] = field(factory=list)
    _log: dict[int, tuple[int, bytes, Applied]] = field(factory=dict)
    _appended: dict[tuple[str, bytes], int] = field(factory=dict)
    _first: tuple[int, float] | None = None
    _sessions: dict[str, SessionRecord] = field(factory=dict)
    _renewed: dict[str, float] = field(factory=dict)
    _destroying: dict[str, None] = field(factory=dict)
    _delays: dict[str, Delay] = field(factory=dict)
    _locks: dict[str, int] = field(factory=dict)
    _tokens: dict[tuple[str, int], str] = field(factory=dict)

    # Applied entries.

    def applied(
        self, name: str, entries: Entries, answers: Sequence[Applied], registry: Registry
    ) -> None:
        """Check the entries that a server has applied."""
        rows = zip(entries.stamps, entries.payloads, answers, strict=True)
        for index, (stamp, payload, answer) in enumerate(rows, entries.first):
            known = self._log.get(index)
            if known is None:
                (ours,) = self.truth.apply(entries.slice(index, index + 1))
                known = self._log[index] = stamp, payload, ours
                self._check_once(index)
                self._check_stamp(index, stamp)
                self._look(index, stamp)
            if known[:2] != (stamp, payload):
                raise Violation("Replica", f"{name} applied another command at {index}")
            if known[2] != answer:
                raise Violation("Replica", f"{name} answered {answer}, not {known[2]}")
        if registry.applied == self.truth.applied and entries.last % COMPARED_EVERY == 0:
            self.compare(name, registry)

    def payloads(self) -> Iterator[bytes]:
        """All commands that were applied, once each."""
        return (payload for _, payload, _ in self._log.values())

    def restored(self) -> None:
        """Note that a server has restored a snapshot, which wakes its waiting readers."""
        self.restorations.append(self.now())
        self.counts["snapshots restored"] += 1

    def jumped(self, seconds: float) -> None:
        """Some machine's clock jumped ahead."""
        self.jumps.append((self.now(), seconds))

    def compare(self, name: str, registry: ReplicatedStore) -> None:
        """Compare a whole replica with the reference registry."""
        if b"".join(registry.snapshot()) != self.truth.to_bytes():
            raise Violation("Replica", f"{name} differs at {registry.applied}")

    def _check_once(self, index: int) -> None:
        """Check the last entry. Each compare-and-set of the workload has a value of its own."""
        ((command, _),) = self.truth.last_commands
        if isinstance(command, PutKey) and command.cas is not None:
            first = self._appended.setdefault((command.key, command.value), index)
            if first != index:
                raise Violation("Once", f"the command of entry {first} is applied again at {index}")

    def _check_stamp(self, index: int, stamp: int) -> None:
        now, clock = self.now(), self.truth.clock
        if stamp < clock:
            raise Violation("Stamp", f"entry {index} has {stamp}, after {clock}")
        if self._first is None:
            self._first = stamp, now
        first, then = self._first
        # The first entry was stamped at most a moment before it was applied.
        most = (now - then) * (1 + DRIFT) + APPLY_SECONDS_MAX + self._ahead(0.0)
        if stamp - first > most * 1000:
            raise Violation("Stamp", f"{stamp - first} ms passed in {now - then:.3f} s")

    def _ahead(self, since: float) -> float:
        return sum(seconds for at, seconds in self.jumps if at >= since)

    def _look(self, index: int, stamp: int) -> None:
        """Note what an entry changed."""
        now = self.now()
        ended = self._ended(now)
        for table, kind, name in sorted(self.truth.drain()):
            if (table, kind) == ("services", "service"):
                view = self.truth.lookup(name, healthy=False)
                self.services[name].note(index, now, view.instances)
                self.counts["changes of services"] += 1
            elif (table, kind) == ("keys", "key"):
                entry = self.truth.get(name)
                old = self.keys[name].at(index, None)
                assert old is None or isinstance(old, KeyValue)
                self._lock(name, old, entry, stamp, ended)
                self.keys[name].note(index, now, entry)

    def _ended(self, now: float) -> dict[str, SessionRecord]:
        sessions = {session.id: session for session in self.truth.sessions()}
        ended = {one.id: one for one in self._sessions.values() if one.id not in sessions}
        for begun in sessions.keys() - self._sessions.keys():
            self._renewed.setdefault(begun, now)
        self._sessions = sessions
        for session in ended.values():
            self.counts["sessions ended"] += 1
            self._check_end(session, now)
        return ended

    def _check_end(self, session: SessionRecord, now: float) -> None:
        node = self.truth.node(session.node)
        is_lost = bool(session.checks) or node is None
        if session.id in self._destroying or session.ttl is None or is_lost:
            return
        self.counts["sessions expired"] += 1
        since = self._renewed[session.id]
        least = session.ttl - max(0.0, self._ahead(since) - session.ttl) - SLACK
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
        stamp: int,
        ended: dict[str, SessionRecord],
    ) -> None:
        holder, heir = (one.session if one is not None else "" for one in (old, new))
        if holder == heir:
            return
        if holder in ended:
            delay = ended[holder].lock_delay
            self._delays[key] = Delay(stamp + round(delay * 1000), self.now(), delay)
        elif holder and heir:
            raise Violation("Exclusion", f"{key} went from {holder} to {heir}")
        if not heir or new is None:
            return
        self.counts["locks acquired"] += 1
        if new.lock_index <= self._locks.get(key, 0):
            raise Violation("Fencing", f"{key} was acquired with {new.lock_index} again")
        self._locks[key] = new.lock_index
        past = self._delays.pop(key, None)
        if past is not None:
            waited = self.now() - past.since
            # The delay begins at its entry's stamp, so a jump before that is applied counts too.
            jumped = self._ahead(past.since - APPLY_SECONDS_MAX)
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
        found = [one.service for one in instances if one.key == (node, service.id)]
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
            any(one.healthy for one in self.instances(name, index))
            for index in past.indexes[first:]
        )

    def viewed(self, who: str, view: View, age: float) -> None:
        """Check a subscriber's copy of a service, and its age."""
        self.counts["views"] += 1
        if view.instances != self.instances(view.name, view.index):
            raise Violation("Copy", f"{who} has {view.name} at {view.index}: {view.instances}")
        past = self.services[view.name]
        self.aged(f"{who}: {view.name}", past, view.index, age, at=self.now())

    def changed(self, who: str, name: str, before: int, index: int) -> None:
        """Check a change that a subscriber received after the one with index `before`."""
        indexes = self.services[name].indexes
        place = bisect_right(indexes, before)
        if index < before or (index > before and indexes[place : place + 1] != [index]):
            raise Violation("Order", f"{who} was told of {index} after {before}: {indexes[-9:]}")

    def aged(self, who: str, past: Past, index: int, age: float, *, at: float) -> None:
        """Check the age that was claimed for a result with this index."""
        if age == inf:
            return
        moment = at - age * (1 + DRIFT) - SLACK
        # After a clock jump a server overstates how long it held the request, which hides the
        # transit time.
        jumped = min(self._ahead(moment - HELD_SECONDS_MAX), WAY_SECONDS_MAX)
        least = past.seen_by(moment - jumped)
        if index < least:
            raise Violation("Age", f"{who} as of {index} says {age:.3f} s, and lacks {least}")

    def waited(self, since: float, after: int, index: int, seconds: float) -> None:
        """Check the result and duration of a blocking query for an index above `after`."""
        woken = any(at >= since for at in self.restorations) or self._ahead(since) > 0
        if index <= after and not woken and self.now() - since < seconds * (1 - DRIFT) - SLACK:
            raise Violation("Index", f"no news after {after}, in {self.now() - since:.3f} s")

    def held(self, who: str, entries: Sequence[KeyValue], prefix: str, index: int) -> None:
        """Check a subscriber's copy of the keys with a prefix at an index."""
        keys = sorted(key for key in self.keys if key.startswith(prefix))
        there = [self.keys[key].at(index, None) for key in keys]
        if list(entries) != [one for one in there if one is not None]:
            raise Violation("Copy", f"{who} has {prefix} at {index}: {entries}")
