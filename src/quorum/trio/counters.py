"""Counters of a server's driver, for monitoring. They start at 0 and never decrease."""

from __future__ import annotations

from attrs import define


@define
class Counters:
    """See `Server.counters`."""

    steps: int = 0
    """Calls of the core's `step`. Each call handles a batch of events."""
    messages_received: int = 0
    messages_sent: int = 0
    """Messages given to the link, which may drop them."""
    writes: int = 0
    """Writes given to the storage. Several may share one sync."""
    entries_written: int = 0
    entries_applied: int = 0
    snapshots_taken: int = 0
    snapshots_not_saved: int = 0
    """Failed attempts to save a snapshot of this server's machine; each is repeated."""
    snapshots_received: int = 0
    snapshots_sent: int = 0
    """Snapshots that a follower has confirmed."""
    snapshots_failed: int = 0
    """Transfers without a confirmation; each is repeated."""
    leader_changes: int = 0
    """Announcements of a different leader than before."""
