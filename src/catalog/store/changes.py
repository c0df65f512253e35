"""The latest changes of a table, so that subscribers can continue after a lost connection.

A subscriber with an index gets all later changes, in order and once, as with etcd's watches. If the
log of changes does not go back that far, it gets all its rows again. There is never a silent gap.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Hashable
from typing import Generic, TypeVar

from attrs import Factory, define, frozen

Row = TypeVar("Row")

CHANGES_MAX = 8192
"""How many changes of one table are kept.

For service instances that is about 10 MB, and covers some minutes of a busy cluster.
"""


class ChangeKind(enum.Enum):
    """The kind of a change."""

    ADDED = "added"
    UPDATED = "updated"
    REMOVED = "removed"


@frozen
class RowChange(Generic[Row]):
    """A row entered a group of rows, changed in it, or left it."""

    index: int
    kind: ChangeKind
    row: Row
    """The new state; the last one if the row was removed."""


@define
class ChangeLog(Generic[Row]):
    """Changes by group, oldest first. Their number is limited for all groups together."""

    floor: int = 0
    """All changes after this log index are still here; earlier ones may have been dropped."""
    limit: int = CHANGES_MAX
    _groups: deque[Hashable] = Factory(deque)
    """The group of each change, in the order of the changes."""
    _changes: dict[Hashable, deque[RowChange[Row]]] = Factory(dict)

    def record(self, group: Hashable, change: RowChange[Row]) -> None:
        """Add a change; drop the oldest one if there are too many."""
        self._groups.append(group)
        self._changes.setdefault(group, deque()).append(change)
        if len(self._groups) > self.limit:
            oldest = self._groups.popleft()
            forgotten = self._changes[oldest].popleft()
            self.floor = max(self.floor, forgotten.index)
            if not self._changes[oldest]:
                del self._changes[oldest]

    def since(self, group: Hashable, after: int) -> tuple[RowChange[Row], ...] | None:
        """Return the changes of a group after an index; `None` if some of them were dropped."""
        if after < self.floor:
            return None
        newest_first = []
        for change in reversed(self._changes.get(group, ())):
            if change.index <= after:
                break
            newest_first.append(change)
        return tuple(reversed(newest_first))
