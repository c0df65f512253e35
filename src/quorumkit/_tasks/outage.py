"""Rate-limits a retry loop's logging: the first failure, occasional reminders, and recovery."""

from __future__ import annotations

from typing import Final

REMINDER_SECONDS: Final = 300.0
"""The interval at which an ongoing outage is logged again."""

REASONS_MAX: Final = 4
"""The maximum number of distinct reasons logged per `REMINDER_SECONDS`."""


class Outage:
    """Tracks a retry loop's failures since its last success, and tells the loop when to log.

    Args:
        patience: seconds during which failures are expected, as in an election, and not logged.

    """

    def __init__(self, patience: float = 0.0) -> None:
        self._grace_seconds = patience
        self._started_at: float | None = None
        self._logged_at = 0.0
        self._reasons: set[str] = set()

    def failed(self, reason: str, now: float) -> bool:
        """Record a failure and return whether to log it."""
        if self._started_at is None:
            self._started_at = now
        if now - self._started_at < self._grace_seconds:
            return False
        if now - self._logged_at >= REMINDER_SECONDS:
            self._reasons.clear()
        if reason in self._reasons or len(self._reasons) >= REASONS_MAX:
            return False
        self._reasons.add(reason)
        self._logged_at = now
        return True

    def ended(self) -> bool:
        """Record a success. Return whether to log the recovery, because a failure was logged."""
        was_logged = bool(self._reasons)
        self._started_at = None
        self._reasons.clear()
        return was_logged
