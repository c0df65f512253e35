"""The stored record of a scheduled job."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from attrs import define, evolve, field

from quorum.batteries._job_records import JobStatus, RunStatus
from quorum.batteries._scheduling.clock_vote import TOLERANCE_SECONDS, machine_of

PERIODS_MAX: Final = 16
"""The number of settled periods that a job keeps apart. All replicas must agree on it."""

FORGET_SECONDS: Final = 30 * 24 * 3600.0
"""A job without a worker for this long is deleted. All replicas must agree on this number."""


@define
class JobRecord:
    """The replicated state of one job."""

    status: JobStatus
    settled: list[tuple[datetime, datetime]] = field(factory=list)
    """Sorted periods, including both ends, whose due times must not be begun any more.

    The last due time alone would not do. If the only clock jumps a year ahead and is corrected, the
    job would wait for a year. With periods, it goes on where it was before the jump.
    """
    last_held: float = 0.0
    """The cluster time at which the job was last seen to have a worker."""
    revision: int = 0
    """Counts the changes. A worker's claim or plan is refused if it has read an older record."""
    planned_at: datetime | None = None
    """When the next due time was stored. If that is in the future, the clocks were set back."""
    workers: dict[str, str] = field(factory=dict)
    """The workers that schedule the job, with their schedules. The last worker's applies."""
    avoided: list[str] = field(factory=list)
    """The workers whose last attempt has not succeeded, or not yet. The latest comes last."""
    is_requested: bool = False
    """True from `Schedules.run_now` until that run is claimed."""
    requested_due: datetime | None = None

    @property
    def unfinished_run(self) -> RunStatus | None:
        """The run that is in progress or awaits another attempt, if there is one."""
        last = self.status.last_run
        return last if last and last.outcome == "running" else None

    @property
    def newest_schedule(self) -> str:
        """The schedule of the worker that has joined last, which is the one that applies."""
        return next(reversed(self.workers.values()))

    def needs_plan(self, worker: str, now: datetime) -> bool:
        """Return True if this worker must compute the next due time. Else the stored one holds."""
        due = self.status.next_due
        schedule = self.workers[worker]
        if due is None or (due <= now and self.is_settled(due)):
            return True
        seconds_set_back = (self.planned_at - now).total_seconds() if self.planned_at else 0.0
        if seconds_set_back > 2 * TOLERANCE_SECONDS:
            return True
        return schedule != self.status.schedule and schedule == self.newest_schedule

    def last_handled_due_time(self, now: datetime) -> datetime | None:
        """Return the end of the last settled period that has begun by now."""
        latest = now + timedelta(seconds=2 * TOLERANCE_SECONDS)  # the skew of clocks that agree
        return max((last for first, last in self.settled if first <= latest), default=None)

    def is_settled(self, due: datetime) -> bool:
        """Return True if this due time must not be begun any more."""
        return any(first <= due <= last for first, last in self.settled)

    def settle(self, since: datetime, until: datetime) -> None:
        """Add a period, and join those that overlap. If there are too many, join the oldest."""
        periods: list[tuple[datetime, datetime]] = []
        for first, last in sorted([*self.settled, (since, until)]):
            if periods and first <= periods[-1][1]:
                periods[-1] = periods[-1][0], max(periods[-1][1], last)
            else:
                periods.append((first, last))
        if len(periods) > PERIODS_MAX:
            periods[:2] = [(periods[0][0], periods[1][1])]
        self.settled = periods

    def end_run(self, run: RunStatus) -> None:
        """Store and count a run that has finished."""
        status = evolve(self.status, last_run=run)
        if run.outcome == "succeeded":
            self.status = evolve(status, last_success=run.ended, successes=status.successes + 1)
        else:
            self.status = evolve(status, failures=status.failures + 1)

    def rank(self, worker: str) -> int:
        """Return 0 if no worker is preferred to this one, 1 for the next best ones, and so on."""
        machines = {machine_of(name): position for position, name in enumerate(self.avoided, 1)}
        processes = {name: position for position, name in enumerate(self.avoided, 1)}

        def penalties(name: str) -> tuple[int, int, bool]:
            has_other_schedule = self.workers[name] != self.status.schedule
            return machines.get(machine_of(name), 0), processes.get(name, 0), has_other_schedule

        return sorted(set(map(penalties, self.workers))).index(penalties(worker))
