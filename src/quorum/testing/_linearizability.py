"""A linearizability checker for client histories.

The definition is Herlihy and Wing's: each operation must appear to take effect at one instant
between its call and its return. The search is Wing and Gong's with Lowe's memoization: pick an
operation that no pending one must precede, apply it to the model, and continue; remember every (set
of operations done, state) that led nowhere. An operation whose outcome is unknown may happen at any
time after its call, or never.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from math import inf
from typing import Protocol, TypeAlias

Values: TypeAlias = tuple[Hashable, ...]
"""A state, e.g. the values of a list."""

STATES_MAX = 100_000
"""The search limit in states. A typical history needs about one state per operation."""


class SearchLimitExceeded(Exception):
    """The search gave up: neither a proof nor a refutation."""


class TimedOperation(Protocol):
    """The interface of an operation in a history."""

    @property
    def invoked(self) -> float:
        """The time of the call."""
        ...

    @property
    def returned(self) -> float:
        """The time of the return; infinite if the outcome is unknown."""
        ...

    def after(self, state: Values) -> Values | None:
        """Return the state after this operation, or None if its result is impossible here."""
        ...


def is_linearizable(operations: Sequence[TimedOperation], state: Values) -> bool:
    """Return True if the operations are linearizable, starting from this state."""
    # A set of operations is a bit mask of their positions in this list.
    ordered = sorted(operations, key=lambda operation: operation.invoked)
    completed = sum(1 << at for at, operation in enumerate(ordered) if operation.returned < inf)
    visited: set[tuple[int, Values]] = set()
    stack = [((1 << len(ordered)) - 1, state)]
    while stack:
        remaining, state = node = stack.pop()
        if not remaining & completed:
            return True
        if node not in visited:
            if len(visited) >= STATES_MAX:
                raise SearchLimitExceeded(f"over {STATES_MAX} states for {len(ordered)} operations")
            visited.add(node)
            stack += reversed(list(_successors(ordered, remaining, state)))
    return False


def _successors(
    ordered: Sequence[TimedOperation], remaining: int, state: Values
) -> Iterator[tuple[int, Values]]:
    """Apply each operation that was invoked before any of the remaining ones had returned."""
    untried = remaining
    first_return = inf
    while lowest_bit := untried & -untried:
        operation = ordered[lowest_bit.bit_length() - 1]
        if operation.invoked > first_return:
            return
        if (after := operation.after(state)) is not None:
            yield remaining ^ lowest_bit, after
        untried = untried ^ lowest_bit
        first_return = min(first_return, operation.returned)
