"""`python -m tests.simulation api` checks the public API of `quorum` under faults and runbooks."""

from __future__ import annotations

import argparse
import gc
import itertools
import logging
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from time import process_time
from traceback import format_exception

import trio

from tests.simulation.api.network import HERE
from tests.simulation.api.run import PROCEDURES, Report, run

PROGRESS_SEEDS = 100
"""The number of seeds between two lines of progress."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; the exit code is 1 after a violation."""
    return run_seeds(run, "api", __doc__, arguments, PROCEDURES)


def run_seeds(
    run: Callable[[int], Report],
    name: str,
    purpose: str | None,
    arguments: Sequence[str] | None,
    procedures: Sequence[str] = (),
) -> int:
    """Be the command of the simulator with this name, whose seeds take turns with `procedures`."""
    parser = argparse.ArgumentParser(prog=f"python -m tests.simulation {name}", description=purpose)
    parser.add_argument("--seeds", type=int, default=20, help="number of seeds to run")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--trace", action="store_true", help="print the events and logs of a run")
    if procedures:
        parser.add_argument("--procedure", choices=procedures, help="skip the seeds of all others")
    options = parser.parse_args(arguments)
    if options.seeds < 1:
        parser.error("--seeds must be at least 1, or nothing is checked")
    seeds: Iterator[int] = itertools.count(options.first)
    if procedures and options.procedure:
        seeds = (seed for seed in seeds if procedures[seed % len(procedures)] == options.procedure)
    if options.trace:
        handler = logging.StreamHandler(sys.stdout)
        handler.addFilter(_add_place)
        layout = "%(seconds)8.3f %(machine)-8s %(message)s"
        logging.basicConfig(level=logging.INFO, format=layout, handlers=[handler])
    else:
        logging.disable(logging.CRITICAL)
    gc.freeze()  # or each collection looks at all imported modules
    counts: Counter[str] = Counter()
    violations, seconds, began = 0, 0.0, process_time()
    for done, seed in enumerate(itertools.islice(seeds, options.seeds), 1):
        report = run(seed)
        counts += report.counts
        seconds += report.seconds
        if report.violation is not None:
            violations += 1
            _print(*format_exception(report.violation) if options.trace else ())
            _print(f"seed {seed} ({report.procedure}): {report.violation}")
        if done % PROGRESS_SEEDS == 0 or done == options.seeds:
            _print(
                f"{done:,} of {options.seeds:,} seeds, {seconds:,.0f} s of virtual time in "
                f"{process_time() - began:,.0f} s of CPU time, {violations} violations"
            )
    _print(*(f"  {count:>9,}  {name}" for name, count in sorted(counts.items())))
    return 1 if violations else 0


def _add_place(record: logging.LogRecord) -> bool:
    """Add the virtual time and the machine to a line of the log."""
    record.seconds, record.machine = trio.current_time(), HERE.get("world")
    return True


def _print(*lines: str) -> None:
    sys.stdout.writelines(f"{line.rstrip()}\n" for line in lines)
    sys.stdout.flush()
