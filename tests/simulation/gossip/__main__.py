"""``python -m tests.simulation gossip`` checks invariants or runs a measurement."""

from __future__ import annotations

import argparse
import gc
import json
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from inspect import signature
from pathlib import Path
from time import monotonic, process_time
from typing import Any

from tests.simulation.gossip import chaos, record_chaos
from tests.simulation.gossip.report import Report
from tests.simulation.gossip.runs import Kept
from tests.simulation.gossip.scenarios import SCENARIOS
from tests.simulation.gossip.scenarios.result import Mapper

GARBAGE_MIN = 50_000
"""New objects before the collector looks for cycles; a run makes many, next to none in cycles."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; the exit code is 1 after a violation."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation gossip", description=__doc__)
    parser.add_argument("--scenario", choices=sorted(SCENARIOS), help="run this benchmark instead")
    parser.add_argument("--seeds", type=int, help="number of seeds (default: 20, or per scenario)")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument(
        "--periods", type=float, default=150, help="protocol periods of fault injection"
    )
    parser.add_argument("--seconds", type=float, help="time limit, even if seeds remain")
    parser.add_argument("--nodes", type=int, help="cluster size (default: random per seed)")
    parser.add_argument("--processes", type=int, help="parallel processes for a scenario")
    parser.add_argument("--keep", type=Path, help="save a scenario's runs here, to resume later")
    parser.add_argument("--records", action="store_true", help="let members publish records")
    parser.add_argument("--trace", action="store_true", help="print the events of a run")
    parser.add_argument("--json", action="store_true", help="print JSON instead of text")
    options = parser.parse_args(arguments)
    gc.set_threshold(GARBAGE_MIN)
    return _measure(options) if options.scenario else _sweep(options)


def _measure(options: argparse.Namespace) -> int:
    scenario = SCENARIOS[options.scenario]
    known = signature(scenario).parameters
    given = {"seeds": options.seeds, "nodes": options.nodes, "first": options.first}
    unknown = [name for name, value in given.items() if value is not None and name not in known]
    if "mapper" not in known:
        unknown += [name for name in ("processes", "keep") if getattr(options, name)]
    if unknown:
        sys.stderr.write(f"scenario {options.scenario} takes no --{unknown[0]}\n")
        return 2
    chosen: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
    if "clock" in known:
        chosen["clock"] = process_time
    with ProcessPoolExecutor(options.processes) as pool:
        if "mapper" in known:
            mapper: Mapper = pool.map if options.processes else map
            chosen["mapper"] = Kept(options.keep, mapper) if options.keep else mapper
        result = scenario(**chosen)
    _print(json.dumps(result.as_dict(), indent=2) if options.json else result.as_text())
    return 0 if result.ok else 1


def _sweep(options: argparse.Namespace) -> int:
    run = record_chaos.run if options.records else chaos.run
    report, start = Report(), monotonic()
    seeds = options.seeds if options.seeds is not None else 20
    for seed in range(options.first, options.first + seeds):
        if options.seconds is not None and monotonic() - start > options.seconds:
            break
        report.add(run(seed, nodes=options.nodes, periods=options.periods, trace=options.trace))
    seconds = monotonic() - start
    if options.trace:
        _print("\n".join(report.timeline))
    if options.json:
        _print(json.dumps(report.as_dict(seconds=seconds), indent=2))
    else:
        _print(report.as_text(seconds=seconds))
    if not report.seeds:
        sys.stderr.write("no seed was run, so nothing was checked: raise --seeds or --seconds\n")
    return 1 if report.violations or not report.seeds else 0


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")


if __name__ == "__main__":
    sys.exit(main())
