"""`python -m tests.simulation registry` checks the registry's invariants under faults."""

from __future__ import annotations

import argparse
import json
import logging
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any

import trio

from tests.simulation.registry import agentless, kept_rows
from tests.simulation.registry.chaos import Report, run
from tests.simulation.registry.fuzz import fuzz
from tests.simulation.registry.wan.federation import run as run_federation
from tests.simulation.registry.wan.traffic import table


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; the exit code is 1 after a violation."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation registry", description=__doc__
    )
    parser.add_argument("--seeds", type=int, default=20, help="number of seeds to run")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--length", type=float, help="seconds of fault injection per run")
    parser.add_argument("--datacenters", type=int, default=1, metavar="N", help="joined by a WAN")
    parser.add_argument(
        "--without-agents", action="store_true", help="run programs that know only the servers"
    )
    parser.add_argument(
        "--kept-rows", action="store_true", help="run programs whose rows change during outages"
    )
    parser.add_argument(
        "--traffic", action="store_true", help="print the idle traffic between data centres"
    )
    parser.add_argument(
        "--fuzz", type=int, metavar="N", help="send N extreme requests to real servers instead"
    )
    parser.add_argument("--json", action="store_true", help="print JSON instead of text")
    options = parser.parse_args(arguments)
    if options.seeds < 1:
        parser.error("--seeds must be at least 1, or nothing is checked")
    if options.traffic:
        for line in table():
            _print(line)
        return 0
    if options.fuzz:
        return _fuzz(options.fuzz, options.first)
    play: Callable[..., Report] = agentless.run if options.without_agents else run
    if options.kept_rows:
        play = kept_rows.run
    if options.datacenters > 1:
        play = partial(run_federation, datacenters=options.datacenters)
    length = {} if options.length is None else {"seconds": options.length}
    begun, reports = monotonic(), []
    for seed in range(options.first, options.first + options.seeds):
        reports.append(play(seed, **length))
        for violation in reports[-1].violations if not options.json else ():
            _print(f"seed {seed}: {violation}")
    result = summary(reports, seconds=monotonic() - begun)
    _print(json.dumps(result, indent=2) if options.json else as_text(result))
    if not (options.without_agents or options.kept_rows or result["counts"].get("reads")):
        sys.stderr.write("no read was answered, so nothing was checked: raise --length\n")
        return 1
    return 1 if result["violations"] else 0


def _fuzz(requests: int, seed: int) -> int:
    """Send this number of requests; the exit code is 1 if a server failed."""
    logging.disable(logging.WARNING)
    with TemporaryDirectory() as directory:
        report = trio.run(partial(fuzz, Path(directory), requests=requests, seed=seed))
    for fault in report.faults:
        _print(f"fault: {fault}")
    outcomes = ", ".join(f"{count:,} {name}" for name, count in sorted(report.outcomes.items()))
    _print(
        f"{report.requests:,} requests ({outcomes}); {len(report.faults)} faults; after a restart "
        f"all servers run, and {'have the same state' if report.equal else 'DIFFER'}"
    )
    return int(bool(report.faults) or not report.equal or not report.outcomes["answered"])


def summary(reports: Sequence[Report], *, seconds: float) -> dict[str, Any]:
    """Return all reports in one, fit for JSON."""
    counts: Counter[str] = Counter()
    for report in reports:
        counts += report.counts
    return {
        "seeds": len(reports),
        "seconds": round(seconds, 1),
        "virtual_seconds": round(sum(report.seconds for report in reports), 1),
        "violations": [
            {"seed": report.seed, "promise": violation.promise, "detail": violation.detail}
            for report in reports
            for violation in report.violations
        ],
        "counts": dict(sorted(counts.items())),
    }


def as_text(result: dict[str, Any]) -> str:
    """Return a summary for people."""
    counts = "\n".join(f"  {count:>9,}  {name}" for name, count in result["counts"].items())
    return (
        f"{result['seeds']} seeds, {result['virtual_seconds']:,} s of virtual time in "
        f"{result['seconds']} s, {len(result['violations'])} violations\n{counts}"
    )


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
