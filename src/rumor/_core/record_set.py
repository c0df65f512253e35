"""The key-value records that one process publishes, and the messages that update a copy of them.

Only the owner writes its records, and it increments one version with each change, as in Scuttlebutt
(van Renesse et al.: "Efficient Reconciliation and Flow Control for Anti-Entropy Protocols", 2008).

A copy always matches some past state of the owner. Individual changes are applied in order, without
gaps. A delta is applied atomically and lists every key that still exists. Deletions therefore need
no tombstones, and no partition, however long, can resurrect a deleted key.
"""

from __future__ import annotations

from typing import TypeAlias

from attrs import define, field, frozen

from rumor._config import RECORDS_BYTES_CEILING

KEY_BYTES_MAX = 512
"""Limit for the key of a record."""

OVERHEAD_BYTES = 16
"""Counted for each record, in addition to its key and its value."""

WINDOW = 32
"""Changes of one member that are kept while they wait for an earlier one, or to be sent."""

Changed: TypeAlias = list[tuple[str, bytes | None]]
"""Keys with their new values; ``None``: deleted."""


@frozen
class RecordVersion:
    """The version of a member's records that the sender holds."""

    name: str
    run_id: int
    version: int


@frozen
class RecordChange:
    """The change that led to this version; a `value` of ``None`` deletes the key."""

    name: str
    run_id: int
    version: int
    key: str
    value: bytes | None


@frozen
class RecordDelta:
    """All changes after `base` up to `version`."""

    name: str
    run_id: int
    version: int
    base: int
    entries: tuple[tuple[str, int, bytes | None], ...]
    """Each existing key with the version of its last change, and its value if that is after
    `base`."""


def record_size(key: str, value: bytes | None) -> int:
    """Return the bytes that a record counts towards the limit of its member."""
    return 0 if value is None else len(key.encode()) + len(value) + OVERHEAD_BYTES


@define
class RecordSet:
    """The records published by one process: either the original or a copy."""

    name: str
    run_id: int
    version: int = 0
    entries: dict[str, tuple[int, bytes]] = field(factory=dict)
    """Maps each key to ``(version of its last change, value)``."""
    size: int = 0
    early: dict[int, RecordChange] = field(factory=dict)
    """Changes that arrived before their predecessors, by version."""

    @property
    def stamp(self) -> RecordVersion:
        """The version of this copy, as it is sent."""
        return RecordVersion(self.name, self.run_id, self.version)

    def size_with(self, key: str, value: bytes | None) -> int:
        """Return the total size in bytes that the records would have after a change."""
        return self.size + record_size(key, value) - record_size(key, self.get(key))

    def get(self, key: str) -> bytes | None:
        """Return the value of a key, or ``None``."""
        entry = self.entries.get(key)
        return None if entry is None else entry[1]

    def add(self, change: RecordChange) -> bool:
        """Buffer a change for :meth:`advance`; return false if it is known or too far ahead."""
        if change.version in self.early or not 0 < change.version - self.version <= WINDOW:
            return False
        self.early[change.version] = change
        return True

    def advance(self) -> Changed:
        """Apply the changes that follow this version without a gap."""
        changed: Changed = []
        while (change := self.early.pop(self.version + 1, None)) is not None:
            size = self.size_with(change.key, change.value)
            if size > RECORDS_BYTES_CEILING:
                break  # no correct member sends it
            self.version = change.version
            self.size = size
            if change.value is None:
                self.entries.pop(change.key, None)
            else:
                self.entries[change.key] = change.version, change.value
            changed.append((change.key, change.value))
        return changed

    def delta(self, base: int) -> RecordDelta:
        """Return the delta that brings a copy at version `base` up to date."""
        entries = [
            (key, version, value if version > base else None)
            for key, (version, value) in self.entries.items()
        ]
        return RecordDelta(self.name, self.run_id, self.version, base, tuple(entries))

    def merge(self, delta: RecordDelta) -> Changed:
        """Apply a delta, unless it is old, leaves a gap, or exceeds the limit."""
        if not delta.base <= self.version < delta.version:
            return []
        entries = {
            key: (version, value)
            for key, version, sent in delta.entries
            if (value := self.get(key) if sent is None else sent) is not None
        }
        size = sum(record_size(key, value) for key, (_, value) in entries.items())
        if size > RECORDS_BYTES_CEILING:
            return []
        changed: Changed = [(key, None) for key in self.entries if key not in entries]
        changed += [(key, value) for key, (_, value) in entries.items() if value != self.get(key)]
        self.version = delta.version
        self.entries = entries
        self.size = size
        self.early = {at: change for at, change in self.early.items() if at > delta.version}
        return changed
