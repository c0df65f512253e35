"""Scheduled jobs that run once per due time, on any live instance of a service.

async with every(schedules, "0 4 * * *", send_invoices): ...

Each block has a `Scheduler`, which sleeps until the job is due, and then tries to claim the run
from `Schedules`. The blocks of one replica or client share a `Worker`.
"""

from __future__ import annotations

import atexit
import inspect
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from datetime import UTC, timedelta, tzinfo
from functools import partial
from logging import WARNING
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias, overload

import trio

from quorum import Client
from quorum._log import log_event
from quorum.batteries._job_records import Run
from quorum.batteries._lock import TTL, check_ttl
from quorum.batteries._scheduling.adapters import open_with_asyncio_job, open_with_thread_job
from quorum.batteries._scheduling.scheduler import JobSettings, Scheduler
from quorum.batteries._scheduling.schedules import Schedules
from quorum.batteries._scheduling.timetable import timetable_of
from quorum.batteries._scheduling.worker import Worker
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers, AsyncOpening
from quorumkit._bridge.from_threads import ThreadCallers, is_blocking
from quorumkit._bridge.opening import Opening
from quorumkit._functions import SCRIPT_MODULES
from quorumkit._tasks.nursery import background_tasks

if TYPE_CHECKING:  # a client must not load the server
    from quorum import Replica

GRACE: Final = 5.0
"""Seconds that a run gets to finish at the end of the block. Docker allows ten seconds in all."""

SHUTDOWN_GAP_SECONDS: Final = 1.0
"""Blocks that end within this time of each other share one grace period."""

TrioSchedules: TypeAlias = "Replica[Schedules] | Client[Schedules]"

_schedulers: list[Scheduler] = []
"""One for each open block of `every` in this process."""


@overload
def every(
    schedules: TrioSchedules,
    schedule: str | timedelta | float,
    job: Callable[[Run], Awaitable[object]],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    ttl: float = TTL,
    timeout: float | None = None,
    grace: float = GRACE,
) -> AbstractAsyncContextManager[None]: ...
@overload
def every(
    schedules: Facade[AsyncioCallers, TrioSchedules],
    schedule: str | timedelta | float,
    job: Callable[[Run], object],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    ttl: float = TTL,
    timeout: float | None = None,
    grace: float = GRACE,
) -> AsyncOpening[None]: ...
@overload
def every(
    schedules: Facade[ThreadCallers, TrioSchedules],
    schedule: str | timedelta | float,
    job: Callable[[Run], object],
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    ttl: float = TTL,
    timeout: float | None = None,
    grace: float = GRACE,
) -> Opening[None]: ...
def every(
    schedules: Any,
    schedule: str | timedelta | float,
    job: Any,
    *,
    timezone: str | tzinfo = UTC,
    name: str | None = None,
    ttl: float = TTL,
    timeout: float | None = None,
    grace: float = GRACE,
) -> Any:
    """Run `job(run)` once per due time, in one of the processes that have entered this block.

    **A run that raises or times out gets one more attempt,** 15 seconds later, so jobs must be
    idempotent. If the process dies during a run, another process retries the run, up to five
    attempts in all; see `Run`. In both cases a different machine is preferred.

    Runs of the same job do not overlap, within the limits of the lease (see `hold`). A job that is
    more than ten seconds late, as after an outage, runs once, for the most recent missed due time.

    The block is entered immediately. With asyncio and threads, you can use `open()` and `close()`
    instead.

    Args:
        schedules: a replica or a client of `Schedules`, for trio, asyncio or threads.
        schedule: a cron expression, which needs the `quorumkit[cron]` extra; or an interval, as a
            `timedelta` or in seconds. Intervals are aligned to the Unix epoch, so an hourly job is
            due on the hour.
        job: a function that takes a `Run`. It must be async for trio and plain for
            `quorum.blocking`. asyncio accepts both, and runs a plain function in a thread.
        timezone: the time zone of a cron expression and of `Run.due`, such as "Europe/Berlin".
        name: identifies the job across processes. Defaults to the function's module and name; a
            script counts as the module that importing it would give.
        ttl: seconds until another process takes over if this one crashes during a run.
        timeout: seconds after which an attempt is cancelled and fails. A threaded job sees the
            cancellation in `run.token.check()`, and the next attempt waits for it to return.
        grace: seconds that a run may continue when the block exits, before it is cancelled and
            retried elsewhere. Blocks that exit in succession count from the first exit.

    Raises:
        ValueError: the schedule or a duration is invalid, or the job is a lambda without a `name`.
        TypeError: the job does not take a `Run` as its only argument.
        zoneinfo.ZoneInfoNotFoundError: there is no such time zone.

    """
    check_ttl(ttl)
    _check_takes_run(job)
    if timeout is not None and not timeout > 0:
        raise ValueError(f"timeout is {timeout} s, must be above 0, or None for no limit")
    timetable = timetable_of(schedule, timezone)
    settings = JobSettings(name or _name_of(job), timetable, ttl, timeout or inf, grace)
    open_in_trio = partial(_every, settings)
    if is_blocking(schedules):
        return open_with_thread_job(schedules, job, open_in_trio)
    if isinstance(schedules, Facade):
        return open_with_asyncio_job(schedules, job, open_in_trio)
    return open_in_trio(schedules, job)


