"""The latest changes of services, so that subscribers can continue after a lost connection.

A subscriber with an index gets all later changes, in order and once, as with etcd's watches. If the
history does not go back that far, it gets the whole service again. There is never a silent gap.

The number of changes is limited for all services together. `floor` is the highest index of a change
that was dropped: after it, the history is complete.
"""

from __future__ import annotations

from collections import deque

from attrs import Factory, define

from catalog.features.services.values import Change

CHANGES_MAX = 8192
"""The number of changes; they take about 10 MB, and cover some minutes of a busy cluster."""


@define
class History:
    """Changes by service name, oldest first."""

    floor: int = 0
    changes_max: int = CHANGES_MAX
    _names: deque[str] = Factory(deque)
    """The service of each change, in the order of the changes."""
    _changes: dict[str, deque[Change]] = Factory(dict)

    def record(self, name: str, change: Change) -> None:
        """Add a change; drop the oldest one if there are too many."""
        self._names.append(name)
        self._changes.setdefault(name, deque()).append(change)
        if len(self._names) > self.changes_max:
            oldest = self._names.popleft()
            forgotten = self._changes[oldest].popleft()
            self.floor = max(self.floor, forgotten.index)
            if not self._changes[oldest]:
                del self._changes[oldest]

    def since(self, name: str, after: int) -> tuple[Change, ...] | None:
        """Return the changes of a service after an index; `None` if some of them were dropped."""
        if after < self.floor:
            return None
        newest_first = []
        for change in reversed(self._changes.get(name, ())):
            if change.index <= after:
                break
            newest_first.append(change)
        return tuple(reversed(newest_first))
