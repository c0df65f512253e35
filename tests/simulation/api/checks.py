"""The guarantees, as callers can observe them. Each method raises `Violation` if one is broken."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import trio
from attrs import define, field

from tests.simulation.raft.world.invariants import Violation


def require(condition: object, promise: str, detail: str) -> None:
    """Raise `Violation` unless the condition holds."""
    if not condition:
        raise Violation(promise, f"at {trio.current_time():.2f} s {detail}")


@define
class Orders:
    """The list of orders, which every call returns in full.

    The calls are linearizable exactly if all these lists are beginnings of one list, and each call
    returns at least what any call had returned before it began.
    """

    longest: list[int] = field(factory=list)
    refused: set[int] = field(factory=set)
    """The orders whose callers were told that nothing was written."""

    def saw(self, numbers: list[int], *, known: Sequence[int]) -> None:
        """Check a result; `known` is the longest list at the beginning of the call."""
        require(len(set(numbers)) == len(numbers), "Exactly once", f"the orders are {numbers}")
        shared = min(len(numbers), len(self.longest))
        require(
            len(numbers) >= len(known) and numbers[:shared] == self.longest[:shared],
            "Linearizability",
            f"a call returned {numbers}; {len(known)} of {self.longest} were known before it",
        )
        self.longest = max(self.longest, numbers, key=len)
        written = self.refused.intersection(numbers)
        require(not written, "Nothing was written", f"the refused orders {written} are there")


@define
class Holders:
    """The blocks that run under the lock."""

    inside: list[str] = field(factory=list)
    token: int = 0

    @contextmanager
    def holding(self, name: str, token: int) -> Iterator[None]:
        """Check one block."""
        require(not self.inside, "Mutual exclusion", f"{name} holds the lock beside {self.inside}")
        require(token > self.token, "Fencing tokens", f"{name} got {token} after {self.token}")
        self.token = token
        self.inside.append(name)
        try:
            yield
        finally:
            self.inside.remove(name)


@define
class Keys:
    """The keys of `Leases`, each of which is put once."""

    versions: dict[int, str] = field(factory=dict)
    unseen: set[str] = field(factory=set)
    """The stored keys that the watcher has to report."""
    seen: set[str] = field(factory=set)
    """The keys that it has reported, or that were requested before it began again."""
    requested: set[str] = field(factory=set)

    def stored(self, key: str, version: int) -> None:
        """Check the version of a key."""
        other = self.versions.setdefault(version, key)
        require(other == key, "Fencing tokens", f"{key} and {other} got the version {version}")
        self.unseen.add(key)

    def check_watcher(self) -> None:
        """Check that the watcher has missed nothing without an error."""
        missed = sorted(self.unseen - self.seen)
        require(not missed, "Watchers miss nothing", f"the watcher has not reported {missed}")


@define
class Items:
    """The items of the queue since the cluster was last restored or recovered."""

    put: list[int] = field(factory=list)
    taken: list[int] = field(factory=list)

    def check(self, left: Sequence[int]) -> None:
        """Check that each item was taken once, or is left in the queue."""
        counts = Counter((*self.taken, *left))
        twice = [item for item, count in counts.items() if count > 1]
        require(not twice, "Exactly once", f"the items {twice} were delivered twice")
        lost = [item for item in self.put if item not in counts]
        require(not lost, "A cancelled wait takes nothing", f"the items {lost} are lost")
