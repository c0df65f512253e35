"""Weighs the cost of replaying the log against that of a snapshot.

This decides when a snapshot is due, and how much of the log before it is worth keeping.

The core limits only the size of the log, because it cannot measure how long commands take. This
module measures that with trio's clock. In a simulation that clock stands still during computations,
so the simulation stays deterministic.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from quorum._core.events import SnapshotRequested
from quorum._core.messages import Index
from quorum._trio.inbox import Inbox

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

INSTALL_SECONDS_MIN: Final = 0.25
INSTALL_BYTES_PER_SECOND: Final = 16 << 20
"""A follower is assumed to install a snapshot in the time that taking it needed, plus this fixed
time, plus the transfer at this rate. Both are pessimistic, so entries win a close decision.
"""

SAMPLE_SECONDS: Final = 0.02
SAMPLES_MAX: Final = 50_000
"""The resolution and the maximum length of the history of replay costs."""


class SnapshotSchedule:
    """Compares the cost of the log with that of a snapshot, for one server."""

    def __init__(self, inbox: Inbox, stagger_rank: Callable[[], int]) -> None:
        """`stagger_rank` returns how many servers take their snapshots before this one."""
        self._inbox, self._stagger_rank = inbox, stagger_rank
        self._replay_seconds = 0.0
        self._snapshot_seconds = 0.0
        self._started_at: float | None = None
        """The time at which the snapshot under way was begun."""
        self._is_requested = False
        self._due = trio.Event()
        self._samples: deque[tuple[Index, float]] = deque(maxlen=SAMPLES_MAX)
        """The last index and the replay seconds of consecutive stretches of the log."""
        self._unsampled_seconds = 0.0
        self._tail_start: Index = 0

    def applied(self, last: Index, entries: int, seconds: float) -> None:
        """Count the entries up to `last`, which a restart or a follower would have to replay."""
        seconds += entries * ENTRY_SECONDS
        self._replay_seconds += seconds
        self._unsampled_seconds += seconds
        if self._unsampled_seconds >= SAMPLE_SECONDS:
            self._samples.append((last, self._unsampled_seconds))
            self._unsampled_seconds = 0.0
        if self._is_due():
            self._due.set()

    def begun(self) -> None:
        """Note that a snapshot of all applied entries is being taken, for whatever reason."""
        self._replay_seconds, self._started_at = 0.0, trio.current_time()

    def ended(self, *, is_saved: bool) -> None:
        """Note that the snapshot has finished. If it was not saved, the core retries it."""
        if is_saved and self._started_at is not None:
            self._snapshot_seconds = trio.current_time() - self._started_at
        self._started_at, self._is_requested = None, False
        # Enough entries came during the snapshot, and no more may follow.
        if is_saved and self._is_due():
            self._due.set()

    def restored(self, seconds: float) -> None:
        """Note a restore. Its duration is the estimate for the next snapshot."""
        self._replay_seconds, self._snapshot_seconds = 0.0, seconds
        self._samples.clear()

    def choose_tail(self, index: Index, size: int) -> Index:
        """Return the `Compacted.tail_start` for the snapshot that has just been saved at `index`.

        `size` is the number of bytes that a follower would receive. Older costs are forgotten.
        """
        budget = INSTALL_SECONDS_MIN + self._snapshot_seconds + size / INSTALL_BYTES_PER_SECOND
        cost = sum(seconds for last, seconds in self._samples if last <= index)
        while cost > budget:
            last, seconds = self._samples.popleft()
            self._tail_start, cost = last + 1, cost - seconds
        return self._tail_start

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
