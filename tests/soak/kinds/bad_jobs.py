"""A worker whose jobs hang, kill it, or fail on one machine. It ends when all have got over that.

Usage: python -P bad_jobs.py MACHINE SERVER FOLDER

The workers of one step share the empty folder, and their jobs are named after it.
"""

import os
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from quorum.batteries import Run, Schedules, every
from quorum.blocking import connect


class Runs(NamedTuple):
    failed: int
    succeeded: int


def main(machine: str, server: str, folder: Path) -> None:
    """Run until each job has succeeded, which none does at its first attempt.

    `fail_on_first_machine` usually records no failed run, because another machine retries it.
    """

    def count_runs(job) -> Runs:
        status = schedules.read(Schedules.jobs).get(f"{folder.name}.{job.__name__}")
        return Runs(status.failures, status.successes) if status else Runs(0, 0)

    def hang(run: Run) -> None:
        if not count_runs(hang).failed:
            run.token.wait(3600)

    def kill_worker(run: Run) -> None:
        if not count_runs(kill_worker).failed:
            os.kill(os.getpid(), signal.SIGKILL)

    def fail_on_first_machine(run: Run) -> None:
        with suppress(FileExistsError):
            (folder / "broken").symlink_to(machine)
        if (folder / "broken").readlink().name == machine:
            raise OSError(f"{machine} is broken")

    with patch.object(socket, "gethostname", lambda: machine), connect(server) as shop:
        schedules = shop.part(lambda it: it.schedules)
        for job in (hang, fail_on_first_machine, kill_worker):
            with every(schedules, 1, job, name=f"{folder.name}.{job.__name__}", ttl=3, timeout=5):
                while not count_runs(job).succeeded:
                    time.sleep(0.5)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
