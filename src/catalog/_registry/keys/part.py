"""Keys with values, and the locks that sessions hold on them.

**Indexes.** Readers wait for the index of a key or of a prefix to increase, so a deletion must
advance an index as well: it leaves a *tombstone*. When there are too many, the older half is swept
away, and the highest index among them is the minimum of all absent keys and all prefixes from then
on. Unlike in Consul, an index therefore never decreases, at the cost of one spurious wake-up.

**Locks.** Any session can acquire a key without a holder. This increases the key's lock index,
which is part of the fencing token. Tombstones keep the lock index too, and a sweep keeps the
highest. A recreated key thus continues the count, and no token is ever reused.

**Lock delays.** When a session is invalidated without a release, its owner may not know that it has
lost its locks, so no session can acquire them until the lock delay expires (Chubby, Burrows 2006,
section 2.4). Consul loses this delay with a restart or a new leader; here it is replicated.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define, frozen

import quorum
from catalog._cluster.callers import READ, WRITE, Need, needs
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import Reply, announce, check_cas, now, reply
from catalog._registry.indexes import index_of, note_change
from catalog._registry.keys.values import KeyValue, check_deletion, check_key, check_write
from catalog._registry.sessions.part import require_session
from catalog._registry.sessions.values import Behaviour, SessionRecord
from catalog._registry.timers import Timers
from catalog.errors import Refused
from quorum.batteries import Table

# The codes of refusals.
UNKNOWN_KEY: Final = "unknown key"
"""The key does not exist."""
LOCKED: Final = "locked"
"""Another session holds the key."""
LOCK_DELAYED: Final = "lock delayed"
"""The previous holder's lock delay has not expired."""
NOT_HOLDER: Final = "not the holder"
"""The session does not hold the key."""

TOMBSTONES_MAX: Final = 4096  # part of the replicated behaviour: it must not change
"""More tombstones would mean fewer spurious wake-ups, and slower lists."""

ANY_KEY: Final = "keys"
"""The topic of all changes of keys."""
NO_SESSION: Final = ""
"""The holder of a key that is not locked."""

# The keys of `Keys.floors`.
SWEPT: Final = "swept"
"""Stands for the tombstones that were swept away."""
LOST: Final = "lost"
"""Stands for the history that a recovery has lost."""


@frozen
class Tombstone:
    """The indexes left by a deleted key, or the maximum over many deleted keys."""

    index: int = 0
    """The index of the deletion."""
    lock_index: int = 0


