"""Measures a large `Table`: the CPU time of pagination, counts and writes, and memory usage.

    python -m benchmarks tables [--rows 1000000] [--against OTHER/.venv/bin/python]

Half of the rows have the status "open". `--against` runs the same workload in an interpreter with
another release of quorumkit. Releases without `Table.select` paginate and count with `where`.
"""

from __future__ import annotations

import gc
import json
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count, islice
from random import Random
from time import process_time
from typing import Any

import trio

from benchmarks.show import finish, parser_for
from quorum import command
from quorum.batteries import Table
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica

COLUMNS = {"what": "what", "ours": "this release", "theirs": "other release", "ratio": "ratio"}
SMALL = 10_000
ROUNDS = 5


@dataclass(frozen=True)
class Ticket:
    """A row with two indexed fields."""

    status: str
    team: int
    title: str


@dataclass
class Desk:
    """The replicated class of the benchmark."""

    tickets: Table[int, Ticket] = field(default_factory=Table)

    @command
    def file(self, number: int, ticket: Ticket) -> None:
        """Write one row."""
        self.tickets.put(number, ticket)

    def newest(self) -> list[Ticket]:
        """Return the newest 20 open tickets."""
        if hasattr(Table, "select"):
            return list(self.tickets.select("status", "open").page(20, reverse=True).values())
        return list(islice(reversed(self.tickets.where("status", "open").values()), 20))

    def open(self) -> int:
        """Count the open tickets."""
        find = getattr(self.tickets, "select", self.tickets.where)
        return len(find("status", "open"))


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--against", metavar="PYTHON", help="an interpreter with another release")
    options = parser.parse_args(argv)
    size = 1000 if options.quick else options.rows
    ours = measure_with(sys.executable, size)
    theirs = measure_with(options.against, size) if options.against else {}
    rows = [{"what": what, "ours": figure} for what, figure in ours.items()]
    for row, figure in zip(rows, theirs.values(), strict=False):
        row |= {"theirs": figure, "ratio": f"{row['ours'] / figure:.3g}"}
    finish("tables", rows, COLUMNS, options, note="ratio: this release to the other one")


def measure_with(python: str, size: int) -> Any:
    line = [python, "-m", "benchmarks.raft.tables", str(size)]
    return json.loads(subprocess.run(line, stdout=subprocess.PIPE, check=True).stdout)


def measure(size: int) -> dict[str, float]:
    figures = {"`do` with one `put`, µs": trio.run(measure_do, min(size, 2000))}
    tracemalloc.start()
    desk = filled(min(size, 100_000))
    figures["memory per row, bytes"] = tracemalloc.get_traced_memory()[0] / len(desk.tickets)
    tracemalloc.stop()
    for rows in (min(size, SMALL), size):
        desk = filled(rows)
        figures[f"newest 20 open of {rows:,} rows, µs"] = microseconds(desk.newest)
        figures[f"count of open among {rows:,} rows, µs"] = microseconds(desk.open)
    random = Random(2)
    write = lambda: desk.tickets.put(random.randrange(size << 10), ticket(random.randrange(size)))
    return figures | {"`put` of a random key, two indexes, µs": microseconds(write)}


def ticket(number: int) -> Ticket:
    return Ticket("open" if number % 2 else "closed", number % 5, f"ticket {number}")


def filled(size: int) -> Desk:
    """Return a desk that has its two indexes, and has been scanned."""
    desk = Desk()
    for number in range(size):
        desk.tickets.put(number << 10, ticket(number))
    desk.tickets.where("status", "open", 1)
    desk.tickets.where("team", 0, 1)
    desk.tickets.scan(limit=1)
    return desk


def microseconds(function: Callable[[], object]) -> float:
    """Return the CPU time of one call, in the best of several rounds."""
    gc.collect()
    rounds = []
    for _ in range(ROUNDS):
        began = process_time()
        for calls in count(1):
            function()
            if calls & (calls - 1) == 0 and (seconds := process_time() - began) > 0.05:
                rounds.append(seconds / calls)
                break
    return min(rounds) * 1e6


async def measure_do(calls: int) -> float:
    """Return the CPU time of a `do` at a single server in memory, in the best of several rounds."""
    rounds, storage = [], MemoryStorage(members=Members(["a"]))
    links = MemoryNetwork().link("a")
    async with open_replica("a", Desk(), storage=storage, links=links) as desk:
        for _ in range(ROUNDS):
            began = process_time()
            for number in range(calls):
                await desk.do(Desk.file, number % 100, ticket(number))
            rounds.append((process_time() - began) / calls)
    return min(rounds) * 1e6


if __name__ == "__main__":
    print(json.dumps(measure(int(sys.argv[1]))))
