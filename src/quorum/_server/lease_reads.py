"""Lease reads that bypass the core (see `quorum._core.lease`).

The core reports when its lease expires, and at which index the state machine can be read
immediately. That answer stays valid until the core's next step, so it is cached here. A caller that
reads in a loop and never suspends would starve all other tasks, so there is a budget for such
reads. When the budget is spent, reads go through the core, which suspends their callers.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import trio

from quorum._core.messages import Index
from quorum._core.raft import Raft

READS_MAX = 8192
SECONDS_MAX = 0.005
"""The budget between two steps of the core. The time counts from the first read."""


class LeaseReads:
    """Answers lease reads between two steps of one core."""

    def __init__(self, core: Raft) -> None:
        self._core = core
        self._clock = trio.lowlevel.current_clock()
        self._index: Index = 0
        self._valid_until = -inf
        self._read_count = 0
        self._closed = False
        self.publish: Callable[[float], None] | None = None
        """See `Server.publish_lease`."""

    def read(self) -> Index | None:
        """Return the read's index, or None if the read must go through the core."""
        now = self._clock.current_time()
        if self._read_count == 0 and not self._closed:
            self._index, lease_end = self._core.leased_index()
            self._valid_until = min(lease_end, now + SECONDS_MAX)
        self._read_count += 1
        return self._index if now < self._valid_until and self._read_count <= READS_MAX else None

    def after_step(self) -> None:
        """Discard the cached answer, renew the budget and publish the lease, after each step."""
        self._read_count = 0
        if self.publish is not None:
            self.publish(self._core.leased_index()[1])

    def close(self) -> None:
        """Stop serving reads, because the server is shutting down."""
        self._closed = True
        self._valid_until = -inf
        publish, self.publish = self.publish, None
        if publish is not None:
            publish(-inf)
