"""Exports scheduled jobs to Prometheus; needs the `quorumkit[metrics]` extra."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    suppress,
)
from typing import Any, Final, overload

import trio

from quorum import QuorumError
from quorum.batteries._job_records import JobStatus
from quorum.batteries._scheduling.jobs import TrioSchedules
from quorum.batteries._scheduling.schedules import Schedules
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers
from quorumkit._bridge.from_threads import ThreadCallers, is_blocking
from quorumkit._bridge.opening import Opening
from quorumkit._extras import from_extra
from quorumkit._tasks.nursery import background_tasks

with from_extra("metrics"):
    from prometheus_client import CollectorRegistry
    from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
    from prometheus_client.registry import Collector

    from quorumkit._metrics import collected

REFRESH_SECONDS: Final = 5.0
"""The interval at which the jobs are read. A request for the metrics never waits for a server."""


@overload
def exported_jobs(
    schedules: TrioSchedules | Facade[AsyncioCallers, TrioSchedules], registry: CollectorRegistry
) -> AbstractAsyncContextManager[None]: ...
@overload
def exported_jobs(
    schedules: Facade[ThreadCallers, TrioSchedules], registry: CollectorRegistry
) -> Opening[None]: ...
def exported_jobs(schedules: Any, registry: CollectorRegistry) -> Any:
    """Export all jobs in a `Schedules`, wherever they run, to a Prometheus registry.

    Use `async with` or, for `quorum.blocking`, `with` or `open()`. Until the block exits, the
    metrics are refreshed every five seconds. They keep their last values during an outage, so
    alerts for overdue jobs still fire.
    """
    if is_blocking(schedules):
        return Opening(lambda _: schedules.callers.enter(_exported_jobs(schedules.inner, registry)))
    if isinstance(schedules, Facade):
        return schedules.callers.enter(_exported_jobs(schedules.inner, registry))
    return _exported_jobs(schedules, registry)


@asynccontextmanager
async def _exported_jobs(schedules: Any, registry: CollectorRegistry) -> AsyncIterator[None]:
    collector = _JobsCollector()

    async def refresh() -> None:
        while True:
            with suppress(QuorumError):
                collector.jobs = await schedules.read(Schedules.jobs)
            await trio.sleep(REFRESH_SECONDS)

    with collected(collector, registry):
        async with background_tasks() as nursery:
            nursery.start_soon(refresh)
            yield


class _JobsCollector(Collector):
    """The label is called `name`, because Prometheus sets `job` itself."""

    def __init__(self) -> None:
        self.jobs: dict[str, JobStatus] = {}

    def collect(self) -> Iterator[Metric]:
        next_due = _timestamp_gauge("next_due", "The next due time of a job that some copy has.")
        success = _timestamp_gauge("last_success", "The end of the last run that has succeeded.")
        last_run = _timestamp_gauge("last_run", "The due time of the last run.", "outcome", "copy")
        running = _timestamp_gauge(
            "running_since", "The beginning of the attempt that is under way."
        )
        runs = CounterMetricFamily(
            "quorum_job_runs", "Runs that have ended, on all copies.", labels=("name", "outcome")
        )
        for name, job in self.jobs.items():
            if job.next_due:
                next_due.add_metric((name,), job.next_due.timestamp())
            if job.last_success:
                success.add_metric((name,), job.last_success.timestamp())
            if last := job.last_run:
                last_run.add_metric((name, last.outcome, last.copy), last.due.timestamp())
                if last.outcome == "running":
                    running.add_metric((name,), last.began.timestamp())
            runs.add_metric((name, "succeeded"), job.successes)
            runs.add_metric((name, "failed"), job.failures)
        yield from (next_due, success, last_run, running, runs)


def _timestamp_gauge(name: str, text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"quorum_job_{name}_timestamp_seconds", text, labels=("name", *labels))
