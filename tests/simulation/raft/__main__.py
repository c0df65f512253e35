"""Simulate Raft under random faults: `python -m tests.simulation raft --seeds 100`.

`--exhaustive` explores every ordering of events instead, and `--links 5` every partial partition.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from time import perf_counter

from tests.simulation.raft import link_table, search
from tests.simulation.raft.links import HOLD_MIN
from tests.simulation.raft.soak import soak
from tests.simulation.raft.world import pages
from tests.simulation.raft.world.report import Report
from tests.simulation.raft.world.trial import STEPS, run


def main(arguments: list[str] | None = None) -> int:
    """Run the selected seeds; return 1 after a violation."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation raft",
        description="Run simulated Raft clusters under crashes, partitions, lost messages and slow "
        "or failing disks, and check every promise after every step. A seed decides a whole run.",
    )
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds (default 100)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default 1)")
    parser.add_argument(
        "--steps", type=int, default=STEPS, help=f"steps with faults per seed (default {STEPS})"
    )
    parser.add_argument("--nodes", type=int, default=3, help="initial voters (default 3)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of text")
    parser.add_argument(
        "--trace",
        nargs="?",
        const=".",
        metavar="DIR",
        help="write seed-N.txt into DIR (default: here) for each seed that "
        "has a violation, and always for a single seed",
    )
    parser.add_argument(
        "--soak", type=float, metavar="SECONDS", help="run real drivers and journals this long"
    )
    search.add_options(parser)
    link_table.add_options(parser)
    options = parser.parse_args(arguments)
    if min(options.seeds, options.steps, options.nodes) < 1:
        parser.error("--seeds, --steps and --nodes must be at least 1")
    if options.hold < HOLD_MIN:
        parser.error(f"--hold must be at least {HOLD_MIN:.0f}, to see anything")
    if options.trace and not Path(options.trace).is_dir():
        parser.error(f"--trace: there is no directory {options.trace}")
    if options.exhaustive:
        try:
            budget = search.budget_of(options.budget)
        except ValueError as error:
            parser.error(str(error))
        _write(search.search(options, budget, perf_counter))
        return 1 if options.failed else 0
    if options.soak:
        _write(f"at most {size} {what}" for what, size in soak(options.first, options.soak).items())
        return 0
    if options.links:
        return _links(options)
    total = Report()
    begin = perf_counter()
    for seed in range(options.first, options.first + options.seeds):
        report = run(seed, steps=options.steps, nodes=options.nodes, trace=bool(options.trace))
        if options.trace and (report.violations or options.seeds == 1):
            pages.write(Path(options.trace), report)
        report.timeline.clear()
        total.add(report)
    seconds = perf_counter() - begin
    if options.json:
        _write([json.dumps(total.as_dict(seconds=seconds))])
    else:
        _write([total.as_text(seconds=seconds)])
    if total.why_undecided:
        sys.stderr.write(f"{total.why_undecided}\n")
    return 1 if total.violations or total.why_undecided else 0


def _links(options: argparse.Namespace) -> int:
    """Run the partial partitions; return 1 if any has an unexpected outcome."""
    table = link_table.table(
        options.links, one_way=options.one_way, hold=options.hold, seed=options.first
    )
    rows = list(table)
    _write(link_table.report(rows, as_json=options.json))
    return 1 if any(row.broken for row in rows) else 0


def _write(lines: object) -> None:
    assert hasattr(lines, "__iter__")
    for line in lines:
        sys.stdout.write(f"{line}\n")


if __name__ == "__main__":
    sys.exit(main())
