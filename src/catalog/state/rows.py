"""The parts of all tables: rows that can undo the current log entry, and their indexes.

A transaction is carried out step by step, because each step sees the effects of earlier ones. If a
step fails, all of them are undone. So a table keeps the previous state of each changed row until
`commit` or `rollback`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Generic, TypeVar

from attrs import Factory, define, field

from catalog.unchecked import replaced

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


def written(new: V, old: Any, index: int) -> V:
    """Return a row as the entry at `index` writes it in place of `old`, which may be `None`."""
    created = index if old is None else old.create_index
    return replaced(new, create_index=created, modify_index=index)


@define
class Rows(Generic[K, V]):
    """Immutable rows by key."""

    _rows: dict[K, V] = Factory(dict)
    _before: dict[K, V | None] = field(factory=dict, init=False)
    """The previous state of the rows that the current entry changed."""

    def __contains__(self, key: K) -> bool:
        return key in self._rows

    def __iter__(self) -> Iterator[K]:
        return iter(self._rows)

    def get(self, key: K) -> V | None:
        """Return a row, or `None`."""
        return self._rows.get(key)

    def values(self) -> Iterable[V]:
        """Return the rows, in the order of their creation."""
        return self._rows.values()

    def ordered(self: Rows[str, V]) -> tuple[V, ...]:
        """Return the rows, sorted by key."""
        return tuple(self._rows[key] for key in sorted(self._rows))

    def set(self, key: K, row: V) -> None:
        """Add or replace a row."""
        self._before.setdefault(key, self._rows.get(key))
        self._rows[key] = row

    def delete(self, key: K) -> V | None:
        """Remove a row and return it; `None` if it does not exist."""
        row = self._rows.pop(key, None)
        if row is not None:
            self._before.setdefault(key, row)
        return row

    @property
    def touched(self) -> bool:
        """True if the current entry changed a row."""
        return bool(self._before)

    def commit(self) -> dict[K, V | None]:
        """Commit the current entry; return the previous state of the rows that it changed."""
        if not self._before:
            return self._before
        before, self._before = self._before, {}
        return before

    def rollback(self) -> None:
        """Undo the current entry."""
        for key, row in self.commit().items():
            if row is None:
                self._rows.pop(key, None)
            else:
                self._rows[key] = row


@define
class Table(Generic[V]):
    """Rows by name, whose readers all wait for one index."""

    index: int = 0
    """Index of the last change to any row."""
    _rows: Rows[str, V] = Factory(Rows)

    def get(self, name: str) -> V | None:
        """Return a row, or `None`."""
        return self._rows.get(name)

    def commit(self, index: int) -> bool:
        """Commit the current entry; return true if it changed a row."""
        changed = bool(self._rows.commit())
        if changed:
            self.index = index
        return changed

    def rollback(self) -> None:
        """Undo the current entry."""
        self._rows.rollback()


class Groups(dict[K, set[str]]):
    """The names of rows by a value that they have in common."""

    def of(self, key: K) -> tuple[str, ...]:
        """Return the names in a group, sorted."""
        return tuple(sorted(self.get(key, ())))

    def add(self, key: K, name: str) -> None:
        """Add a name to a group."""
        self.setdefault(key, set()).add(name)

    def discard(self, key: K, name: str) -> None:
        """Remove a name if it is in a group, and remove the group with its last name."""
        if (group := self.get(key)) is not None:
            group.discard(name)
            if not group:
                del self[key]


@define
class Indexes:
    """The index of the last change by name.

    All names that do not exist share one index: that of the last removal of any name. It is not
    lower than the index of their own removal, and needs no memory for each name ever used.
    """

    extinction: int = 0
    """Index of the last removal of any name."""
    _by_name: dict[str, int] = Factory(dict)

    def of(self, name: str) -> int:
        """Return the index of a name."""
        return self._by_name.get(name, self.extinction)

    def move(self, name: str, index: int) -> None:
        """Note a change."""
        self._by_name[name] = index

    def end(self, name: str, index: int) -> None:
        """Note that a name does not exist any more."""
        self._by_name.pop(name, None)
        self.extinction = index

    def image(self) -> tuple[tuple[str, int], ...]:
        """Return the indexes by name, in canonical order."""
        return tuple(sorted(self._by_name.items()))
