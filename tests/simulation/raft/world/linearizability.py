"""Checks that histories of lists, to which unique values are appended, are linearizable.

The lists are those of `tests.simulation.raft.world.machines.Lists`. Different lists are
independent, so each is searched by itself; `quorum.testing._linearizability` has the search.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import frozen

from quorum.testing._linearizability import Values, is_linearizable


@frozen
class Operation:
    """An append (`value` is given) or a read of one list."""

    key: str
    invoked: float
    returned: float
    """Infinite when the outcome is unknown."""
    value: int | None
    seen: Values | None
    """The list as the client saw it; None when it saw nothing."""

    def after(self, state: Values) -> Values | None:
        """See `TimedOperation`."""
        after = state if self.value is None else (*state, self.value)
        return after if self.seen is None or self.seen == after else None


def unexplained(history: Iterable[Operation]) -> str | None:
    """Return the name of a list whose history is not linearizable, or None.

    Raise `SearchLimitExceeded` if a history has too much concurrency to decide.
    """
    lists: dict[str, list[Operation]] = {}
    for operation in history:
        lists.setdefault(operation.key, []).append(operation)
    return next((key for key, part in lists.items() if not linearizable(part)), None)


def linearizable(history: Iterable[Operation]) -> bool:
    """Return True if the operations on one list are linearizable."""
    everything = list(history)
    # An append of unknown outcome that no client saw need not have happened.
    visible = {value for operation in everything for value in operation.seen or ()}
    return is_linearizable(
        [
            operation
            for operation in everything
            if operation.seen is not None or operation.value in visible
        ],
        (),
    )
