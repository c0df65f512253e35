"""The loop that claims and runs one job in one worker. Each step begins with the stored record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from logging import ERROR, INFO, WARNING
from math import inf
from typing import Any, Final
from zlib import crc32

import trio
from attrs import frozen

from quorum import Indeterminate, QuorumError, Unavailable
from quorum._log import log_event
from quorum.batteries._job_records import Run, RunStatus
from quorum.batteries._lock import (
    RELEASE_SECONDS,
    RETRY_SECONDS,
    LeaseLost,
    Token,
    hold_acquired,
    run_detached,
)
from quorum.batteries._scheduling.records import JobRecord
from quorum.batteries._scheduling.schedules import ATTEMPTS_MAX, Claim, Schedules
from quorum.batteries._scheduling.timetable import Timetable
from quorum.batteries._scheduling.worker import Worker
from quorumkit._tasks.nursery import background_tasks

CATCH_UP_SECONDS: Final = 10.0
"""A job that is late by at most this much runs for each due time, so that a rollout skips none.
A job that is later runs only for the last time that it has missed."""

HEAD_START_SECONDS: Final = 2.0
"""The head start that a worker gives to each better rank; see `JobRecord.rank`."""

OTHER_SCHEDULE_SECONDS: Final = 10.0
"""How long a worker follows another worker's schedule before checking that it is still alive."""

RANK_MAX: Final = 3
"""Worse ranks wait no longer than this one, so that the job does not count as late."""

STAGGER_SECONDS: Final = 0.05
"""The time between the claims of equal workers, so that most of them need not be sent."""

RETRY_PAUSE_SECONDS: Final = 15.0
"""The time between a failed attempt and the next. If a deploy caused it, its worker exits first."""

ERROR_CHARACTERS_MAX: Final = 500
"""The maximum length of the error message stored for a failed run."""


@frozen
class JobSettings:
    """The arguments of `every`. Durations are in seconds."""

    name: str
    timetable: Timetable
    ttl: float
    timeout: float
    grace: float


