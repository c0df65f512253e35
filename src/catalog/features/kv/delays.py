"""Lock-delays, and what happens to the keys of a session that ends.

When a session ends without a release, its owner may not know that it has lost its locks. So no
session can acquire them until the lock-delay is over (Chubby, Burrows 2006, section 2.4). Consul
keeps this delay in each server's memory, where a restart or a new leader loses it. Here it is part
of the state, and measured by the clock of the log, so it is the same on all replicas.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final, Self

from catalog.features.kv.table import KEY_TABLE
from catalog.features.sessions.table import SESSION_TABLE
from catalog.features.sessions.values import Behaviour, SessionRecord
from catalog.store.content import BaseTable, Content

if TYPE_CHECKING:
    from catalog.store.content import Store


class LockDelays(Content[int]):
    """The lock-delays that are not over."""

    head_type = tuple[tuple[str, int], ...]

    def __init__(self, db: Store, table: BaseTable[int, Any]) -> None:
        super().__init__(db, table)
        self._ends: dict[str, int] = {}
        """The end of each key's lock-delay, in ms by the clock of the log."""
        self._heap: list[tuple[int, str]] = []
        """The same, with the earliest first. Entries that differ from `_ends` are obsolete."""

    def remaining_ms(self, key: str) -> int:
        """Return the time for which a key cannot be acquired; 0 if it can."""
        return max(0, self._ends.get(key, 0) - self.db.clock)

    def begin(self, key: str, delay_ms: int) -> None:
        """Begin the lock-delay of a key."""
        end = self.db.clock + delay_ms
        self.record(key, self._ends.get(key), end)
        self._set(key, end)

    def undo(self, key: str, old: int | None, _new: int) -> None:
        """See `Content.undo`."""
        if old is None:
            del self._ends[key]
        else:
            self._ends[key] = old

    def expire(self) -> None:
        """Remove the delays that are over."""
        while self._heap and self._heap[0][0] <= self.db.clock:
            end, key = heappop(self._heap)
            if self._ends.get(key) == end:
                del self._ends[key]

    def snapshot(self) -> tuple[tuple[tuple[str, int], ...], Iterable[Any]]:
        """See `Content.snapshot`."""
        return tuple(sorted(self._ends.items())), ()

    def restore_head(self, head: tuple[tuple[str, int], ...]) -> None:
        """See `Content.restore_head`."""
        for key, end in head:
            self._set(key, end)

    def rebase(self, _previous: Self, shift_ms: int) -> Self:
        """Let each delay last for the time that remained when the snapshot was taken."""
        self._heap.clear()
        for key, end in self._ends.items():
            self._set(key, end + shift_ms)
        return self

    def _set(self, key: str, end: int) -> None:
        self._ends[key] = end
        heappush(self._heap, (end, key))


LOCK_DELAYS: Final = BaseTable("lock-delays", int, "", LockDelays)


@LOCK_DELAYS.on_change_of(SESSION_TABLE)
def _give_up_keys(db: Store, old: SessionRecord | None, new: SessionRecord | None) -> None:
    """Release or delete the keys of a session that has ended."""
    if old is None or new is not None:
        return
    keys, delay_ms = db[KEY_TABLE], round(old.lock_delay * 1000)
    for key in keys.held(old.id):
        if delay_ms:
            db[LOCK_DELAYS].begin(key, delay_ms)
        entry = keys.get(key)
        if old.behaviour is Behaviour.DELETE or entry is None:
            keys.remove(key)
        else:
            keys.write(key, entry.value, entry.flags, session="")
