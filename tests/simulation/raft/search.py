"""Command-line options and output for the exhaustive search."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable
from typing import Any

import attrs

from tests.simulation.raft.exhaustive import Budget, Search

DEPTH = 9
SECONDS = 120.0
UNDECIDED = (
    "undecided: the search ran out of time, or had no event to try. Lower --depth or --nodes, "
    "change the --budget, or raise --seconds\n"
)


def add_options(parser: argparse.ArgumentParser) -> None:
    """The options of `--exhaustive`; without a `--budget` it is the default one."""
    group = parser.add_argument_group("exhaustive search")
    group.add_argument(
        "--exhaustive", action="store_true", help="try every ordering of events instead of seeds"
    )
    group.add_argument(
        "--depth", type=int, default=DEPTH, help=f"maximum events per history (default {DEPTH})"
    )
    group.add_argument(
        "--seconds", type=float, default=SECONDS, help=f"time limit (default {SECONDS:.0f})"
    )
    group.add_argument(
        "--budget",
        nargs="*",
        metavar="NAME=COUNT",
        default=[],
        help="maximum occurrences of each event: "
        + ", ".join(f"{field.name}={int(field.default or 0)}" for field in attrs.fields(Budget)),
    )


def budget_of(words: list[str]) -> Budget:
    """Read `name=count` words; raise ValueError for what is not in a `Budget`."""
    names = {field.name for field in attrs.fields(Budget)}
    counts: dict[str, Any] = {}
    for word in words:
        name, _, count = word.partition("=")
        if name not in names or not count.isdigit():
            raise ValueError(f"{word!r} is not NAME=COUNT with a name of {sorted(names)}")
        counts[name] = bool(int(count)) if name in ("instant_disks", "protected") else int(count)
    return Budget(**counts)


def search(options: argparse.Namespace, budget: Budget, clock: Callable[[], float]) -> list[str]:
    """Search as the options say; return the report, in lines. The clock is in seconds."""
    begin = clock()
    work = Search(options.nodes, budget)
    work.run(options.depth, lambda: clock() - begin > options.seconds)
    seconds = clock() - begin
    options.failed = work.violation is not None or not _is_decided(work, options.depth)
    if options.failed and work.violation is None:
        sys.stderr.write(UNDECIDED)
    return [json.dumps(as_dict(work, seconds))] if options.json else as_text(work, seconds)


def _is_decided(work: Search, depth: int) -> bool:
    return work.depth > 0 and (work.complete or work.depth == depth)


def as_dict(work: Search, seconds: float) -> dict[str, Any]:
    """Return the results for JSON output."""
    violations = []
    if work.violation is not None:
        found = work.violation
        history = {"history": work.history}
        violations.append({"promise": found.promise, "detail": found.detail, **history})
    return {
        "nodes": work.nodes,
        "budget": attrs.asdict(work.budget),
        "states": work.states,
        "local_states": work.local_states,
        "transitions": work.transitions,
        "depth": work.depth,
        "complete": work.complete,
        "seconds": round(seconds, 1),
        "states_per_second": round(work.states / seconds),
        "violations": violations,
    }


def as_text(work: Search, seconds: float) -> list[str]:
    """Format the report as text."""
    reach = "every history within the budget" if work.complete else "every history"
    lines = [
        f"{work.nodes} servers, {work.budget}",
        f"{reach} of up to {work.depth} events",
        f"{work.states} distinct states ({work.local_states} of single servers)",
        f"{work.transitions} transitions, {seconds:.1f} s, {work.states / seconds:.0f} states/s",
    ]
    if work.violation is None:
        return [*lines, "no promise broken"]
    numbered = [f"  {number:2} {line}" for number, line in enumerate(work.history, 1)]
    return [*lines, str(work.violation), "the shortest history to it:", *numbered]
