"""Cached query results, each kept current by one `quorum` watch.

An entry serves any number of identical blocking queries, subscriptions and cached reads. It stays
available even if every server is down.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from copy import copy as copy_of
from math import inf
from typing import Any, Final, Protocol

import trio

from catalog._calls.read_options import FAILURE_DETECTION_SECONDS
from catalog._cluster.fairness import current_turns
from catalog._registry.calls import Reply
from quorumkit._bounded import BoundedDict

UNUSED_MAX: Final = 512
"""The maximum number of entries without a reader. The least recently used one is evicted.

It applies to each value of `linger` separately. Otherwise the subscriptions that pause in an outage
would evict the cached reads, just when those are needed.
"""

CONTACT_SECONDS: Final = 0.5
"""The interval at which all entries are checked for contact with their servers."""


class ResultSource(Protocol):
    """The results of a query; see `catalog._calls.servers.Results`."""

    datacenter: str

    @property
    def connected(self) -> bool:
        """False during an outage."""

    def __aiter__(self) -> AsyncIterator[Reply[Any]]: ...


class CacheEntry:
    """The last result of one query."""

    def __init__(self, source: ResultSource) -> None:
        self.source = source
        self.reply: Reply[Any] | None = None
        self.index_resets = 0
        """How often the index has decreased, as it may after a recovery of the cluster."""
        self._error: Exception | None = None
        self._waiters = trio.lowlevel.ParkingLot()

        # Contact with the servers.
        self.connected = False
        """True while a server with a leader reports the changes."""
        self.current_at = -inf
        """The last time at which the result was known to be current."""
        self._replied_at = -inf
        self.lost_at = trio.current_time()
        """While not `connected`, the time from which the wait for a server counts as an outage."""

        # Eviction.
        self.readers = 0
        self.linger = 0.0
        """The longest time for which a reader has asked to keep the entry, in seconds."""
        self.expires_at = 0.0
        """The time from which the entry may be evicted, unless it has a reader."""
        self.scope = trio.CancelScope()
        """Cancelled when the entry is evicted."""

    @property
    def age(self) -> float:
        """Seconds since the reply was last known to be current."""
        return trio.current_time() - self.current_at

    def current_reply(self, index: int) -> Reply[Any] | None:
        """Return the reply if it has this index, and the watch is in contact with its server."""
        if self.connected and self.reply is not None and self.reply.index == index:
            return self.reply
        return None

    async def until(self, is_done: Callable[[], bool]) -> None:
        """Wait until `is_done` returns true. If the entry's query fails, raise its error."""
        while self._error is None and not is_done():
            await self._waiters.park()
        if self._error is not None:
            raise copy_of(self._error)

    async def follow(self) -> None:
        """Store each new result, until the entry is evicted or its query fails."""
        try:
            with self.scope:
                async for reply in self.source:
                    self._store(reply)
        except Exception as error:  # noqa: BLE001 - `until` raises it in each reader
            self._error = error
            current_turns().wake_in_batches(self._waiters)

    def _store(self, reply: Reply[Any]) -> None:
        """Store a reply that has just arrived, and wake the readers."""
        if self.reply is not None and reply.index < self.reply.index:
            self.index_resets += 1
        self.reply = reply
        self.connected = True
        self._replied_at = trio.current_time()
        self.current_at = self._replied_at
        current_turns().wake_in_batches(self._waiters)

    def check_contact(self) -> None:
        """Update `connected` and `current_at`. Wake the readers if contact was lost or regained."""
        was_connected = self.connected
        self.connected = self.reply is not None and self.source.connected
        if self.connected:
            self.current_at = trio.current_time()
        elif was_connected:  # the outage began before it was noticed
            earliest_outage_start = trio.current_time() - FAILURE_DETECTION_SECONDS
            self.current_at = max(self._replied_at, earliest_outage_start)
        if self.connected != was_connected:
            self.lost_at = trio.current_time()
            current_turns().wake_in_batches(self._waiters)


class QueryCache:
    """All cache entries of one agent, or of one client."""

    def __init__(self, start: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        self._start = start
        """Runs a function in a background task."""
        self._entries: dict[Hashable, CacheEntry] = {}
        self._idle_entries: dict[float, BoundedDict[Hashable, CacheEntry]] = defaultdict(
            lambda: BoundedDict(UNUSED_MAX)
        )
        """The entries without a reader by their `linger`, the least recently used one first."""
        self._is_monitor_running = False

    @property
    def readers(self) -> int:
        """The number of calls that wait for a change."""
        return sum(entry.readers for entry in self._entries.values())

    @contextmanager
    def reading(
        self, key: Hashable, source: Callable[[], ResultSource], linger: float
    ) -> Iterator[CacheEntry]:
        """Keep an entry current during the block, and for `linger` seconds after it.

        Readers with the same `key` share an entry. `source` is called only if there is none yet.
        """
        entry = self._entries.get(key)
        if entry is None:
            entry = self._add(key, source())
        self._idle_entries[entry.linger].pop(key, None)
        entry.linger = max(entry.linger, linger)
        entry.readers += 1
        try:
            yield entry
        finally:
            entry.readers -= 1
            entry.expires_at = max(entry.expires_at, trio.current_time() + linger)
            is_still_cached = self._entries.get(key) is entry
            if is_still_cached and not entry.readers:
                self._mark_idle(key, entry)

    def _mark_idle(self, key: Hashable, entry: CacheEntry) -> None:
        """Record that an entry has no readers. Evict the oldest idle entry if too many are idle."""
        evicted = self._idle_entries[entry.linger].put(key, entry)
        if evicted is not None:
            oldest_key, _ = evicted
            self._evict(oldest_key)

    def _add(self, key: Hashable, source: ResultSource) -> CacheEntry:
        """Create an entry, and start the task that keeps it current. A failed query evicts it."""
        entry = CacheEntry(source)
        self._entries[key] = entry

        async def follow_then_evict() -> None:
            await entry.follow()
            is_still_cached = self._entries.get(key) is entry
            if is_still_cached:
                self._evict(key)

        self._start(follow_then_evict)
        if not self._is_monitor_running:
            self._is_monitor_running = True
            self._start(self._monitor)
        return entry

    def _evict(self, key: Hashable) -> None:
        entry = self._entries.pop(key)
        self._idle_entries[entry.linger].pop(key, None)
        entry.scope.cancel()

    async def _monitor(self) -> None:
        """Detect outages and evict expired entries, for as long as there are entries."""
        while self._entries:
            disconnected = [entry for entry in self._entries.values() if not entry.connected]
            await trio.sleep(CONTACT_SECONDS)
            for entry in self._entries.values():
                entry.check_contact()
            _postpone_outages(disconnected)
            self._evict_expired()
        self._is_monitor_running = False

    def _evict_expired(self) -> None:
        """Evict the expired entries, except those that can answer reads during an outage."""
        for key, entry in list(self._entries.items()):
            has_expired = not entry.readers and entry.expires_at <= trio.current_time()
            is_fallback = entry.reply is not None and not entry.connected
            if has_expired and not is_fallback:
                self._evict(key)


def _postpone_outages(previously_disconnected: list[CacheEntry]) -> None:
    """Restart the outage timer of the entries whose data centre has just proved reachable.

    Watches start one after another. If one has just connected to a data centre, the other watches
    for that data centre are only queued, so their wait is not an outage.
    """
    reachable = {entry.source.datacenter for entry in previously_disconnected if entry.connected}
    for entry in previously_disconnected:
        if entry.source.datacenter in reachable:
            entry.lost_at = trio.current_time()
