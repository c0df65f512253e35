"""Mutation tests: break each rule in turn, and check that a test fails."""

from __future__ import annotations

import argparse
import json
import logging
import sys
from typing import Any

from tests.mutation.framework import Mutation, run_within
from tests.mutation.table import MUTATIONS, all_mutations


def main(arguments: list[str] | None = None, *, mutations: dict[str, Mutation] = MUTATIONS) -> int:
    """Run the mutations asked for; return 1 if one was not caught."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.mutation",
        description="Break one rule at a time, in memory only, and show what detects it. A "
        "broken rule that goes undetected is a gap in the tests.",
    )
    parser.add_argument("name", nargs="*", default=["all"], help="mutations to run (default: all)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    parser.add_argument("--list", action="store_true", help="list the mutations and exit")
    parser.add_argument(
        "--within", metavar="TEST", help="run this pytest item with the mutation applied"
    )
    options = parser.parse_args(arguments)
    unknown = [name for name in options.name if name != "all" and name not in mutations]
    if unknown:
        parser.error(f"no such mutation: {', '.join(unknown)}; --list prints all")
    names = list(mutations) if "all" in options.name else options.name
    if options.list:
        _write("\n".join(f"{name:<38} {mutations[name].description}" for name in names))
        return 0
    if options.within:
        return run_within(mutations[names[0]], options.within)
    results = []
    for name in names:
        results.append(run_mutation(mutations[name]))
        if not options.json:
            _write(_line(results[-1]))
    if options.json:
        _write(json.dumps(results, indent=1))
    else:
        caught = sum(result["caught"] for result in results)
        _write(f"{caught} of {len(results)} caught")
    return 0 if all(result["caught"] for result in results) else 1


def run_mutation(mutation: Mutation) -> dict[str, Any]:
    """Run one mutation. It counts as caught if all its detectors detect it."""
    verdicts = mutation.verdicts()
    return {
        "name": mutation.name,
        "pitfall": mutation.description,
        "caught_by": "; ".join(verdict.by for verdict in verdicts),
        "seeds": max(verdict.seeds for verdict in verdicts),
        "caught": all(verdict.caught for verdict in verdicts),
    }


def _line(result: dict[str, Any]) -> str:
    seeds = f" after {result['seeds']} seeds" if result["seeds"] else ""
    verdict = "caught by" if result["caught"] else "NOT CAUGHT by"
    return f"{result['name']:<38} {verdict} {result['caught_by']}{seeds}\n    {result['pitfall']}"


def _write(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    logging.getLogger().addHandler(logging.NullHandler())  # the simulated servers warn a lot
    sys.exit(main(mutations=all_mutations()))
