"""The replicated class and call arguments for the `calls` and `large` benchmarks."""

from __future__ import annotations

import sys
from dataclasses import dataclass, field

from benchmarks.raft.orders import ORDER, Order
from quorum import command
from quorum._cli.bench_harness.cluster import Program

PROGRAM = Program(
    "quorum",
    (sys.executable, "-m", "quorum._cli.bench_harness.node", "benchmarks.raft.store:Store"),
)
KEYS = [f"key-{number:04}" for number in range(1000)]
VALUE = ORDER
PUT = "put(KEYS[n % 1000], VALUE)"
FEW = 150
"""The number of records in a small state."""
PUT_FEW = f"put(KEYS[n % {FEW}], VALUE)"
GET = "get(KEYS[n % 1000])"


@dataclass
class Job:
    """A typical record."""

    name: str
    owner: str
    priority: int
    done: bool
    tags: list[str]


@dataclass
class Store:
    """Orders by key, as in etcd, and two dicts that can be made large."""

    values: dict[str, Order] = field(default_factory=dict)
    numbers: dict[str, int] = field(default_factory=dict)
    records: dict[str, Job] = field(default_factory=dict)

    @command
    def put(self, key: str, value: Order) -> None:
        """Set a key."""
        self.values[key] = value

    def get(self, key: str) -> Order | None:
        """Return the value of a key."""
        return self.values.get(key)

    @command
    def fill(self, what: str, start: int, stop: int) -> None:
        """Add `numbers` or `records`."""
        for number in range(start, stop):
            key = f"item-{number:08}"
            if what == "numbers":
                self.numbers[key] = number
            else:
                self.records[key] = Job(
                    key, f"user-{number % 500}", number % 10, done=False, tags=["batch"]
                )

    def size(self) -> int:
        """Return how many numbers and records there are."""
        return len(self.numbers) + len(self.records)