class Scheduler:
    """Runs one job in one worker."""

    def __init__(
        self, worker: Worker, settings: JobSettings, job: Callable[[Run], Awaitable[object]]
    ) -> None:
        self.worker = worker
        self.name = settings.name
        self._schedules = worker.schedules
        self._timetable = settings.timetable
        self._settings = settings
        self._job = job
        self._run_lock = trio.Semaphore(1)
        """Is held from before a claim until after the last command of its run."""
        self._is_stopping = False
        self._retries_failure = False
        """True if the current attempt is followed by another one if it fails."""
        self._awaited_token = 0
        self.shutdown = (inf, -inf)
        """The period, on trio's clock, in which an exiting block joins the last grace period."""

    async def stop(self, since: float) -> None:
        """Stop claiming runs, and wait for the current run until its grace period expires."""
        if not self._is_stopping:
            self._is_stopping = True
            with trio.move_on_at(since + self._settings.grace):
                await self._run_lock.acquire()

    async def leave(self) -> None:
        """Report that this worker no longer has the job. If that fails, the next vote shows it."""
        with suppress(QuorumError, TypeError, ValueError):
            await self._send(RETRY_SECONDS, Schedules.remove_worker, self.worker.id)

    async def step(self) -> None:
        """Do what the record asks for, or wait until it changes or the job is due."""
        worker = self.worker
        changed = self.worker.next_change(self.name)
        record = await self._schedules.read(Schedules.record, self.name)
        now = await worker.now()
        if not record or worker.id not in record.workers:
            schedule = self._timetable.text
            await self._schedules.do(Schedules.add_worker, self.name, worker.id, schedule)
            return
        run = record.unfinished_run
        due = record.status.next_due
        if record.needs_plan(worker.id, now):
            await self._store_next_due(record, now)
        elif run and run.token != self._awaited_token and worker.is_locked(self.name):
            self._awaited_token = run.token  # most runs end before a claim has to test their lease
            await _wait(changed, self._settings.ttl / 3)
        elif not run and not record.is_requested and due > now:
            await self._wait_until_due(record, changed, (due - now).total_seconds())
        elif not await _wait(changed, _retry_pause(run, now) + self._claim_delay(record)):
            async with self._run_lock:
                pause = inf if self._is_stopping else await self._claim_and_run(record, now)
            await _wait(changed, pause)

    async def _store_next_due(self, record: JobRecord, now: datetime) -> None:
        schedule = self._timetable.text
        stored = record.status.next_due
        after = record.last_handled_due_time(now) or now
        if schedule != record.status.schedule and stored and stored > now:
            after = max(after, now)  # the past times of a changed schedule were not missed
        due = self._timetable.first_after(after)
        await self._schedules.do(
            Schedules.set_next_due, self.name, record.revision, schedule, due, now
        )

    async def _wait_until_due(self, record: JobRecord, changed: trio.Event, seconds: float) -> None:
        """Wait for the due time. If another worker set the schedule, keep checking it is alive."""
        worker = self.worker
        if record.status.schedule == self._timetable.text or seconds <= OTHER_SCHEDULE_SECONDS:
            await _wait(changed, seconds)
        elif not await _wait(changed, OTHER_SCHEDULE_SECONDS):
            await self._schedules.do(Schedules.request_check_ins, worker.id, await worker.clock())

    def _claim_delay(self, record: JobRecord) -> float:
        """Return the seconds for which this worker leaves a run to the others."""
        worker_id = self.worker.id
        last = record.status.last_run
        rank = record.rank(worker_id)
        has_just_succeeded = last and (last.copy, last.outcome) == (
            self.worker.process_name,
            "succeeded",
        )
        if has_just_succeeded and worker_id not in record.avoided:
            rank = 0  # the preferred workers may be dead
        first = crc32(f"{self.name} {record.revision}".encode())  # spreads runs over the workers
        position = (list(record.workers).index(worker_id) - first) % len(record.workers)
        stagger = min(position * STAGGER_SECONDS, HEAD_START_SECONDS / 4)
        return min(rank, RANK_MAX) * HEAD_START_SECONDS + stagger

    async def _claim_and_run(self, record: JobRecord, now: datetime) -> float:
        """Return the seconds until another claim is worth trying."""
        timetable = self._timetable
        worker = self.worker
        ttl = self._settings.ttl
        due = stored = record.status.next_due or now
        if (now - due).total_seconds() > CATCH_UP_SECONDS and timetable.following(due) <= now:
            due = timetable.last_at_or_before(now)
        clock = await worker.clock()
        requested_at = trio.current_time()
        next_due = timetable.following(due)
        claim = Claim(worker.id, worker.process_name, clock, ttl, record.revision, due, next_due)
        run, locked_for = await self._schedules.do_or_undo(
            lambda schedules: schedules.do(Schedules.claim, self.name, claim), self._undo_claim
        )
        if run is None:
            return float(locked_for) + RETRY_SECONDS
        last = record.unfinished_run
        self._retries_failure = run.attempt < ATTEMPTS_MAX and not (last and last.error)
        if last and not last.error:
            text = "attempt %(attempt)s of the job %(job)s for %(due)s was interrupted on %(copy)s"
            log_event(
                WARNING,
                "run_interrupted",
                text,
                job=self.name,
                due=self._format_due(last),
                attempt=last.attempt,
                copy=last.copy,
            )
        elif run.due == due != stored:
            text = "the job %(job)s is late since %(since)s, and runs only for %(due)s"
            log_event(WARNING, "runs_skipped", text, job=self.name, since=str(stored), due=str(due))
        if run.outcome == "failed":
            self._log_failure(run, run.error)
        else:
            await self._run(run, requested_at)
        return 0.0

    async def _undo_claim(self, schedules: Any, result: tuple[RunStatus | None, float]) -> None:
        if run := result[0]:
            await schedules.do(Schedules.release, self.name, run.token)

    async def _run(self, run: RunStatus, requested_at: float) -> None:
        """Make an attempt. If it is cancelled, it keeps the lease until the job has returned."""
        lease = hold_acquired(
            self._schedules, self.name, run.token, self._settings.ttl, requested_at
        )
        async with background_tasks() as nursery:
            nursery.start_soon(self._warn_at_next_due_time, run)
            try:
                with trio.CancelScope() as attempt:
                    async with lease as token:
                        await self._supervise(run, token, attempt)
            except LeaseLost as lost:
                log_event(WARNING, "lease_lost", "%(error)s", error=str(lost))

    async def _supervise(self, run: RunStatus, token: Token, attempt: trio.CancelScope) -> None:
        """Call the job, and record its end. Its timeout and an operator can cancel the attempt."""
        started_at = trio.current_time()
        error = None
        try:
            async with background_tasks() as nursery:
                nursery.start_soon(self._end_at_timeout, run, started_at, attempt)
                nursery.start_soon(
                    self.worker.repeat, partial(self._cancel_if_requested, run, attempt)
                )
                error = await self._call_job(run, token)
        finally:  # a thread may finish its work although its worker is stopping
            if error is not None and not attempt.cancel_called:
                await self._complete(run, started_at, error)

    async def _call_job(self, run: RunStatus, token: Token) -> str:
        """Return the job's error, or an empty string. Raise if it was interrupted."""
        token.check()
        text = "the job %(job)s runs for %(due)s, in attempt %(attempt)s"
        log_event(
            INFO, "run_began", text, job=self.name, due=self._format_due(run), attempt=run.attempt
        )
        try:
            await self._job(Run(self._timetable.local(run.due), token, run.attempt))
        except Exception as error:  # noqa: BLE001 - it is logged and recorded
            token.check()  # without the lease, the error may only mean that the job was stopped
            reason = repr(error)[:ERROR_CHARACTERS_MAX]
            self._log_failure(run, reason, error, retry=self._retries_failure)
            return reason
        return ""

    async def _warn_at_next_due_time(self, run: RunStatus) -> None:
        next_due = self._timetable.first_after(run.began)
        interval = (self._timetable.first_after(next_due) - next_due).total_seconds()
        delay_min = min(interval, CATCH_UP_SECONDS)  # a late run may begin just before a due time
        await trio.sleep(max((next_due - run.began).total_seconds(), delay_min))
        text = (
            "the job %(job)s is due again, but still runs for %(due)s. If it hangs, end it with "
            "`quorum jobs --end`, and give it a `timeout`"
        )
        log_event(WARNING, "run_overdue", text, job=self.name, due=self._format_due(run))

    async def _end_at_timeout(
        self, run: RunStatus, started_at: float, attempt: trio.CancelScope
    ) -> None:
        await trio.sleep(self._settings.timeout)
        error = f"the run has exceeded its timeout of {self._settings.timeout:g} s"
        self._log_failure(run, error, retry=self._retries_failure)
        attempt.cancel()
        await self._complete(run, started_at, error)

    async def _cancel_if_requested(self, run: RunStatus, attempt: trio.CancelScope) -> None:
        changed = self.worker.next_change(self.name)
        record = await self._schedules.read(Schedules.record, self.name)
        last = record.status.last_run if record else None
        if last and (last.token, last.outcome) == (run.token, "failed"):
            self._log_failure(run, last.error)
            attempt.cancel()
        await changed.wait()

    async def _complete(self, run: RunStatus, started_at: float, error: str) -> None:
        """Record the end of an attempt, even if cancelled: otherwise it counts as interrupted."""
        ended_at = run.began + timedelta(seconds=trio.current_time() - started_at)
        is_retried = error and self._retries_failure
        command = Schedules.fail_attempt if is_retried else Schedules.complete
        await self._deliver(command, run.token, ended_at, error)

    async def _deliver(self, command: Callable[..., None], *arguments: object) -> None:
        while not await self._send(RELEASE_SECONDS, command, *arguments):
            await trio.sleep(RETRY_SECONDS)
            with suppress(Indeterminate, Unavailable):
                await self._schedules.do(command, self.name, *arguments)
                return

    async def _send(self, seconds: float, command: Callable[..., None], *arguments: object) -> bool:
        """Send a command even if cancelled. Return False if that goes on in the background."""
        with trio.move_on_after(seconds, shield=True), suppress(Indeterminate, Unavailable):
            await run_detached(
                self._schedules, lambda schedules: schedules.do(command, self.name, *arguments)
            )
            return True
        return False

    def _log_failure(
        self, run: RunStatus, reason: str, error: Exception | None = None, *, retry: bool = False
    ) -> None:
        fields = {"job": self.name, "due": self._format_due(run), "error": reason}
        if retry:
            text = "the job %(job)s has failed for %(due)s, and will be retried: %(error)s"
            log_event(WARNING, "run_aborted", text, exc_info=error, **fields)
        else:
            text = "the job %(job)s has failed for %(due)s, and waits for its next time: %(error)s"
            log_event(ERROR, "run_failed", text, exc_info=error, **fields)

    def _format_due(self, run: RunStatus) -> str:
        return str(self._timetable.local(run.due))


def _retry_pause(run: RunStatus | None, now: datetime) -> float:
    """Return the seconds until a failed attempt may be retried, even if clocks were set back."""
    elapsed = abs((now - run.ended).total_seconds()) if run and run.ended else inf
    return max(0.0, RETRY_PAUSE_SECONDS - elapsed)


async def _wait(event: trio.Event, seconds: float) -> bool:
    """Return whether the event was set within `seconds`."""
    with trio.move_on_after(seconds):
        await event.wait()
    return event.is_set()
