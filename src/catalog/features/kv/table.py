"""The table of keys and values.

Each key has the index of the entry that last changed it. Readers wait for the index of a key or of
a prefix to grow. So a deletion must raise an index as well: it leaves a tombstone with the name of
the key, and the index of the deletion.

The oldest tombstones are removed when they are old (by the clock of the log) or too many. In Consul
the index of a prefix can then decrease. Here `swept_index`, the highest index of a removed
tombstone, is the minimum of all indexes from then on. So an index never decreases; a reader that
waited for long may get one answer without news.

Consul gives absent keys the index of the whole table, so that each write wakes all their readers.
Here an absent key has the index of its tombstone.

Tombstones also keep the lock index of their key, and the removal keeps the highest of them. So a
key that is created again continues to count, and fencing tokens are never repeated.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Self

from attrs import frozen

from catalog.features.kv.values import KeyValue
from catalog.rpc.needs import READ, Need
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.changes import ChangeKind, RowChange
from catalog.store.content import BaseTable, Content, Edit, Groups, in_parts, net_changes, rebased
from catalog.store.topics import KEY, PREFIX, Group

if TYPE_CHECKING:
    from catalog.store.content import Store

TOMBSTONES_MAX = 4096
"""The number of tombstones. More of them mean fewer answers without news, and slower lists."""
TOMBSTONE_MS = 15 * 60 * 1000
"""The time for which tombstones are kept, by the clock of the log; as in Consul."""
RECENT_MAX = 8192
"""Changed keys that are remembered, so that readers of a prefix need not look at all its keys."""
MANY = 64
"""If more keys than this are added at once, all keys are sorted instead of moving each."""
KEYS_PER_PART: Final = 64
"""Keys in one part of a snapshot. They take 32 MiB with the largest values, usually a few KiB."""


@frozen
class Tombstone:
    """The remains of a deleted key."""

    index: int
    """Index of the deletion."""
    stamp: int
    """Time of the deletion, in ms by the clock of the log."""
    lock_index: int


@frozen
class KeysHead:
    """The tombstones of deleted keys, as a snapshot stores them."""

    tombstones: tuple[tuple[str, Tombstone], ...]
    """Oldest first."""
    swept_index: int
    swept_lock: int


class KeyTable(Content[KeyValue]):
    """The keys with their values, and the tombstones of deleted ones."""

    head_type = KeysHead
    part_type = tuple[KeyValue, ...]

    def __init__(self, db: Store, table: BaseTable[KeyValue, Any]) -> None:
        super().__init__(db, table)
        self.swept_index = 0
        self.swept_lock = 0
        self._entries: dict[str, KeyValue] = {}
        self._order: list[str] = []
        """The keys, sorted, so that those under a prefix are a slice; see `_sorted`."""
        self._unsorted: list[str] = []
        """Keys whose deletion was undone, and that are not in `_order` yet."""
        self._held: Groups[str] = Groups()
        """Keys by the session that holds them."""
        self._tombstones: dict[str, Tombstone] = {}
        """Oldest first."""
        self._gone: dict[str, list[int]] = {}
        """The keys that the current entry deleted, with the lock index at each deletion."""
        self._recent: dict[str, int] = {}
        """The keys that changed last, also deleted ones, with the index; the latest is the last."""
        self._recent_from = 0
        """All keys that changed after this index are in `_recent`."""

    # Reads.

    def get(self, key: str) -> KeyValue | None:
        """Return a key with its value."""
        self.depend(KEY, key)
        return self._entries.get(key)

    def keys(self, prefix: str) -> tuple[str, ...]:
        """Return the keys under a prefix, sorted.

        Where there is no key, a change to any key answers a reader that waits: Consul's clients
        poll several prefixes in turn, and would see changes late if an empty one took its timeout.
        """
        keys = self._under(prefix)
        if keys:
            self.depend(PREFIX, prefix)
        else:
            self.depend()
        return tuple(keys)

    def items(self, prefix: str) -> tuple[KeyValue, ...]:
        """Return the keys under a prefix with their values, sorted."""
        return tuple(map(self._entries.__getitem__, self.keys(prefix)))

    def held(self, session: str) -> tuple[str, ...]:
        """Return the keys that a session holds, sorted."""
        self.depend()
        return self._held.of(session)

    def next_lock(self, key: str) -> int:
        """Return the lock index of the next holder: higher than any that the key ever had."""
        old = self._entries.get(key)
        last = self._past_lock(key) if old is None else old.lock_index
        return (last or self.swept_lock) + 1

    # Writes.

    def write(
        self,
        key: str,
        value: bytes,
        flags: int = 0,
        *,
        session: str | None = None,
        lock_index: int | None = None,
    ) -> KeyValue:
        """Write a key and return it. With `None`, its session and lock index stay unchanged."""
        old = self._entries.get(key)
        created = index = self.db.applied
        if old is not None:
            created = old.create_index
            session = old.session if session is None else session
            lock_index = old.lock_index if lock_index is None else lock_index
            if (value, flags, session) == (old.value, old.flags, old.session):
                return old
        elif lock_index is None:
            lock_index = self._past_lock(key)
        new = KeyValue(key, value, flags, created, index, lock_index or 0, session or "")
        self.record(key, old, new)
        if old is None:
            insort(self._sorted(), key)
        self._replace(key, old, new)
        return new

    def remove(self, key: str) -> None:
        """Delete a key that exists."""
        self._forget(key)
        self._remove_from_order(key)

    def remove_prefix(self, prefix: str) -> None:
        """Delete all keys under a prefix."""
        low, high = self._range(prefix)
        for key in self._order[low:high]:
            self._forget(key)
        del self._order[low:high]

    def _forget(self, key: str) -> None:
        old = self._entries[key]
        self.record(key, old, None)
        self._gone.setdefault(key, []).append(old.lock_index)
        self._replace(key, old, None)

    def _replace(self, key: str, old: KeyValue | None, new: KeyValue | None) -> None:
        if old is not None and old.session:
            self._held.discard(old.session, key)
        if new is None:
            del self._entries[key]
            return
        self._entries[key] = new
        if new.session:
            self._held.add(new.session, key)

    def _past_lock(self, key: str) -> int:
        """Return the lock index that an absent key had, as far as it is remembered."""
        if key in self._gone:
            return self._gone[key][-1]
        tombstone = self._tombstones.get(key)
        return 0 if tombstone is None else tombstone.lock_index

    # The order of the keys.

    def _sorted(self) -> list[str]:
        """Return all keys, sorted."""
        if len(self._unsorted) > MANY:
            self._order = sorted(self._order + self._unsorted)
        else:
            for key in self._unsorted:
                insort(self._order, key)
        self._unsorted.clear()
        return self._order

    def _remove_from_order(self, key: str) -> None:
        order = self._sorted()
        del order[bisect_left(order, key)]

    def _range(self, prefix: str) -> tuple[int, int]:
        """Return where the keys under a prefix begin and end in the order."""
        order = self._sorted()
        low = bisect_left(order, prefix)
        # Cut to the length of the prefix, sorted strings stay sorted.
        high = bisect_left(order, True, lo=low, key=lambda key: key[: len(prefix)] != prefix)
        return low, high

    def _under(self, prefix: str) -> list[str]:
        low, high = self._range(prefix)
        return self._order[low:high]

    # The methods of `Content`.

    def undo(self, key: str, old: KeyValue | None, new: KeyValue | None) -> None:
        """See `Content.undo`."""
        self._replace(key, new, old)
        if old is None:
            self._remove_from_order(key)
        elif new is None:
            self._unsorted.append(key)
            self._gone[key].pop()
            if not self._gone[key]:
                del self._gone[key]

    def commit(self, edits: Sequence[Edit]) -> Iterator[Group]:
        """Leave tombstones for deleted keys, and remember the changed ones."""
        index = self.db.applied
        for key, (old, new) in net_changes(edits).items():
            lock = self._gone.pop(key, (0,))[-1]
            if old is None and new is None and not lock:
                continue  # it was created and deleted in this entry
            self._tombstones.pop(key, None)  # the newest is the last
            if new is None:
                self._tombstones[key] = Tombstone(index, self.db.clock, lock)
            self._recent.pop(key, None)
            self._recent[key] = index
            if len(self._recent) > RECENT_MAX:
                self._recent_from = self._recent.pop(next(iter(self._recent)))
            yield KEY, key

    def expire(self) -> None:
        """Remove the oldest tombstones."""
        while self._tombstones:
            oldest = next(iter(self._tombstones))
            tombstone = self._tombstones[oldest]
            age = self.db.clock - tombstone.stamp
            if len(self._tombstones) <= TOMBSTONES_MAX and age < TOMBSTONE_MS:
                return
            del self._tombstones[oldest]
            self.swept_index = tombstone.index
            self.swept_lock = max(self.swept_lock, tombstone.lock_index)

    def index_of(self, index: str = "", value: str = "") -> int:
        """Return the index of the last change of a key or under a prefix, deletions included."""
        if index == PREFIX:
            return max(self.swept_index, self._prefix_index(value))
        if index != KEY:
            return self.index
        if (entry := self._entries.get(value)) is not None:
            return entry.modify_index
        tombstone = self._tombstones.get(value)
        return self.swept_index if tombstone is None else tombstone.index

    def _prefix_index(self, prefix: str) -> int:
        for key in reversed(self._recent):
            if key.startswith(prefix):
                return self._recent[key]
        indexes = [self._entries[key].modify_index for key in self._under(prefix)]
        indexes += [one.index for key, one in self._tombstones.items() if key.startswith(prefix)]
        return max(indexes, default=0)

    def where(self, index: str, value: str) -> tuple[KeyValue, ...]:
        """Return all keys, one key, or those under a prefix."""
        if index == KEY:
            return tuple(filter(None, [self.get(value)]))
        if index != PREFIX and (index or value):
            raise self.unknown_index(index, value)
        return self.items(value)

    def changes(self, index: str, value: str, after: int) -> tuple[RowChange[KeyValue], ...] | None:
        """Return the last change of each key after an index; a deleted key has only its name."""
        if after < max(self.swept_index, self._recent_from):
            return None
        found = []
        for key, changed in reversed(self._recent.items()):
            if changed <= after:
                break
            if not (key == value if index == KEY else key.startswith(value)):
                continue
            if (entry := self._entries.get(key)) is None:
                found.append(RowChange(changed, ChangeKind.REMOVED, KeyValue(key, b"")))
            else:
                kind = ChangeKind.ADDED if entry.create_index > after else ChangeKind.UPDATED
                found.append(RowChange(changed, kind, entry))
        return tuple(reversed(found))

    def snapshot(self) -> tuple[KeysHead, Iterable[tuple[KeyValue, ...]]]:
        """See `Content.snapshot`."""
        head = KeysHead(tuple(self._tombstones.items()), self.swept_index, self.swept_lock)
        return head, in_parts(self.items(""), KEYS_PER_PART)

    def restore_head(self, head: KeysHead) -> None:
        """See `Content.restore_head`."""
        self._tombstones = dict(head.tombstones)
        self.swept_index, self.swept_lock = head.swept_index, head.swept_lock

    def restore_part(self, part: tuple[KeyValue, ...]) -> None:
        """See `Content.restore_part`."""
        for entry in part:
            self._replace(entry.key, None, entry)

    def restore_end(self, _applied: int) -> None:
        """See `Content.restore_end`."""
        self._order, self._recent_from = sorted(self._entries), self.index

    def rebase(self, previous: Self, _shift_ms: int) -> Self:
        """Let lock indexes continue from the higher of both states: no token is repeated."""
        index = self.db.applied
        highest = max(
            self.swept_lock,
            previous.swept_lock,
            *(one.lock_index for one in previous._entries.values()),
            *(
                one.lock_index
                for one in (*self._tombstones.values(), *previous._tombstones.values())
            ),
        )
        for key, entry in self._entries.items():
            used = previous._entries[key].lock_index if key in previous._entries else highest
            lock = entry.lock_index if used < entry.lock_index else used + bool(used)
            self._entries[key] = evolve_unchecked(rebased(entry, index), lock_index=lock)
        self._tombstones.clear()
        self.swept_index, self.swept_lock, self._recent_from = index, highest, index
        return self


def _watch_needs(index: str, value: str) -> tuple[Need, ...]:
    return (Need("key", READ, value, below=index != KEY),)


KEY_TABLE: Final = BaseTable("keys", KeyValue, "key", KeyTable, watch_needs=_watch_needs)
"""The table of keys with their values."""