@define
class Keys(quorum.lowlevel.Expiring):
    """The registry part for the key-value store. Locks require the `sessions` part."""

    entries: Table[str, KeyValue] = Factory(Table)
    tombstones: Table[str, Tombstone] = Factory(Table)
    floors: Table[str, Tombstone] = Factory(Table)
    """The highest indexes of the history that is no longer stored; see `SWEPT` and `LOST`."""
    delays: Timers = Factory(Timers)

    @needs(lambda _self, key: Need("key", READ, key))
    def get(self, key: str) -> Reply[KeyValue | None]:
        """Return a key with its value. Writes to other keys do not advance the index.

        The reply's value is `None` if the key does not exist.
        """
        check_key(key)
        if (entry := self.entries.get(key)) is not None:
            return reply(entry, entry.modify_index)
        # Without a tombstone, the key may have had one that was swept away.
        tombstone = self.tombstones.get(key) or self._floor(SWEPT)
        return reply(None, tombstone.index)

    @needs()
    def items(self, prefix: str = "") -> Reply[tuple[KeyValue, ...]]:
        """Return the keys that start with a prefix, with their values, sorted.

        If no key matches, a change to any key wakes a blocked reader. Consul's clients poll several
        prefixes in turn, and would see changes late if an empty prefix blocked until its timeout.
        """
        entries, index = self._scan_prefix(prefix)
        if not entries:
            index = max(index, index_of(ANY_KEY))
        return reply(entries, index)

    @needs()
    def names(self, prefix: str = "", separator: str = "") -> Reply[tuple[str, ...]]:
        """Return the keys that start with a prefix, sorted and without their values.

        With `separator`, keys are cut at the first separator after the prefix, and deduplicated.
        """
        items = self.items(prefix)
        names = [entry.key for entry in items.value]
        if separator:
            shortened = (_cut_at_separator(name, prefix, separator) for name in names)
            names = list(dict.fromkeys(shortened))
        return Reply(tuple(names), items.index, filtered=items.filtered)

    @needs(lambda _self, prefix: Need("key", READ, prefix, below=True))
    def tree(self, prefix: str) -> Reply[tuple[KeyValue, ...]]:
        """Return the keys under a prefix for a subscriber, which must be allowed to read them all.

        Unlike in `items`, changes to other keys do not advance the index, even if no key matches.
        """
        entries, index = self._scan_prefix(prefix)
        return reply(entries, index)

    @needs(lambda _self, key: Need("key", WRITE, key))
    def is_delayed(self, key: str) -> bool:
        """Return true during the lock delay of a key."""
        return key in self.delays.by_name

    @needs(lambda _self, key: Need("key", WRITE, key))
    @quorum.command
    def put(self, key: str, value: bytes, flags: int = 0, cas: int | None = None) -> int:
        """Write a key without changing its lock holder. Return the log index.

        Raises `Refused` unless `cas` is `None`, the key's modify index, or 0 for a missing key.
        """
        check_write(key, value, flags, cas)
        old = self.entries.get(key)
        check_cas(cas, old, "key %r", key)
        holder = NO_SESSION if old is None else old.session
        self._write(key, value, flags, holder)
        return now().index

    @needs(lambda _self, key, recurse: Need("key", WRITE, key, below=recurse))
    @quorum.command
    def delete(self, key: str, cas: int | None = None, *, recurse: bool = False) -> int:
        """Delete a key, or with `recurse` all keys that start with it. Return the log index.

        A missing key is not an error, even with `cas`. Raises `Refused` if the key exists, and
        `cas` is neither `None` nor its modify index.
        """
        check_deletion(key, cas, recurse=recurse)
        if recurse:
            entries = self.entries.starting_with(key).values()
            self._remove(list(entries))
        elif (old := self.entries.get(key)) is not None:
            check_cas(cas, old, "key %r", key)
            self._remove([old])
        return now().index

    @needs(lambda _self, key: Need("key", WRITE, key))
    @quorum.command
    def acquire(self, key: str, value: bytes, session: str, flags: int = 0) -> KeyValue:
        """Lock and write a key unless another session holds it.

        Returns the new entry without its value, which the caller already has.

        Raises:
            Refused: the session does not exist, another session holds the key, or the key's lock
                delay has not expired.

        """
        check_write(key, value, flags)
        require_session(session)
        old = self.entries.get(key)
        is_holder = old is not None and old.session == session
        if not is_holder:
            self._require_free(key, old)
        new = self._write(key, value, flags, session)
        return evolve_unchecked(new, value=b"")

    @needs(lambda _self, key: Need("key", WRITE, key))
    @quorum.command
    def release(self, key: str, value: bytes, session: str, flags: int = 0) -> int:
        """Write a key, release it without a lock delay, and return the log index.

        Raises `Refused` unless the session holds the key.
        """
        check_write(key, value, flags)
        require_holder(key, self.entries.get(key), session)
        self._write(key, value, flags, NO_SESSION)
        return now().index

    def next_expiry(self) -> float | None:
        """See `quorum.lowlevel.Expiring.next_expiry`."""
        return self.delays.earliest()

    def _expire(self, now: float) -> None:  # noqa: ARG002 - the timers know it
        self.delays.take_due()  # removing a lock delay is all that it takes to end it

    def _on_session_ended(self, session: SessionRecord) -> None:
        """Release or delete the session's keys, and start their lock delays."""
        locked_entries = list(self.entries.where("session", session.id).values())
        for entry in locked_entries:
            if session.lock_delay:
                self.delays.start(entry.key, session.lock_delay)
            if session.behaviour is Behaviour.RELEASE:
                self._write(entry.key, entry.value, entry.flags, NO_SESSION)
        if session.behaviour is Behaviour.DELETE:
            self._remove(locked_entries)

    def _after_recovery(self, at: quorum.Moment) -> None:
        """Advance lock indexes past any that the former cluster issued after its backup."""
        self.floors.put(LOST, Tombstone(index=at.index, lock_index=at.index))

    def _scan_prefix(self, prefix: str) -> tuple[tuple[KeyValue, ...], int]:
        """Return the keys under a prefix, and the index of the last change there."""
        entries = tuple(self.entries.starting_with(prefix).values())
        deletions = (self._floor(SWEPT), *self.tombstones.starting_with(prefix).values())
        indexes = [entry.modify_index for entry in entries]
        indexes += [tombstone.index for tombstone in deletions]
        return entries, max(indexes)

    def _floor(self, name: str) -> Tombstone:
        """Return the highest indexes of the `SWEPT` or `LOST` history; zeros if there is none."""
        return self.floors.get(name) or Tombstone()

    def _require_free(self, key: str, entry: KeyValue | None) -> None:
        """Raise `Refused` if a session holds the key, or if its lock delay has not expired."""
        if entry is not None and entry.session:
            raise Refused(
                f"key {key!r} is held by session {entry.session!r}: wait until it changes, then "
                f"try again",
                LOCKED,
            )
        delay = self.delays.by_name.get(key)
        if delay is not None and delay.due > now().time:
            milliseconds_left = 1000 * (delay.due - now().time)
            raise Refused(
                f"the session that held key {key!r} ended, and its lock-delay lasts for another "
                f"{milliseconds_left:.0f} ms: try again then",
                LOCK_DELAYED,
            )

    def _write(self, key: str, value: bytes, flags: int, session: str) -> KeyValue:
        """Write a key unless that changes nothing, and return its entry.

        `session` is the key's holder from now on. A new holder gets a new lock index.
        """
        index = now().index
        old = self.entries.get(key)
        if old is not None and (value, flags, session) == (old.value, old.flags, old.session):
            return old
        if old is None:
            tombstone = self.tombstones.pop(key)  # a recreated key continues its lock index
            create_index = index
            lock_index = 0 if tombstone is None else tombstone.lock_index
            old_session = NO_SESSION
        else:
            create_index = old.create_index
            lock_index = old.lock_index
            old_session = old.session
        has_new_holder = session not in (NO_SESSION, old_session)
        if has_new_holder:
            lock_index = self._next_lock_index(lock_index)
        new = KeyValue(key, value, flags, create_index, index, lock_index, session)
        self.entries.put(key, new)
        if session != old_session:
            announce("holder_changed", key, old_session, session)
        note_change(ANY_KEY)
        return new

    def _next_lock_index(self, lock_index: int) -> int:
        """Return a lock index above any that a key may have had, even in forgotten history.

        `lock_index` is the key's last known one, or 0 if there is none.
        """
        if lock_index == 0:  # a swept tombstone may have had a higher one
            lock_index = self._floor(SWEPT).lock_index
        highest_lost = self._floor(LOST).lock_index
        return max(lock_index, highest_lost) + 1

    def _remove(self, entries: list[KeyValue]) -> None:
        """Delete keys, and leave their tombstones."""
        for entry in reversed(entries):  # a sorted list shrinks fastest from its end
            self.entries.pop(entry.key)
            if entry.session:
                announce("holder_changed", entry.key, entry.session, NO_SESSION)
        new_tombstones = {entry.key: Tombstone(now().index, entry.lock_index) for entry in entries}
        if len(self.tombstones) + len(new_tombstones) > TOMBSTONES_MAX:
            self._sweep_tombstones(new_tombstones)
        for key, tombstone in new_tombstones.items():
            self.tombstones.put(key, tombstone)
        if entries:
            note_change(ANY_KEY)

    def _sweep_tombstones(self, new: dict[str, Tombstone]) -> None:
        """Remove the oldest tombstones from the table and from `new`, and raise the `SWEPT` floor.

        `new` holds the tombstones that are about to be stored, and is modified in place. The higher
        floor wakes the readers of prefixes and of absent keys.
        """
        tombstones = self.tombstones.scan() | new
        oldest_first = sorted(tombstones, key=lambda key: tombstones[key].index)
        number_to_keep = TOMBSTONES_MAX // 2
        swept_keys = oldest_first[:-number_to_keep]
        for key in swept_keys:
            if key in new:
                del new[key]
            else:
                self.tombstones.pop(key)
        self._raise_swept_floor([tombstones[key] for key in swept_keys])

    def _raise_swept_floor(self, swept: list[Tombstone]) -> None:
        """Raise the `SWEPT` floor to the highest indexes among these tombstones."""
        tombstones = [self._floor(SWEPT), *swept]
        index = max(tombstone.index for tombstone in tombstones)
        lock_index = max(tombstone.lock_index for tombstone in tombstones)
        self.floors.put(SWEPT, Tombstone(index, lock_index))


def _cut_at_separator(key: str, prefix: str, separator: str) -> str:
    """Return a key up to and including the first separator after the prefix, if there is one."""
    segment, found_separator, _ = key.removeprefix(prefix).partition(separator)
    return prefix + segment + found_separator


def require_holder(key: str, entry: KeyValue | None, session: str) -> KeyValue:
    """Return the entry of a key; raise `Refused` unless this session holds it."""
    if entry is None or entry.session == NO_SESSION or entry.session != session:
        raise Refused(f"key {key!r} is not held by session {session!r}", NOT_HOLDER)
    return entry
