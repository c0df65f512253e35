"""A key-value store with a time to live (TTL) per key, like leased keys in etcd.

    version = await leases.do(Leases.put, "leader", "ann", ttl=30.0, version=0)
    await leases.do(Leases.renew, "leader", 30.0, version)
    async for change in Changes(leases, "leader"): ...

TTLs are measured in cluster time, which pauses while there is no leader. A key may therefore expire
late, but never sooner than `ttl` seconds after its owner sent the command.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Any, Final, Generic, Literal, Self, TypeVar

from attrs import define, evolve, field, frozen

from quorum import NOW, Moment, QuorumError, Unavailable, command
from quorum._objects.topics import note_change, note_read, tracked
from quorum.batteries._sizes import size_of
from quorum.lowlevel import Expiring
from quorumkit._urgent import urgent

V = TypeVar("V")

HISTORY_MAX: Final = 1024
"""The number of changes kept for watchers. All replicas must agree on it, so never change it."""

HISTORY_BYTES_MAX: Final = 16 << 20
"""The size of the keys and values in those changes. The newest change is kept in any case."""


class ChangesLost(QuorumError):
    """A watcher has missed changes. Read the keys again and resume from that revision."""


@frozen
class Lease(Generic[V]):
    """The record stored under a key."""

    value: V
    version: int
    """The revision of the key's last `put`. It only increases, so it works as a fencing token."""
    expires: float | None = None
    """The expiry time, in seconds of cluster time; None if the key never expires."""


@frozen
class Change(Generic[V]):
    """A change to a key. Renewals do not count as changes."""

    revision: int
    kind: Literal["put", "deleted", "expired"]
    key: str
    value: V
    """The new value, or the last value if the key was deleted or has expired."""


@define(slots=False)
class Leases(Expiring, Generic[V]):
    """A map from string keys to values that may expire.

    Commands with a `version` are compare-and-set: they change a key only if it has this version.
    Version 0 means that the key does not exist.

    The change history is limited to 16 MiB. Fields that hold their default value do not count
    towards the limit, so a change has the same size in every release. The exception is a newly
    added field whose factory produces more than 256 bytes (counting 16 extra per item): only the
    newer release counts it, so the servers diverge. The same applies to `Queue` items.
    `check_upgrade` detects this if its calls include a `put`.
    """

    keys: dict[str, Lease[V]] = field(factory=dict)
    revision: int = 0
    """Incremented by each change; jumps ahead when the cluster is recovered."""
    history: list[Change[V]] = field(factory=list)
    deadlines: list[tuple[float, str]] = field(factory=list)
    """The keys with a TTL, sorted by expiry time."""
    history_bytes: int = 0

    def __attrs_post_init__(self) -> None:
        self.history_bytes = self.history_bytes or sum(map(_size, self.history))  # an old snapshot

    @command
    def put(
        self,
        key: str,
        value: V,
        ttl: float | None = None,
        version: int | None = None,
        at: Moment = NOW,
    ) -> int:
        """Store a value for `ttl` seconds, or forever. Return its version, or 0 on a mismatch."""
        expires = None if ttl is None else _deadline(ttl, at)
        if not self._matches(key, version, at):
            return 0
        self._record("put", key, value)
        self._store(key, Lease(value, self.revision, expires))
        return self.revision

    @command
    @urgent
    def renew(self, key: str, ttl: float, version: int | None = None, at: Moment = NOW) -> bool:
        """Reset a key's TTL to `ttl` seconds. Return False if it is absent or `version` differs."""
        expires = _deadline(ttl, at)
        if not self._matches(key, version, at) or key not in self.keys:
            return False
        self._store(key, evolve(self.keys[key], expires=expires))
        return True

    @command
    def delete(self, key: str, version: int | None = None, at: Moment = NOW) -> bool:
        """Delete a key. Return False if it is absent or `version` differs."""
        if not self._matches(key, version, at) or key not in self.keys:
            return False
        self._record("deleted", key, self._pop(key).value)
        return True

    @command
    def delete_prefix(self, prefix: str, at: Moment = NOW) -> int:
        """Delete all keys that start with `prefix`, and return how many were deleted."""
        return sum(self.delete(key, at=at) for key in self.items(prefix))

    @tracked
    def get(self, key: str) -> Lease[V] | None:
        """Return the record stored under a key, or None."""
        note_read(self, key)
        return self.keys.get(key)

    def items(self, prefix: str = "") -> dict[str, Lease[V]]:
        """Return the records whose keys start with `prefix`, sorted by key. Scans all keys."""
        return {key: self.keys[key] for key in sorted(k for k in self.keys if k.startswith(prefix))}

    def listing(self, prefix: str = "") -> tuple[int, dict[str, Lease[V]]]:
        """Return the revision together with `items`, so that `Changes` can resume from there."""
        return self.revision, self.items(prefix)

    def changes(
        self, prefix: str, after: int | None, limit: int = HISTORY_MAX
    ) -> tuple[int, list[Change[V]] | None]:
        """Return the revision to resume from, and the changes since `after` (None if lost).

        This is the query that `Changes` watches. It returns at most `limit` changes. If only keys
        with other prefixes change, the result changes just often enough to keep the watcher within
        the history.
        """
        if after is None:
            return self.revision, []
        behind = max(0, self.revision - after)
        if behind > len(self.history):
            return after, None
        recent = self.history[len(self.history) - behind :]
        found = [change for change in recent if change.key.startswith(prefix)]
        if len(found) > limit:
            return found[limit].revision - 1, found[:limit]
        history_length = (
            HISTORY_MAX if self.history_bytes < HISTORY_BYTES_MAX // 16 else len(self.history)
        )
        return self.revision if found or behind >= history_length // 16 else after, found

    def next_expiry(self) -> float | None:
        """See `Expiring.next_expiry`."""
        return self.deadlines[0][0] if self.deadlines else None

    def _expire(self, now: float) -> None:
        while self.deadlines and self.deadlines[0][0] <= now:
            _, key = self.deadlines[0]
            self._record("expired", key, self._pop(key).value)

    def _after_recovery(self, at: Moment) -> None:
        """Skip the revisions that may have been lost, so that all watchers get `ChangesLost`."""
        self.revision = max(self.revision, at.index)
        self.history = []
        self.history_bytes = 0

    def _matches(self, key: str, version: int | None, at: Moment) -> bool:
        """Expire what is due, then compare the key's version."""
        self._expire(at.time)
        return version in (None, self.keys[key].version if key in self.keys else 0)

    def _store(self, key: str, lease: Lease[V]) -> None:
        if key in self.keys:
            self._pop(key)
        note_change(self, key)
        self.keys[key] = lease
        if lease.expires is not None:
            insort(self.deadlines, (lease.expires, key))

    def _pop(self, key: str) -> Lease[V]:
        note_change(self, key)
        lease = self.keys.pop(key)
        if lease.expires is not None:
            del self.deadlines[bisect_left(self.deadlines, (lease.expires, key))]
        return lease

    def _record(self, kind: Literal["put", "deleted", "expired"], key: str, value: V) -> None:
        self.revision += 1
        self.history.append(Change(self.revision, kind, key, value))
        self.history_bytes += _size(self.history[-1])
        while len(self.history) > (HISTORY_MAX if self.history_bytes <= HISTORY_BYTES_MAX else 1):
            self.history_bytes -= _size(self.history.pop(0))


