"""Show the last run and the next due time of each scheduled job, in UTC.

    quorum jobs 10.0.0.1:7000,10.0.0.2:7000
    quorum jobs 10.0.0.1:7000 --field schedules

The exit status is 0 on success, 1 if the request failed, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from datetime import datetime
from operator import attrgetter

import trio

from quorum.batteries.schedules import JobStatus, Schedules
from quorum.cli.options import add_servers, tls_of
from quorum.errors import QuorumError
from quorum.remote.client import TIMEOUT, connect


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    add_servers(parser)
    parser.add_argument("--field", help="the field of your class that has the `Schedules`")
    parser.add_argument("--timeout", type=float, default=TIMEOUT, help="in seconds")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        jobs = trio.run(_read_jobs, options)
    except (QuorumError, TypeError) as error:
        sys.stderr.write(f"error: {error}\n")
        if "has no method" in str(error):
            sys.stderr.write("Say with --field which field of your class has the `Schedules`.\n")
        return 1
    sys.stdout.write("".join(map(_describe, jobs, jobs.values())) or "There are no jobs.\n")
    return 0


async def _read_jobs(options: Namespace) -> dict[str, JobStatus]:
    tls = tls_of(options)
    async with connect(options.servers, tls=tls, timeout=options.timeout) as client:
        schedules = client.part(attrgetter(options.field)) if options.field else client
        return await schedules.read(Schedules.jobs)


def _describe(name: str, job: JobStatus) -> str:
    last_run = "never"
    if last := job.last_run:
        attempt = f" in attempt {last.attempt}" if last.attempt > 1 else ""
        error = f": {last.error}" if last.error else ""
        last_run = f"{_time(last.due)}, {last.outcome} on {last.copy}{attempt}{error}"
    return (
        f"{name}\n"
        f"  schedule  {job.schedule}\n"
        f"  last run  {last_run}\n"
        f"  next run  {_time(job.next_due) if job.next_due else 'none: no copy has this job'}\n"
    )


def _time(time: datetime) -> str:
    return f"{time:%Y-%m-%d %H:%M:%S} UTC"
