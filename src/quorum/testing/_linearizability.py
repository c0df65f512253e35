"""A linearizability checker for client histories.

The definition is Herlihy and Wing's: each operation must appear to take effect at one instant
between its call and its return. The search is Wing and Gong's with Lowe's memoization: pick an
operation that no pending one must precede, apply it to the model, and continue; remember every (set
of operations done, state) that led nowhere. An operation whose outcome is unknown may happen at any
time after its call, or never.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from math import inf
from typing import Protocol, TypeAlias

from attrs import define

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


@define
class _Call:
    """A node in the list of calls and returns, in the order of time."""

    operation: TimedOperation | None
    """None in the head of the list."""
    bit: int
    match: _Call | None = None
    """A call's return; None in a return."""
    before: _Call | None = None
    after: _Call | None = None


def is_linearizable(operations: Sequence[TimedOperation], state: Values) -> bool:
    """Return True if the operations are linearizable, starting from this state."""
    completed_mask = sum(
        1 << position for position, each in enumerate(operations) if each.returned < inf
    )
    head = _timeline(operations)
    done = 0
    visited: set[tuple[int, Values]] = set()
    path: list[tuple[_Call, Values]] = []
    entry = head.after
    while completed_mask & ~done:
        if entry is not None and entry.operation is not None and entry.match is not None:
            after = entry.operation.after(state)
            if after is not None and (done | entry.bit, after) not in visited:
                if len(visited) >= STATES_MAX:
                    raise SearchLimitExceeded(
                        f"over {STATES_MAX} states for {len(operations)} operations"
                    )
                visited.add((done | entry.bit, after))  # unless the search succeeds from there
                path.append((entry, state))
                done, state = done | entry.bit, after
                _unlink(entry)
                entry = head.after
            else:
                entry = entry.after
        else:
            # A return whose call has not been placed: everything placed so far was too early.
            if not path:
                return False
            entry, state = path.pop()
            done &= ~entry.bit
            _relink(entry)
            entry = entry.after
    return True


def _timeline(operations: Sequence[TimedOperation]) -> _Call:
    """Calls and returns as a linked list; at the same moment, calls come first."""
    moments: list[tuple[float, int, int, _Call]] = []
    for position, operation in enumerate(operations):
        return_node = _Call(operation, 1 << position)
        call = _Call(operation, 1 << position, match=return_node)
        moments.append((operation.invoked, 0, position, call))
        moments.append((operation.returned, 1, position, return_node))
    moments.sort(key=lambda moment: moment[:3])
    head = last = _Call(None, 0)
    for *_, call in moments:
        last.after, call.before = call, last
        last = call
    return head


def _unlink(call: _Call) -> None:
    """Take a call and its return out of the timeline."""
    for each in (call, call.match):
        assert each is not None
        assert each.before is not None
        each.before.after = each.after
        if each.after is not None:
            each.after.before = each.before


def _relink(call: _Call) -> None:
    """Put them back where they were."""
    for each in (call.match, call):
        assert each is not None
        assert each.before is not None
        each.before.after = each
        if each.after is not None:
            each.after.before = each
