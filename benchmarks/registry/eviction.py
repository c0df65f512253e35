"""The time from killing a worker until a consumer sees it evicted, with real processes.

It compares `examples/scheduler`, which learns of the crash by gossip, with `examples/gpus.py`,
whose `KeptTable` has the guides' TTL of ten seconds. Both have three servers and default settings.
"""

from __future__ import annotations

import random
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import monotonic, sleep

import catalog.blocking
from benchmarks.show import finish, parser_for, spread
from examples import gpus
from quorum.blocking import fail_after
from quorumkit import free_ports

DEMO = Path(gpus.__file__).with_name("scheduler") / "demo.py"
TIMEOUT_SECONDS = 120
COLUMNS = {"registry": "Registry", "seconds": "Seconds", "ratio": "Ratio"}


def with_gossip() -> float:
    """Run the scheduler's demo, and return the time of its first row without the killed worker."""
    output = subprocess.check_output([sys.executable, DEMO], text=True)
    worker, *rows = output.partition("Killing the worker ")[2].splitlines()
    return next(float(row.split()[0]) for row in rows if worker not in row)


def with_kept_table() -> float:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    with TemporaryDirectory() as directory, ExitStack() as stack, fail_after(TIMEOUT_SECONDS):

        def start(name: str, bind: str, *model: str) -> subprocess.Popen[bytes]:
            line = [sys.executable, gpus.__file__, name, bind, addresses[0], *model]
            process = subprocess.Popen(
                line, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
            stack.callback(stack.enter_context(process).kill)
            return process

        for number in range(3):
            start(f"s{number}", addresses[number])
        worker = start("w", addresses[3], "h100")
        assert worker.stdout is not None
        worker.stdout.readline()  # its first line shows that the cluster has formed
        with catalog.blocking.connect(addresses[0], gpus.Gpus) as client:
            watch = client.watch(gpus.Gpus.listed)
            next(workers for workers in watch if workers)
            sleep(random.uniform(0, 10))  # the result depends on the time since the last renewal
            worker.kill()
            killed_at = monotonic()
            next(workers for workers in watch if not workers)
            return monotonic() - killed_at


def main(arguments: list[str]) -> None:
    options = parser_for(__doc__).parse_args(arguments)
    trials = [(with_gossip(), with_kept_table()) for _ in range(1 if options.quick else 5)]
    gossip, kept = zip(*trials, strict=True)
    rows = [
        {"registry": name, "seconds": spread(times), "ratio": median(times) / median(kept)}
        for name, times in (("Raft and gossip", gossip), ("KeptTable", kept))
    ]
    finish("eviction", rows, COLUMNS, options)
