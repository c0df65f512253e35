"""Applies backpressure when committed entries queue up for a slow state machine.

Above `unapplied_bytes_max`, a leader rejects commands and a follower drops messages that carry
entries. The leader retransmits the entries, or eventually sends a snapshot.
"""

from __future__ import annotations

from attrs import define

from quorum._core.log import Log
from quorum._core.messages import Index

ENTRY_BYTES = 64
"""Memory that an entry needs besides its payload."""


@define
class Backlog:
    """Measures the entries that are committed but not applied.

    It keeps a running total, so each entry is measured only when it is committed and when it is
    applied, however long the backlog is.
    """

    _applied: Index = 0
    _commit: Index = 0
    _payload_bytes: int = 0
    """The size of the entries after `_applied`, up to `_commit`."""

    def size(self, log: Log, applied: Index, commit: Index) -> int:
        """Return the memory of the entries after `applied`, up to `commit`."""
        if commit <= applied:
            return 0
        applied = max(applied, log.first - 1)  # the machine may be restoring a snapshot
        if self._applied < log.first - 1 or self._commit <= applied:
            self._applied = applied
            self._commit = applied
            self._payload_bytes = 0
        self._payload_bytes += log.size(self._commit + 1, commit + 1)
        self._payload_bytes -= log.size(self._applied + 1, applied + 1)
        self._applied = applied
        self._commit = commit
        return self._payload_bytes + ENTRY_BYTES * (commit - applied)