def _check_takes_run(job: Any) -> None:
    """Check now that the job takes a `Run`, or it would fail only when it is due."""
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
    return f"{_module_of(job)}.{name}"


def _module_of(job: Any) -> str:
    """Return the name under which the job's module would be imported, even if it is a script."""
    namespace = getattr(inspect.unwrap(job), "__globals__", {})
    # Python deletes `__file__` after a script's last line, although its threads may still run.
    path = namespace.get("__file__") or getattr(namespace.get("__loader__"), "path", None)
    if job.__module__ not in SCRIPT_MODULES or path is None:
        return str(job.__module__)
    file = Path(path)
    package = namespace.get("__package__")
    if not package and file.stem == "__main__":  # Python was given a directory or a zip file
        package = file.absolute().parent.stem
    return f"{package}.{file.stem}" if package else file.stem


@asynccontextmanager
async def _every(
    settings: JobSettings, schedules: TrioSchedules, job: Callable[[Run], Awaitable[object]]
) -> AsyncIterator[None]:
    siblings = {
        other.name: other.worker for other in _schedulers if other.worker.schedules is schedules
    }
    can_share = siblings and settings.name not in siblings  # a worker has one schedule for a name
    worker = next(iter(siblings.values())) if can_share else Worker(schedules)
    scheduler = Scheduler(worker, settings, job)
    if any(other.name == settings.name for other in _in_same_process(scheduler)):
        text = (
            "this process schedules the job %(job)s twice, and only one of the two gets each run: "
            "give each its own `name=`"
        )
        log_event(WARNING, "scheduled_twice", text, job=settings.name)
    _schedulers.append(scheduler)
    try:
        async with background_tasks() as nursery:
            nursery.start_soon(worker.follow)
            nursery.start_soon(worker.repeat, scheduler.step)
            try:
                with _stopping_at_exit(scheduler):
                    yield
            finally:
                await _stop(scheduler)
    finally:
        _schedulers.remove(scheduler)
        await scheduler.leave()
        for other in _in_same_process(scheduler):
            other.shutdown = scheduler.shutdown[0], trio.current_time() + SHUTDOWN_GAP_SECONDS


def _in_same_process(scheduler: Scheduler) -> list[Scheduler]:
    """Leave out the blocks of a forked process's parent, and those of other machines in a test."""
    return [
        other for other in _schedulers if other.worker.process_name == scheduler.worker.process_name
    ]


async def _stop(scheduler: Scheduler) -> None:
    """Give the run its grace period, which also begins for the blocks that end next.

    Nested blocks end one by one, and none knows whether the others will. So their jobs go on.
    """
    (since, until) = scheduler.shutdown
    now = trio.current_time()
    shutdown_at = since if now < until else now
    for other in _in_same_process(scheduler):
        other.shutdown = shutdown_at, inf
    await scheduler.stop(shutdown_at)


@contextmanager
def _stopping_at_exit(scheduler: Scheduler) -> Iterator[None]:
    """Let a run finish if the interpreter exits during the block, as a worker of gunicorn does.

    The exit closes the client, which would interrupt the run. But `atexit` calls its functions in
    the reverse order of their registration, so this one comes first.
    """
    trio_token = trio.lowlevel.current_trio_token()
    process = os.getpid()

    def stop() -> None:
        if os.getpid() == process:  # a forked process has no trio thread
            with suppress(trio.RunFinishedError, trio.Cancelled):
                trio.from_thread.run(_stop, scheduler, trio_token=trio_token)

    atexit.register(stop)
    try:
        yield
    finally:
        atexit.unregister(stop)
