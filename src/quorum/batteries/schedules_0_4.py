"""The fields of `Schedules`, and the commands with which the workers of quorumkit 0.4 change them.

Such a worker holds a job's lock for life. Its commands keep their exact effect, so that servers can
be upgraded one by one. They are refused once a newer worker has checked in, which needs all servers
to be upgraded. A run that is under way then can still finish, and keeps the lock until it has.
"""

from __future__ import annotations

from datetime import datetime

from attrs import define, evolve, field

from quorum import NOW, Moment, command
from quorum.batteries.clock_vote import ClockVote
from quorum.batteries.job_records import FORGET_SECONDS, JobRecord, JobStatus, RunStatus
from quorum.batteries.lock import Locks


@define
class FormerSchedules(Locks):
    """The base class of `Schedules`."""

    records: dict[str, JobRecord] = field(factory=dict)
    clocks: ClockVote = field(factory=ClockVote)
    is_upgraded: bool = False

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
        last = record.unfinished_run if record else None
        if record and last and (last.due, last.token) == (run.due, run.token):
            record.end_run(run)

    @command
    def ask_time(self, copy: str, clock: float, at: Moment = NOW) -> float | None:
        """See `ClockVote.time_for`. Holders ask regularly, so this also deletes removed jobs."""
        self._refuse_if_upgraded()
        self._forget_removed_jobs(at)
        return self.clocks.time_for(copy, clock, at.time)

    @command
    def report_clock(self, copy: str, clock: float, at: Moment = NOW) -> None:
        """See `ClockVote.report`."""
        self._refuse_if_upgraded()
        self.clocks.report(copy, clock, at.time)

    def vote_number(self) -> int:
        """See `ClockVote.number`."""
        return self.clocks.number

    def _holds(self, name: str, token: int) -> bool:
        self._refuse_if_upgraded()
        return name in self.held and self.held[name].token == token

    def _forget_removed_jobs(self, at: Moment) -> None:
        for name, record in list(self.records.items()):
            if record.workers or name in self.held:
                record.last_held = at.time
            elif at.time > record.last_held + FORGET_SECONDS:
                del self.records[name]

    def _refuse_if_upgraded(self) -> None:
        if self.is_upgraded:
            raise RuntimeError(
                "this worker has quorumkit 0.4, and runs no more jobs, because newer workers have "
                "taken over the schedules: upgrade it, or stop it"
            )
