"""Partition test: real servers under network faults and kills, checked for linearizability.

    python -m tests.partitions                          three servers, then five
    python -m tests.partitions --servers 5 --rounds 10  each fault ten times
    python -m tests.partitions --plant stale-read       with a bug, so that it must fail

Each server has a network namespace of its own, with callers that read and write all the time. They
must make progress wherever a majority is reachable, and everywhere after each fault.

It needs Linux, `unshare` (util-linux) and `ip` (iproute2), and either root or unprivileged user
namespaces. It does not touch the machine's own network.

The exit status is 0 if all checks have passed, 1 if one has failed, and 2 if the test cannot run.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from argparse import SUPPRESS, ArgumentParser, Namespace, RawDescriptionHelpFormatter
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import mkdtemp

from benchmarks.hosts import ISOLATED, create_network, obstacle
from quorum import QuorumError
from tests.partitions.cluster import Cluster, Failure, check_linearizable
from tests.partitions.faults import FAULTS
from tests.partitions.server import BUGS


def main() -> int:
    """Run the test in new namespaces, and return the exit status."""
    options = _parser().parse_args()
    if not options.isolated:
        os.environ["PATH"] += ":/usr/sbin"
        if problem := obstacle():
            print(f"{problem}\n\n{__doc__}", file=sys.stderr)
            return 2
        line = [*ISOLATED, sys.executable, "-um", "tests.partitions", "--isolated", *sys.argv[1:]]
        return subprocess.run(line, check=False).returncode
    create_network()
    folder = Path(mkdtemp(prefix="partitions-"))
    try:
        for size in sorted(set(options.servers)):
            print(f"{size} servers")
            _test(Cluster(size, folder, options.plant), options)
    except Failure as failure:
        print(f"FAILED: {failure}. Each server's log and history are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _test(cluster: Cluster, options: Namespace) -> None:
    random, last_reads = Random(options.seed), []
    try:
        cluster.expect_progress(cluster.hosts)
        for _ in range(options.rounds):
            for fault in random.sample(FAULTS, len(FAULTS)):
                print(f"  {fault.__name__}")
                fault(cluster, cluster.leader_first(random))
                cluster.expect_progress(cluster.hosts)
        last_reads = cluster.read_everything()
    except Failure:
        with suppress(Failure, QuorumError):  # a server may be stuck because a write was lost
            last_reads = cluster.read_everything()
        raise
    finally:  # even after another failure, because a wrong answer matters most
        for host in cluster.hosts:
            host.kill()
        history = cluster.history()
        check_linearizable(history + last_reads)
    unknown = sum(operation.seen is None for operation in history)
    reads = sum(operation.value is None for operation in history)
    writes = len(history) - unknown - reads
    print(
        f"  linearizable: {reads:,} reads, {writes:,} writes, {unknown:,} writes without a result"
    )


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="python -m tests.partitions",
        description=__doc__,
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.add_argument("--servers", type=int, nargs="+", choices=(3, 5), default=[3, 5])
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault occurs")
    parser.add_argument("--seed", type=int, default=0, help="orders the faults and the followers")
    parser.add_argument("--plant", choices=BUGS, nargs=1, default=[], help="a bug for the servers")
    parser.add_argument("--isolated", action="store_true", help=SUPPRESS)
    return parser


if __name__ == "__main__":
    sys.exit(main())
