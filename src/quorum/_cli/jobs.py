"""Show the scheduled jobs, run one now, or end a run.

    quorum jobs 10.0.0.1:7000,10.0.0.2:7000
    quorum jobs 10.0.0.1:7000 --field schedules
    quorum jobs 10.0.0.1:7000 --run nightly.send_invoices
    quorum jobs 10.0.0.1:7000 --end nightly.send_invoices

The exit status is 0 on success, 1 if the request failed, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from datetime import datetime
from operator import attrgetter

import trio

from quorum._cli.options import add_client, open_client
from quorum._objects.failures import with_class_name
from quorum.batteries._job_records import JobStatus
from quorum.batteries._scheduling.schedules import Schedules
from quorum.errors import QuorumError
from quorumkit._error_codes import ErrorCode, code_of


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    add_client(parser)
    parser.add_argument("--field", help="the field of your class that holds the `Schedules`")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--run", metavar="JOB", help="run this job now")
    action.add_argument("--end", metavar="JOB", help="cancel this job's current run")
    parser.add_argument(
        "--due",
        type=datetime.fromisoformat,
        help="with --run: the run's due time, such as 2027-01-12T03:00Z",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="with --end: let other workers proceed even if the run's thread does not return",
    )


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        answer = trio.run(_request, options)
    except (QuorumError, TypeError, ValueError) as error:
        sys.stderr.write(f"error: {with_class_name(error)}\n")
        if code_of(error) == ErrorCode.UNKNOWN_METHOD:
            sys.stderr.write("Say with --field which field of your class has the `Schedules`.\n")
        return 1
    sys.stdout.write(answer)
    return 0


async def _request(options: Namespace) -> str:
    async with open_client(options) as client:
        schedules = client.part(attrgetter(options.field)) if options.field else client
        if options.run:
            await schedules.do(Schedules.run_now, options.run, options.due)
            return f"{options.run} runs now, or after the run that is under way.\n"
        if options.end:
            if await schedules.do(Schedules.end_run, options.end, force=options.force):
                return f"The run of {options.end} is cancelled, and counts as failed.\n"
            return f"{options.end} is not running.\n"
        jobs = await schedules.read(Schedules.jobs)
        return "".join(map(_describe, jobs, jobs.values())) or "There are no jobs.\n"


def _describe(name: str, job: JobStatus) -> str:
    last_run = "never"
    if last := job.last_run:
        attempt = f" in attempt {last.attempt}" if last.attempt > 1 else ""
        error = f": {last.error}" if last.error else ""
        outcome = "awaits a retry; failed" if error and last.outcome == "running" else last.outcome
        last_run = f"{_format_time(last.due)}, {outcome} on {last.copy}{attempt}{error}"
    next_run = _format_time(job.next_due) if job.next_due else "none: no copy has this job"
    return f"{name}\n  schedule  {job.schedule}\n  last run  {last_run}\n  next run  {next_run}\n"


def _format_time(time: datetime) -> str:
    return f"{time:%Y-%m-%d %H:%M:%S} UTC"
