"""The rules for keys that sessions hold as locks.

Any session can acquire a key without a holder. This increases the key's lock index, which is part
of the fencing token. The holder can acquire the key again to change its value.

When a session ends without a release, its owner may not know that it has lost its locks. So no
session can acquire them until the lock-delay is over (Chubby, Burrows 2006, section 2.4). Consul
keeps this delay in each server's memory, where a restart or a new leader loses it. Here it is part
of the state, and measured by the clock of the log, so it is the same on all replicas.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush

from attrs import Factory, define

from catalog.features.kv.table import KeyTable
from catalog.features.sessions.table import SessionTable
from catalog.features.sessions.values import Behaviour, Session
from catalog.state.refusals import unknown_session
from catalog.state.rows import Rows
from catalog.values.commands import Acquire, Release
from catalog.values.results import Reason, Refusal


@define
class Locks:
    """The rules, and the lock-delays that are not over."""

    keys: KeyTable
    sessions: SessionTable
    _delays: Rows[str, int] = Factory(Rows)
    """The end of each key's lock-delay, in ms by the clock of the log."""
    _ends: list[tuple[int, str]] = Factory(list)
    """A heap of the same. Entries that differ from `_delays` are obsolete."""

    def acquire(self, command: Acquire, index: int, stamp: int) -> Reason | None:
        """Write a key and hold it."""
        key, session = command.key, command.session
        if self.sessions.get(session) is None:
            return unknown_session(session)
        old = self.keys.get(key)
        if old is not None and old.session == session:
            self.keys.write(key, command.value, command.flags, index)
            return None
        if old is not None and old.session:
            return Refusal.LOCKED, (
                f"key {key!r} is held by session {old.session!r}; it is unchanged: wait until it "
                f"changes, then try again"
            )
        until = self._delays.get(key) or 0
        if stamp < until:
            return Refusal.LOCK_DELAYED, (
                f"the session that held key {key!r} ended, and its lock-delay lasts for another "
                f"{until - stamp} ms; the key is unchanged: try again then"
            )
        lock = self.keys.next_lock(key)
        self.keys.write(key, command.value, command.flags, index, session=session, lock_index=lock)
        return None

    def release(self, command: Release, index: int) -> Reason | None:
        """Write a key and release it."""
        old = self.keys.get(command.key)
        if old is None or old.session != command.session:
            return Refusal.NOT_HOLDER, (
                f"key {command.key!r} is not held by session {command.session!r}; it is unchanged"
            )
        self.keys.write(command.key, command.value, command.flags, index, session="")
        return None

    def end(self, session_id: str, index: int, stamp: int) -> Session | None:
        """End a session, and release or delete its keys; return it, or `None` if unknown."""
        session = self.sessions.remove(session_id)
        if session is None:
            return None
        until = stamp + round(session.lock_delay * 1000)
        for key in self.keys.held(session_id):
            if until > stamp:
                self._delays.set(key, until)
                heappush(self._ends, (until, key))
            entry = self.keys.get(key)
            if session.behaviour is Behaviour.DELETE or entry is None:
                self.keys.remove(key)
            else:
                self.keys.write(key, entry.value, entry.flags, index, session="")
        return session

    def commit(self, stamp: int) -> None:
        """Commit the current entry, and remove the delays that are over."""
        while self._ends and self._ends[0][0] <= stamp:
            until, key = heappop(self._ends)
            if self._delays.get(key) == until:
                self._delays.delete(key)
        self._delays.commit()

    def rollback(self) -> None:
        """Undo the current entry."""
        self._delays.rollback()

    def image(self) -> tuple[tuple[str, int], ...]:
        """Return the delays that are not over, in canonical order."""
        found = ((key, self._delays.get(key) or 0) for key in sorted(self._delays))
        return tuple(found)

    @classmethod
    def from_image(
        cls, keys: KeyTable, sessions: SessionTable, image: tuple[tuple[str, int], ...]
    ) -> Locks:
        """Return the rules with these delays."""
        ends = [(until, key) for key, until in image]
        heapify(ends)
        return cls(keys, sessions, Rows(dict(image)), ends)
