"""A subscriber's copy of a group of rows.

The copy always equals a state that the table had. A delta brings all rows, or the changes from one
index to another. One that would go back in time, or leave a gap, is refused.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping
from typing import Any, Generic, TypeVar

from catalog.errors import OutOfStep
from catalog.store.changes import ChangeKind, RowChange
from catalog.store.content import BaseTable
from catalog.watch.feed import Delta

Row = TypeVar("Row")


class LocalCopy(Generic[Row]):
    """Some rows of a table, as of a log index."""

    def __init__(self, table: BaseTable[Row, Any]) -> None:
        self.index = 0
        """The copy has all changes up to this index; 0 before the first delta."""
        self.derived: dict[Hashable, Any] = {}
        """A cache for values that are computed from the rows or the index; each delta clears it."""
        self._table = table
        self._by_key: dict[Any, Row] = {}
        self._sorted: tuple[Row, ...] | None = None

    @property
    def rows(self) -> tuple[Row, ...]:
        """The rows, sorted by key."""
        if self._sorted is None:
            self._sorted = tuple([self._by_key[key] for key in sorted(self._by_key)])
        return self._sorted

    def apply(self, delta: Delta) -> Iterable[RowChange[Row]]:
        """Take a delta; return what changed in the copy. Changes that it has already are skipped.

        Raises:
            OutOfStep: the delta starts later than the copy ends, or has all rows of an earlier
                state; the copy is unchanged.

        """
        if delta.since is None:
            if delta.index < self.index:
                raise OutOfStep(
                    f"rows as of index {delta.index}, but the copy is at {self.index}; it is "
                    f"unchanged: ask another server"
                )
            return self.replace(delta.rows(self._table.row), delta.index)
        if delta.since > self.index:
            raise OutOfStep(
                f"changes from index {delta.since} on, but the copy ends at {self.index}; it is "
                f"unchanged: subscribe again from {self.index}"
            )
        new = [one for one in delta.changes(self._table.row) if one.index > self.index]
        self.index, self.derived = max(self.index, delta.index), {}
        return [change for one in new if (change := self._change(one)) is not None]

    def replace(self, rows: Iterable[Row], index: int) -> Iterable[RowChange[Row]]:
        """Replace all rows, whatever their index; return the difference, computed on demand."""
        key_of = self._table.key_of
        old, self._by_key = self._by_key, {key_of(row): row for row in rows}
        self.index, self._sorted, self.derived = index, None, {}
        return _difference(old, self._by_key, index)

    def _change(self, change: RowChange[Row]) -> RowChange[Row] | None:
        """Make one change, and return it as it concerns this copy, which may lack hidden rows."""
        key, self._sorted = self._table.key_of(change.row), None
        if change.kind is ChangeKind.REMOVED:
            return None if self._by_key.pop(key, None) is None else change
        kind = ChangeKind.UPDATED if key in self._by_key else ChangeKind.ADDED
        self._by_key[key] = change.row
        return change if kind is change.kind else RowChange(change.index, kind, change.row)


def _difference(
    old: Mapping[Any, Row], new: Mapping[Any, Row], index: int
) -> Iterable[RowChange[Row]]:
    for key, row in old.items():
        if key not in new:
            yield RowChange(index, ChangeKind.REMOVED, row)
    for key, row in new.items():
        if row != old.get(key):
            yield RowChange(index, ChangeKind.UPDATED if key in old else ChangeKind.ADDED, row)
