"""The replicated state of scheduled jobs. `quorum.batteries.jobs` runs them.

Each job has a lock, and only its holder may begin a run. The state says which due times are
settled, and whether the last run has ended. So a new holder repeats a run that was interrupted,
and no other.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final, Literal

from attrs import define, evolve, field, frozen

from quorum import NOW, Moment, command
from quorum.batteries.clock_vote import TOLERANCE_SECONDS, ClockVote
from quorum.batteries.lock import Locks, Token

PERIODS_MAX: Final = 16
"""The number of settled periods that a job keeps apart. All replicas must agree on it."""

FORGET_SECONDS: Final = 30 * 24 * 3600.0
"""A job that no copy has had for so long is deleted. All replicas must agree on this number."""


@frozen
class Run:
    """The argument of a scheduled job."""

    due: datetime
    """The time for which the job runs, with the offset of the schedule's time zone. It is the same
    in all attempts, so it serves as an idempotency key."""
    token: Token
    """The fencing token. It is higher in each further attempt."""
    attempt: int
    """1 at first. A higher number means that an earlier attempt may have done any part of the work,
    or all of it, before its copy stopped."""


@frozen
class RunStatus:
    """One run of a scheduled job. All times are in UTC."""

    due: datetime
    attempt: int
    """1 for the first run of this due time; higher if earlier ones were interrupted."""
    copy: str
    """The process that made the run, as `machine/process ID`."""
    token: int
    began: datetime
    ended: datetime | None = None
    outcome: Literal["running", "succeeded", "failed"] = "running"
    """A run that was interrupted counts as running until it is repeated."""
    error: str = ""
    """The exception of a run that has failed."""


@frozen
class JobStatus:
    """What `Schedules.jobs` tells of one job. All times are in UTC."""

    schedule: str
    next_due: datetime | None
    """None if the last copy that had this job has stopped, for example because it was removed."""
    last_run: RunStatus | None = None
    last_success: datetime | None = None
    """The end of the last run that has succeeded."""
    successes: int = 0
    failures: int = 0


@define
class JobRecord:
    """What is stored for one job."""

    status: JobStatus
    settled: list[tuple[datetime, datetime]] = field(factory=list)
    """Sorted periods, including both ends, whose due times must not be begun any more.

    The last due time alone would not do. If the only clock jumps a year ahead and is corrected, the
    job would wait for a year. With periods, it goes on where it was before the jump.
    """
    last_held: float = 0.0
    """The cluster time at which the job's lock was last seen in use."""

    def settled_until(self, now: datetime) -> datetime | None:
        """Return the end of the last settled period that has begun by now."""
        latest = now + timedelta(seconds=2 * TOLERANCE_SECONDS)  # clocks that agree differ so much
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


@define
class Schedules(Locks):
    """The replicated object for any number of scheduled jobs. Pass it to `every`.

    Read `Schedules.jobs` to see how the jobs fare. The other methods are for `every`.
    """

    records: dict[str, JobRecord] = field(factory=dict)
    clocks: ClockVote = field(factory=ClockVote)

    def jobs(self) -> dict[str, JobStatus]:
        """Return the last run and the next due time of each job, by its name."""
        return {
            name: record.status if name in self.held else evolve(record.status, next_due=None)
            for name, record in sorted(self.records.items())
        }

    def record(self, name: str) -> JobRecord | None:
        """Return all that is stored for a job; None if it is new."""
        return self.records.get(name)

    @command
    def plan(
        self, name: str, token: int, schedule: str, after: datetime, next_due: datetime
    ) -> None:
        """Store a job's schedule and its next due time, which is the first one after `after`."""
        if self._holds(name, token):
            record = self.records.setdefault(name, JobRecord(JobStatus(schedule, next_due)))
            record.status = evolve(record.status, schedule=schedule, next_due=next_due)
            record.settle(after, after)

    @command
    def begin(self, name: str, run: RunStatus, since: datetime, next_due: datetime) -> bool:
        """Record that a run begins, and settle the time from `since` to its due time.

        Return False if the run must not begin. It is harmless to repeat this command.
        """
        if not self._holds(name, run.token):
            return False
        record = self.records[name]
        last = record.status.last_run
        is_repetition = last is not None and (last.due, last.outcome) == (run.due, "running")
        if record.is_settled(run.due) and not is_repetition:
            return False
        record.settle(since, run.due)
        record.status = evolve(record.status, last_run=run, next_due=next_due)
        return True

    @command
    def finish(self, name: str, run: RunStatus) -> None:
        """Record the end of a run, also if its lock was lost, unless it is already repeated."""
        record = self.records.get(name)
        last = record.status.last_run if record else None
        if not record or not last:
            return
        if (last.due, last.token, last.outcome) != (run.due, run.token, "running"):
            return
        status = evolve(record.status, last_run=run)
        if run.outcome == "succeeded":
            record.status = evolve(status, last_success=run.ended, successes=status.successes + 1)
        else:
            record.status = evolve(status, failures=status.failures + 1)

    @command
    def ask_time(self, copy: str, clock: float, at: Moment = NOW) -> float | None:
        """See `ClockVote.time_for`. Holders ask regularly, so this also deletes removed jobs."""
        for name, record in list(self.records.items()):
            if name in self.held:
                record.last_held = at.time
            elif at.time > record.last_held + FORGET_SECONDS:
                del self.records[name]
        return self.clocks.time_for(copy, clock, at.time)

    @command
    def report_clock(self, copy: str, clock: float, at: Moment = NOW) -> None:
        """See `ClockVote.report`."""
        self.clocks.report(copy, clock, at.time)

    def vote_number(self) -> int:
        """See `ClockVote.number`."""
        return self.clocks.number

    def _holds(self, name: str, token: int) -> bool:
        return name in self.held and self.held[name].token == token
