"""The argument of a scheduled job, and the status of a job and its runs.

Task queues and caches pickle these values by their module path, so this module must not move.
"""

from __future__ import annotations

from datetime import datetime
from typing import Literal

from attrs import field, frozen

from quorum.batteries._lock import Token


@frozen
class Run:
    """The argument passed to a scheduled job. Unit tests can construct one: `job(Run(due))`."""

    due: datetime
    """The run's scheduled time, with the UTC offset of the schedule's time zone.

    It is the same for every attempt, so it can serve as an idempotency key.
    """
    token: Token = field(factory=lambda: Token(1))
    """The fencing token, which increases with each attempt."""
    attempt: int = 1
    """The attempt number, starting at 1.

    An earlier attempt may have done some or all of the work before it failed or was stopped.
    """


@frozen
class RunStatus:
    """One run of a scheduled job. All times are in UTC."""

    due: datetime
    attempt: int
    """The attempt number for this due time; above 1 if earlier attempts failed or were stopped."""
    copy: str
    """The process that executed the run, as `machine/process ID`."""
    token: int
    began: datetime
    ended: datetime | None = None
    outcome: Literal["running", "succeeded", "failed"] = "running"
    """The run's outcome. A run counts as running while it awaits another attempt."""
    error: str = ""
    """Why the attempt failed: an exception, a timeout, repeated interruptions, or an operator."""


@frozen
class JobStatus:
    """The status of one job, as returned by `Schedules.jobs`. All times are in UTC."""

    schedule: str
    next_due: datetime | None
    """The next due time; None once no process schedules the job, as after its removal."""
    last_run: RunStatus | None = None
    last_success: datetime | None = None
    """When the last successful run finished."""
    successes: int = 0
    failures: int = 0
