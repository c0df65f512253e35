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
from typing import assert_never

from attrs import Factory, define

from catalog.features.kv.values import KeyDelta, KeyValue
from catalog.state.refusals import conflict
from catalog.state.rows import Groups
from catalog.store.snapshot import KeysImage, Tombstone
from catalog.values.commands import DeleteKey, KeyOperation, PutKey
from catalog.values.results import Reason

TOMBSTONES_MAX = 4096
"""The number of tombstones. More of them mean fewer answers without news, and slower lists."""
TOMBSTONE_MS = 15 * 60 * 1000
"""The time for which tombstones are kept, by the clock of the log; as in Consul."""
RECENT_MAX = 8192
"""Changed keys that are remembered, so that readers of a prefix need not look at all its keys."""
MANY = 64
"""If an entry touched more keys than this, a rollback sorts all keys instead of moving each."""


@define
class KeyTable:
    """The keys with their values, and the tombstones of deleted ones."""

    swept_index: int = 0
    swept_lock: int = 0
    last_index: int = 0
    """Index of the last change to any key."""
    _entries: dict[str, KeyValue] = Factory(dict)
    _order: list[str] = Factory(list)
    """The keys, sorted, so that those under a prefix are a slice."""
    _held: Groups[str] = Factory(Groups)
    """Keys by the session that holds them."""
    _tombstones: dict[str, Tombstone] = Factory(dict)
    """Oldest first."""
    _before: dict[str, KeyValue | None] = Factory(dict)
    """Keys that the current entry touched, as they were before it."""
    _gone: dict[str, int] = Factory(dict)
    """Keys that the current entry deleted, with their lock indexes."""
    _recent: dict[str, int] = Factory(dict)
    """The keys that changed last, deleted ones included, with the index; the latest is the last."""
    _recent_from: int = 0
    """All keys that changed after this index are in `_recent`."""

    # Writes: each returns None, or the reason why it was refused.

    def operate(self, operation: KeyOperation, index: int) -> Reason | None:
        """Apply an operation on keys."""
        match operation:
            case PutKey():
                return self.put(operation, index)
            case DeleteKey():
                return self.delete(operation)
            case _:
                assert_never(operation)

    def put(self, command: PutKey, index: int) -> Reason | None:
        """Write a key."""
        key, old = command.key, self._entries.get(command.key)
        if refused := conflict(command.cas, old, "key %r", key):
            return refused
        self.write(key, command.value, command.flags, index)
        return None

    def write(
        self,
        key: str,
        value: bytes,
        flags: int,
        index: int,
        *,
        session: str | None = None,
        lock_index: int | None = None,
    ) -> None:
        """Write a key. With `None`, its session and lock index stay unchanged."""
        old = self._entries.get(key)
        created = index
        if old is not None:
            created = old.create_index
            session = old.session if session is None else session
            lock_index = old.lock_index if lock_index is None else lock_index
            if (value, flags, session) == (old.value, old.flags, old.session):
                return
        elif lock_index is None:
            lock_index = self._past_lock(key)
        self._set(KeyValue(key, value, flags, created, index, lock_index or 0, session or ""))

    def next_lock(self, key: str) -> int:
        """Return the lock index of the next holder: higher than any that the key ever had."""
        old = self._entries.get(key)
        last = self._past_lock(key) if old is None else old.lock_index
        return (last or self.swept_lock) + 1

    def delete(self, command: DeleteKey) -> Reason | None:
        """Delete a key, or all keys under a prefix."""
        if command.recurse:
            low, high = self._range(command.key)
            gone = self._order[low:high]
            del self._order[low:high]
            for key in gone:
                self._forget(key)
            return None
        old = self._entries.get(command.key)
        if old is None:
            return None
        if refused := conflict(command.cas, old, "key %r", old.key):
            return refused
        self.remove(command.key)
        return None

    def remove(self, key: str) -> None:
        """Delete a key that is there."""
        del self._order[bisect_left(self._order, key)]
        self._forget(key)

    # Commit and rollback.

    def commit(self, index: int, stamp: int) -> dict[str, KeyValue | None]:
        """Commit the current entry: return the keys that it touched, as they were before it."""
        before = self._before
        if before:
            self._before = {}
            for key, old in before.items():
                lock = self._gone.get(key, 0)
                if key in self._entries:
                    self._tombstones.pop(key, None)
                elif old is not None or lock:
                    self._tombstones.pop(key, None)  # the newest is the last
                    self._tombstones[key] = Tombstone(index, stamp, lock)
                else:
                    continue  # it was created and deleted in this entry
                self._remember(key, index)
            self._gone.clear()
        self._sweep(stamp)
        return before

    def rollback(self) -> None:
        """Undo the current entry."""
        before, self._before = self._before, {}
        many = len(before) > MANY
        for key, old in before.items():
            if key in self._entries:
                self._forget(key)
                if not many:
                    del self._order[bisect_left(self._order, key)]
            if old is not None:
                self._enter(old)
                if not many:
                    insort(self._order, key)
        if many:
            self._order = sorted(self._entries)
        self._before.clear()
        self._gone.clear()

    # Reads.

    def get(self, key: str) -> KeyValue | None:
        """Return a key with its value."""
        return self._entries.get(key)

    def index(self, key: str) -> int:
        """Return the index of the key's last change, deletion included."""
        entry = self._entries.get(key)
        if entry is not None:
            return entry.modify_index
        tombstone = self._tombstones.get(key)
        return self.swept_index if tombstone is None else tombstone.index

    def keys(self, prefix: str) -> tuple[str, ...]:
        """Return the keys under a prefix, sorted."""
        low, high = self._range(prefix)
        return tuple(self._order[low:high])

    def items(self, prefix: str) -> tuple[KeyValue, ...]:
        """Return the keys under a prefix with their values, sorted."""
        return tuple(map(self._entries.__getitem__, self.keys(prefix)))

    def prefix_index(self, prefix: str) -> int:
        """Return the index of the last change under a prefix, deletions included."""
        for key in reversed(self._recent):
            if key.startswith(prefix):
                return max(self.swept_index, self._recent[key])
        indexes = [entry.modify_index for entry in self.items(prefix)]
        indexes += [one.index for key, one in self._tombstones.items() if key.startswith(prefix)]
        return max(self.swept_index, *indexes) if indexes else self.swept_index

    def held(self, session: str) -> tuple[str, ...]:
        """Return the keys that a session holds, sorted."""
        return self._held.of(session)

    def update(self, prefix: str, after: int | None, index: int) -> KeyDelta:
        """Return the changes under a prefix after an index, or all keys if some are forgotten.

        Args:
            prefix: which keys.
            after: the index up to which the reader has the changes; `None`: it has none.
            index: that of the last entry applied, and so of the result.

        """
        if after is None or after < max(self.swept_index, self._recent_from):
            return KeyDelta(after or 0, index, prefix, self.items(prefix), whole=True)
        changed, deleted = [], []
        for key in reversed(self._recent):
            if self._recent[key] <= after:
                break
            if key.startswith(prefix):
                entry = self._entries.get(key)
                if entry is None:
                    deleted.append((key, self._recent[key]))
                else:
                    changed.append(entry)
        return KeyDelta(
            after, max(after, index), prefix, tuple(reversed(changed)), tuple(reversed(deleted))
        )

    # Snapshots.

    def image(self) -> KeysImage:
        """Return the content of this table in canonical order."""
        tombstones = tuple(self._tombstones.items())
        return KeysImage(self.items(""), tombstones, self.swept_index, self.swept_lock)

    @classmethod
    def from_image(cls, image: KeysImage) -> KeyTable:
        """Return the table with this content."""
        table = cls(image.swept_index, image.swept_lock, tombstones=dict(image.tombstones))
        for entry in image.entries:
            table._enter(entry)
        table._order = sorted(table._entries)
        table.last_index = table._recent_from = table.prefix_index("")
        return table

    # The few ways in which the table changes.

    def _set(self, entry: KeyValue) -> None:
        old = self._entries.get(entry.key)
        self._before.setdefault(entry.key, old)
        if old is None:
            insort(self._order, entry.key)
        elif old.session and old.session != entry.session:
            self._held.discard(old.session, old.key)
        self._enter(entry)

    def _enter(self, entry: KeyValue) -> None:
        self._entries[entry.key] = entry
        if entry.session:
            self._held.add(entry.session, entry.key)

    def _forget(self, key: str) -> None:
        old = self._entries.pop(key)
        self._before.setdefault(key, old)
        self._gone[key] = old.lock_index
        if old.session:
            self._held.discard(old.session, old.key)

    def _remember(self, key: str, index: int) -> None:
        """Note the last change of a key."""
        self.last_index = index
        self._recent.pop(key, None)
        self._recent[key] = index
        if len(self._recent) > RECENT_MAX:
            oldest = next(iter(self._recent))
            self._recent_from = self._recent.pop(oldest)

    def _past_lock(self, key: str) -> int:
        """Return the lock index that an absent key had, as far as it is remembered."""
        tombstone = self._tombstones.get(key)
        return self._gone.get(key, 0 if tombstone is None else tombstone.lock_index)

    def _sweep(self, stamp: int) -> None:
        while self._tombstones:
            oldest = next(iter(self._tombstones))
            tombstone = self._tombstones[oldest]
            if len(self._tombstones) <= TOMBSTONES_MAX and stamp - tombstone.stamp < TOMBSTONE_MS:
                return
            del self._tombstones[oldest]
            self.swept_index = tombstone.index
            self.swept_lock = max(self.swept_lock, tombstone.lock_index)

    def _range(self, prefix: str) -> tuple[int, int]:
        """Return where the keys under a prefix begin and end in the order."""
        low = bisect_left(self._order, prefix)
        # Cut to the length of the prefix, sorted strings stay sorted.
        high = bisect_left(self._order, True, lo=low, key=lambda key: key[: len(prefix)] != prefix)
        return low, high
