"""Decides when a snapshot is due, by weighing its cost against that of replaying the log.

The core limits only the size of the log, because it cannot measure how long commands take. This
module measures that with trio's clock. In a simulation that clock stands still during computations,
so the simulation stays deterministic.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from quorum._core.events import SnapshotRequested
from quorum._server.inbox import Inbox

REPLAY_SECONDS_MIN: Final = 1.0
SNAPSHOT_COST_FACTOR: Final = 2
"""A snapshot is due when applying the entries since the last one has taken both this many seconds,
and this many times as long as a snapshot.

That limits both the time of a restart and the share of time that is spent on snapshots.
"""

ENTRY_SECONDS: Final = 10e-6
"""A fixed cost that is added for each entry, because a restart must also read and hold it."""

STAGGER_SECONDS_MIN: Final = 0.25
"""The shortest turn. A snapshot is due on all servers at about the same time, so they take turns.

A server waits one turn for each server before it. A turn lasts as long as the waiting server's own
last snapshot took.
"""


class SnapshotSchedule:
    """Compares the cost of the log with that of a snapshot, for one server."""

    def __init__(self, inbox: Inbox, stagger_rank: Callable[[], int]) -> None:
        """`stagger_rank` returns how many servers take their snapshots before this one."""
        self._inbox = inbox
        self._stagger_rank = stagger_rank
        self._replay_seconds = 0.0
        self._snapshot_seconds = 0.0
        self._started_at: float | None = None
        """The time at which the snapshot under way was begun."""
        self._is_requested = False
        self._due = trio.Event()

    def applied(self, entries: int, seconds: float) -> None:
        """Count entries that a restart would have to replay."""
        self._replay_seconds += seconds + entries * ENTRY_SECONDS
        if self._is_due():
            self._due.set()

    def begun(self) -> None:
        """Note that a snapshot of all applied entries is being taken, for whatever reason."""
        self._replay_seconds = 0.0
        self._started_at = trio.current_time()

    def ended(self, *, is_saved: bool) -> None:
        """Note that the snapshot has finished. If it was not saved, the core retries it."""
        if is_saved and self._started_at is not None:
            self._snapshot_seconds = trio.current_time() - self._started_at
        self._started_at = None
        self._is_requested = False
        # Enough entries came during the snapshot, and no more may follow.
        if is_saved and self._is_due():
            self._due.set()

    def restored(self, seconds: float) -> None:
        """Note a restore. Its duration is the estimate for the next snapshot."""
        self._replay_seconds = 0.0
        self._snapshot_seconds = seconds

    async def run(self) -> None:
        """Request each snapshot when it is this server's turn, until cancelled."""
        while True:
            await self._due.wait()
            await trio.sleep(
                self._stagger_rank() * max(STAGGER_SECONDS_MIN, self._snapshot_seconds)
            )
            if self._is_due():
                self._is_requested = True
                self._inbox.put(SnapshotRequested())
            self._due = trio.Event()

    def _is_due(self) -> bool:
        limit = max(REPLAY_SECONDS_MIN, SNAPSHOT_COST_FACTOR * self._snapshot_seconds)
        is_in_progress = self._is_requested or self._started_at is not None
        return self._replay_seconds >= limit and not is_in_progress
