"""Scheduled jobs, which run once for each due time, on whichever copy of a service is alive.

async with every(schedules, "0 4 * * *", send_invoices): ...

The copies elect one of them for each job, with `leading`. That copy repeats three steps: it asks
what time it is (`quorum.batteries.clock_vote`), finds the next due time
(`quorum.batteries.timetable`), and sleeps or runs the job. It writes to the log before and after
each run (`quorum.batteries.schedules`), and remembers nothing itself.
"""

from __future__ import annotations

import atexit
import inspect
import os
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from logging import ERROR, INFO, WARNING
from typing import Any, Final, TypeAlias, overload

import trio
from attrs import evolve

from quorum import Client, Indeterminate, QuorumError, Replica, Unavailable
from quorum.batteries.election import RESTART_SECONDS, leading
from quorum.batteries.job_adapters import open_with_asyncio_job, open_with_thread_job
from quorum.batteries.lock import LEASE, RELEASE_SECONDS, RETRY_SECONDS, Token, check_lease
from quorum.batteries.schedules import JobRecord, Run, RunStatus, Schedules
from quorum.batteries.timetable import Timetable, timetable_of
from quorum.log import log_event
from quorumkit.bridge.callers import Facade
from quorumkit.bridge.from_asyncio import AsyncioCallers, AsyncOpening
from quorumkit.bridge.from_threads import ThreadCallers, is_blocking
from quorumkit.bridge.opening import Opening
from quorumkit.nursery import background_tasks

CATCH_UP_SECONDS: Final = 10.0
"""A job that is late by at most so much runs for each due time, so that a rollout skips none.
A job that is later runs only for the last time that it has missed."""

STOP_SECONDS: Final = 5.0
"""The time that a run gets to finish at the end of the block. Docker allows ten seconds in all."""

SLEEP_SECONDS_MAX: Final = 30.0
"""A copy asks for the time at least so often, because a clock may be set while it sleeps."""

ERROR_CHARACTERS_MAX: Final = 500
"""The length of the text that is stored for a run that has failed."""

TrioSchedules: TypeAlias = Replica[Schedules] | Client

_open_blocks: Counter[tuple[str, str]] = Counter()
"""The number of open blocks of `every` in this process, by the names of their copy and job."""


@overload
def every(
    schedules: TrioSchedules,
    schedule: str | timedelta | float,
    job: Callable[[Run], Awaitable[object]],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    lease: float = LEASE,
) -> AbstractAsyncContextManager[None]: ...
@overload
def every(
    schedules: Facade[AsyncioCallers, TrioSchedules],
    schedule: str | timedelta | float,
    job: Callable[[Run], object],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    lease: float = LEASE,
) -> AsyncOpening[None]: ...
@overload
def every(
    schedules: Facade[ThreadCallers, TrioSchedules],
    schedule: str | timedelta | float,
    job: Callable[[Run], object],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    lease: float = LEASE,
) -> Opening[None]: ...
def every(
    schedules: Any,
    schedule: str | timedelta | float,
    job: Any,
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    lease: float = LEASE,
) -> Any:
    """Run `job(run)` once for each due time, in one of the processes that are in this block.

    If that process dies during a run, another one repeats the run; see `Run`. Runs of one job do
    not overlap, within the limits of the lease (see `hold`). A job that is over ten seconds late,
    as after an outage, runs once, for the last time that it has missed. A job that raises is logged
    and recorded, and runs again at its next time.

    The block begins at once. At its end, a run gets five seconds to finish. Then it is cancelled,
    and another process repeats it. With asyncio and threads, `open()` and `close()` can take the
    place of the block.

    Args:
        schedules: a replica or a client of `Schedules`, for trio, asyncio or threads.
        schedule: a cron expression, which needs the extra `quorumkit[cron]`; or an interval, as a
            `timedelta` or in seconds. Intervals count from 1970, so an hour is due on the hour.
        job: takes a `Run`. For trio it is an async function, and for `quorum.blocking` a plain one.
            For asyncio it may be either, and a plain function runs in a thread.
        timezone: the time zone of a cron expression and of `Run.due`, such as "Europe/Berlin".
        name: identifies the job in all processes; by default the function's module and name.
        lease: seconds until another process takes over if this one crashes.

    Raises:
        ValueError: the schedule or the lease is invalid, or the job is a lambda without a `name`.
        TypeError: the job does not take a `Run` as its only argument.
        zoneinfo.ZoneInfoNotFoundError: there is no such time zone.

    """
    check_lease(lease)
    _check_takes_run(job)
    open_in_trio = partial(_every, name or _name_of(job), timetable_of(schedule, timezone), lease)
    if is_blocking(schedules):
        return open_with_thread_job(schedules, job, open_in_trio)
    if isinstance(schedules, Facade):
        return open_with_asyncio_job(schedules, job, open_in_trio)
    return open_in_trio(schedules, job)