def _size(change: Change[Any]) -> int:
    return size_of(change.key) + size_of(change.value)


def check_ttl(ttl: float) -> None:
    """Raise `ValueError` unless this is a valid TTL, in seconds."""
    if not 0 < ttl < inf:
        raise ValueError(f"ttl is {ttl} s, must be above 0 and finite")


def _deadline(ttl: float, at: Moment) -> float:
    check_ttl(ttl)
    return at.time + ttl


class Changes:
    """Iterates over every change to the keys under a prefix, in order, including expirations.

    Use `async for` with trio and asyncio, and `for` with `quorum.blocking`.

    Args:
        leases: a replica or a client of `Leases`.
        prefix: the key prefix to watch.
        after: the revision to start after, for example from `Leases.listing`. None means the
            revision at which iteration begins.

    Raises:
        ChangesLost: the watcher is more than `HISTORY_MAX` changes or `HISTORY_BYTES_MAX` behind,
            the cluster was recovered, or `after` is a future revision and so must come from another
            cluster.

    """

    def __init__(self, leases: Any, prefix: str = "", after: int | None = None) -> None:
        self._leases = leases
        self._prefix = prefix
        self._last_revision = after
        self._is_verified = not after
        """True once a server is known to have reached `after`. Until then, only its revision is
        watched."""
        self._may_be_future_revision = False
        """True if a server is behind `after`. It may just lag, so a linearizable read decides."""
        self._request(HISTORY_MAX)
        self._buffered_changes: deque[Change[Any]] = deque()
        self._lost_reason = ""
        self._has_answer = False
        """True from an answer until the next request, whose watch has not connected yet."""

    @property
    def connected(self) -> bool:
        """False during an outage. Iteration resumes automatically afterwards."""
        return not self._lost_reason and (self._has_answer or bool(self._watch.connected))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[Any]:
        while self._must_wait():
            with self._handling_request_errors():
                self._receive(
                    *await (self._read() if self._may_be_future_revision else anext(self._watch))
                )
        return self._buffered_changes.popleft()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[Any]:
        while self._must_wait():
            with self._handling_request_errors():
                self._receive(
                    *(self._read() if self._may_be_future_revision else next(self._watch))
                )
        return self._buffered_changes.popleft()

    def _must_wait(self) -> bool:
        if self._lost_reason:
            raise ChangesLost(
                f"{self._lost_reason}: read `Leases.listing`, and watch from its revision"
            )
        return not self._buffered_changes

    def _read(self) -> Any:
        return self._leases.read(Leases.changes, self._prefix, None)

    def _receive(self, revision: int, changes: list[Change[Any]] | None) -> None:
        self._has_answer = True
        if not self._is_verified:
            self._verify(revision)
            return
        if changes is None:
            self._lost_reason = (
                f"the changes after revision {self._last_revision} are no longer kept"
            )
        self._buffered_changes.extend(changes or ())
        if revision != self._last_revision:
            self._last_revision = revision
            self._request(min(2 * self._limit, HISTORY_MAX))

    def _verify(self, revision: int) -> None:
        if revision >= (self._last_revision or 0):
            self._is_verified = True
            self._may_be_future_revision = False
            self._request(HISTORY_MAX)
        elif self._may_be_future_revision:
            self._lost_reason = (
                f"revision {self._last_revision} is from another cluster; this one is at {revision}"
            )
        else:
            self._may_be_future_revision = True

    def _request(self, limit: int) -> None:
        self._limit = limit
        after = self._last_revision if self._is_verified else None
        self._watch = self._leases.watch(Leases.changes, self._prefix, after, limit)

    @contextmanager
    def _handling_request_errors(self) -> Iterator[None]:
        """Handle the errors of one request that another attempt can overcome."""
        self._has_answer = False
        try:
            yield
        except Unavailable:
            if not self._may_be_future_revision:
                raise
            self._may_be_future_revision = False  # wait for the next revision, and check again
        except ValueError:  # the changes do not fit into one reply to a client
            if self._limit == 1:
                raise
            self._request(max(1, self._limit // 16))
