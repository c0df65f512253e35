"""The feed of a group of rows: first all of them, then their changes.

Every table has a feed for each value of each of its indexes. A feed has no state of its own. The
subscriber says up to which log index it has the rows, so any server can continue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from types import GenericAlias
from typing import Any, TypeVar

from attrs import field, frozen

from catalog.rpc.codec import Deferred
from catalog.rpc.needs import READ, Caller, Need
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.changes import ChangeKind, RowChange
from catalog.store.content import BaseTable, Store
from catalog.store.topics import Topic
from quorum.objects.object_graph import LOCAL

Row = TypeVar("Row")


@frozen
class Delta:
    """The changes of a group of rows after `since`, up to and including `index`."""

    since: int | None
    """`None` if the delta has all rows, which replace those that the subscriber has."""
    index: int
    items: Deferred
    """The rows or the changes. Only the servers and the subscriber know their type."""
    feed: Feed | None = field(
        default=None, init=False, eq=False, repr=False, metadata={LOCAL: True}
    )
    """The feed that the delta is from; only at the server that made it."""

    @classmethod
    def of_rows(cls, row: type[Row], index: int, rows: tuple[Row, ...]) -> Delta:
        """Return the delta with all rows of a group."""
        return cls(None, index, Deferred(rows, _rows_type(row)))

    @classmethod
    def of_changes(
        cls, row: type[Row], since: int, index: int, changes: tuple[RowChange[Row], ...]
    ) -> Delta:
        """Return the delta with these changes."""
        return cls(since, index, Deferred(changes, _changes_type(row)))

    def rows(self, row: type[Row]) -> tuple[Row, ...]:
        """Return the rows of a delta without `since`, sorted by key."""
        rows: tuple[Row, ...] = self.items.decoded(_rows_type(row))
        return rows

    def changes(self, row: type[Row]) -> tuple[RowChange[Row], ...]:
        """Return the changes of a delta with `since`, in order."""
        changes: tuple[RowChange[Row], ...] = self.items.decoded(_changes_type(row))
        return changes

    @property
    def size(self) -> int:
        """At the server, the number of items; 0 if there is nothing to tell the subscriber."""
        return len(self.items.value) + (self.since is None)


# Making a generic type takes longer than applying a change, so each is made once.
_rows_type: Callable[[Any], Any] = cache(lambda row: GenericAlias(tuple, (row, ...)))
_changes_type: Callable[[Any], Any] = cache(lambda row: _rows_type(RowChange[row]))  # type: ignore[valid-type]


@frozen(eq=False)
class Feed:
    """A group of rows in the store of a server."""

    db: Store
    topic: Topic

    @property
    def table(self) -> BaseTable[Any, Any]:
        """The table; raises `ValueError` if this server does not have it."""
        name = self.topic[0]
        if name not in self.db.tables:
            raise ValueError(
                f"the servers have no table {name!r}: open them with the feature that declares it"
            )
        return self.db.tables[name]

    def delta(self, after: int | None) -> Delta:
        """Return the changes after a log index; all rows for `None`, or if some are forgotten.

        Raises:
            ValueError: there is no such table or index.

        """
        table, (_, index, value) = self.table, self.topic
        content = self.db[table]
        if after is not None:
            changes = content.changes(index, value, after)
            last = changes[-1].index if changes else content.index_of(index, value)
            if changes is not None or last <= after:
                found = Delta.of_changes(table.row, after, max(after, last), changes or ())
                return evolve_unchecked(found, feed=self)
        rows = content.where(index, value)
        return evolve_unchecked(
            Delta.of_rows(table.row, content.index_of(index, value), rows), feed=self
        )

    # Access control.

    def needs(self) -> Iterable[Need]:
        """Return the permissions for a subscription. By default it needs those of a query."""
        table = self.table
        if table.watch_needs is not None:
            return table.watch_needs(*self.topic[1:])
        return (Need("feature", READ, self.db.feature_of(table)),)

    def visible(self, delta: Delta, caller: Caller) -> Delta:
        """Return a delta without what the caller may not read.

        If a row changes and is hidden afterwards, the subscriber may have its earlier state, or may
        not even know its key. So it gets all rows that it may read, and compares them with its own.

        Raises:
            PermissionDenied: the caller may not subscribe.

        """
        if denial := caller.denial(self, self.needs()):
            raise denial
        table = self.table
        if delta.since is not None:
            changes = delta.changes(table.row)
            shown = [(one, table.shown(one.row, caller)) for one in changes]
            if all(row is not None or one.kind is ChangeKind.ADDED for one, row in shown):
                kept = tuple(
                    evolve_unchecked(one, row=row) for one, row in shown if row is not None
                )
                if kept == changes:
                    return delta
                return Delta.of_changes(table.row, delta.since, delta.index, kept)
            delta = self.delta(None)
        rows = delta.rows(table.row)
        visible = tuple(one for row in rows if (one := table.shown(row, caller)) is not None)
        return delta if visible == rows else Delta.of_rows(table.row, delta.index, visible)
