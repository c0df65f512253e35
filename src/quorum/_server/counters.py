"""The driver's monitoring counters. They start at 0 and never decrease."""

from __future__ import annotations

from typing import Final

from attrs import define, field

from quorum._timing import Histogram
from quorum.errors import CommandFailed, QuorumError

CANCELLED: Final = BaseException()
"""The error that is recorded when an asyncio task or a thread cancels its call."""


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
    """How often this server has learned of a new leader, including the first one."""


@define
class CallMeter(Histogram):
    """A histogram of completed `do` or `read` calls, and their errors."""

    errors: dict[str, int] = field(factory=dict)
    """The number of errors by the name of their `QuorumError` class, or `Cancelled` or `Other`."""

    def record(self, seconds: float, error: BaseException | None = None) -> None:
        """Count a call with its duration, and with its error if it failed."""
        self.observe(seconds)
        if error is not None:
            name = _name_of(error)
            self.errors[name] = self.errors.get(name, 0) + 1


def _name_of(error: BaseException) -> str:
    if not isinstance(error, Exception):
        return "Cancelled"
    # Its actual class is named after the application's exception.
    if isinstance(error, CommandFailed):
        return "CommandFailed"
    return type(error).__name__ if isinstance(error, QuorumError) else "Other"