def _check_takes_run(job: Any) -> None:
    """Other schedulers pass no argument. This mistake would first show when the job is due."""
    try:
        inspect.signature(job, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(
            f"{job!r:.100} cannot be called as `job(run)` ({error}): pass a function with one "
            f"parameter, which gets the due time and the token"
        ) from None
    except ValueError:
        pass  # Python does not know the signature of some built-in functions


def _name_of(job: Any) -> str:
    name = getattr(job, "__qualname__", "<lambda>")
    if name.endswith("<lambda>"):
        raise ValueError(f"{job!r:.100} has no name by which other processes know it: pass `name=`")
    return f"{job.__module__}.{name}"


@asynccontextmanager
async def _every(
    name: str,
    timetable: Timetable,
    lease: float,
    schedules: TrioSchedules,
    job: Callable[[Run], Awaitable[object]],
) -> AsyncIterator[None]:
    scheduler = _Scheduler(schedules, name, timetable, job)
    lock: Any = schedules
    async with (
        background_tasks() as nursery,
        leading(lock, scheduler.run_due_times, name=name, holder=scheduler.copy, lease=lease),
    ):
        nursery.start_soon(scheduler.take_part_in_votes)
        try:
            with _warning_if_scheduled_twice(scheduler.copy, name), _stopping_at_exit(scheduler):
                yield
        finally:
            await scheduler.stop()


@contextmanager
def _stopping_at_exit(scheduler: _Scheduler) -> Iterator[None]:
    """Let a run finish if the interpreter exits during the block, as a worker of gunicorn does.

    The exit closes the client, which would interrupt the run. But `atexit` calls its functions in
    the reverse order of their registration, so this one comes first.
    """
    trio_token, process = trio.lowlevel.current_trio_token(), os.getpid()

    def stop() -> None:
        if os.getpid() == process:  # a forked process has no trio thread
            with suppress(trio.RunFinishedError, trio.Cancelled):
                trio.from_thread.run(scheduler.stop, trio_token=trio_token)

    atexit.register(stop)
    try:
        yield
    finally:
        atexit.unregister(stop)


@contextmanager
def _warning_if_scheduled_twice(copy: str, name: str) -> Iterator[None]:
    """Two blocks with one name compete for one job, so one of them would silently never run."""
    if _open_blocks[copy, name]:
        text = (
            "this process schedules the job %(job)s twice, and only one of the two runs: "
            "give each its own `name=`"
        )
        log_event(WARNING, "scheduled_twice", text, job=name)
    _open_blocks[copy, name] += 1
    try:
        yield
    finally:
        _open_blocks[copy, name] -= 1
        if not _open_blocks[copy, name]:
            del _open_blocks[copy, name]


class _Scheduler:
    """Runs one job in one process."""

    def __init__(
        self,
        schedules: TrioSchedules,
        name: str,
        timetable: Timetable,
        job: Callable[[Run], Awaitable[object]],
    ) -> None:
        self._schedules: Any = schedules
        self._name, self._timetable, self._job = name, timetable, job
        machine = socket.gethostname() if isinstance(schedules, Client) else schedules.server.id
        self.copy = f"{machine}/{os.getpid()}"
        self._running = trio.Semaphore(1)
        """Is held during a run, from before its first command until after its last."""
        self._is_stopping = False

    async def stop(self) -> None:
        """Wait some seconds for the run that is under way, and begin no further one."""
        if not self._is_stopping:
            self._is_stopping = True
            with trio.move_on_after(STOP_SECONDS):
                await self._running.acquire()

    async def run_due_times(self, token: Token) -> None:
        """Run the job whenever it is due, for as long as this process holds its lock."""
        while True:
            token.check()
            with suppress(Indeterminate, Unavailable):
                await self._step(token)
                continue
            await trio.sleep(RETRY_SECONDS)

    async def _step(self, token: Token) -> None:
        """Make the run that is due, or else sleep. Each step begins with the replicated state."""
        now = await self._agreed_time()
        record = await self._schedules.read(Schedules.record, self._name)
        last = record.status.last_run if record else None
        run = RunStatus(due=now, attempt=1, copy=self.copy, token=int(token), began=now)
        if last and last.outcome == "running":
            await self._run(evolve(run, due=last.due, attempt=last.attempt + 1), last.due, token)
            return
        after, due = await self._plan(record, now, token)
        if due > now:
            await trio.sleep(min((due - now).total_seconds(), SLEEP_SECONDS_MAX))
            return
        is_late = (now - due).total_seconds() > CATCH_UP_SECONDS
        if is_late and (latest := self._timetable.last_until(now)) > due:
            text = "the job %(job)s is late since %(since)s, and runs only for %(due)s"
            log_event(
                WARNING, "runs_skipped", text, job=self._name, since=str(due), due=str(latest)
            )
            after = due = latest
        await self._run(evolve(run, due=due), after, token)

    async def _agreed_time(self) -> datetime:
        while True:
            seconds = await self._schedules.do(Schedules.ask_time, self.copy, time.time())
            if seconds is not None:
                return datetime.fromtimestamp(seconds, UTC)
            await trio.sleep(RETRY_SECONDS)

    async def _plan(
        self, record: JobRecord | None, now: datetime, token: Token
    ) -> tuple[datetime, datetime]:
        """Return the time until which the job is settled, and its next due time. Store both."""
        schedule = self._timetable.text
        after = (record.settled_until(now) if record else None) or now
        stored = (record.status.schedule, record.status.next_due) if record else (schedule, None)
        if stored[0] != schedule and stored[1] is not None and stored[1] > now:
            after = max(after, now)  # the past times of a changed schedule were not missed
        due = self._timetable.first_after(after)
        if stored != (schedule, due):
            await self._schedules.do(Schedules.plan, self._name, int(token), schedule, after, due)
        return after, due

    async def _run(self, run: RunStatus, since: datetime, token: Token) -> None:
        async with self._running:
            next_due = self._timetable.first_after(run.due)
            if not await self._until_answered(Schedules.begin, run, since, next_due):
                await trio.sleep(RETRY_SECONDS)  # the lock is lost, as the next renewal shows
                return
            began = trio.current_time()
            run = await self._call_job(run, token)
            seconds = timedelta(seconds=trio.current_time() - began)
            await self._finish(evolve(run, ended=run.began + seconds))

    async def _call_job(self, run: RunStatus, token: Token) -> RunStatus:
        """Return the run with its outcome. Raise if it was interrupted, and must be repeated."""
        name, due = self._name, self._timetable.local(run.due)
        token.check()
        text = "the job %(job)s runs for %(due)s, in attempt %(attempt)s"
        log_event(INFO, "run_began", text, job=name, due=str(due), attempt=run.attempt)
        try:
            await self._job(Run(due, token, run.attempt))
        except Exception as error:  # noqa: BLE001 - it is logged and recorded
            token.check()  # without the lock, the error may only mean that the job was stopped
            reason = repr(error)[:ERROR_CHARACTERS_MAX]
            text = "the job %(job)s has failed for %(due)s, and waits for its next time: %(error)s"
            log_event(
                ERROR, "run_failed", text, job=name, due=str(due), error=reason, exc_info=error
            )
            return evolve(run, outcome="failed", error=reason)
        return evolve(run, outcome="succeeded")

    async def _finish(self, run: RunStatus) -> None:
        """Record the end of a run, even if cancelled: otherwise the run would be repeated."""

        async def send(schedules: Any) -> None:
            await schedules.do(Schedules.finish, self._name, run)

        async def leave_as_it_is(_schedules: object, _result: None) -> None:
            pass

        with trio.move_on_after(RELEASE_SECONDS, shield=True), suppress(Indeterminate, Unavailable):
            await self._schedules.do_or_undo(send, leave_as_it_is)  # it goes on in the background
            return
        await self._until_answered(Schedules.finish, run)

    async def _until_answered(self, command: Callable[..., Any], *arguments: object) -> Any:
        while True:
            with suppress(Indeterminate, Unavailable):
                return await self._schedules.do(command, self._name, *arguments)
            await trio.sleep(RETRY_SECONDS)

    async def take_part_in_votes(self) -> None:
        """Report this process's clock whenever a vote begins, until cancelled."""
        while True:
            # The election meets the same errors, and logs them.
            with suppress(QuorumError, TypeError, ValueError):
                async for _ in self._schedules.watch(Schedules.vote_number):
                    await self._schedules.do(Schedules.report_clock, self.copy, time.time())
            await trio.sleep(RESTART_SECONDS)
