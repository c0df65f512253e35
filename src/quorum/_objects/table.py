"""`Table`, the battery for many records. It is in this folder because servers treat it specially.

Only the rows are state. An index is derived from them at its first use, in each process, so a
release can add one without a migration. Servers thus have different indexes at any time, and no
result may depend on that: rows are returned in the order of their keys, and no write fails because
of an index.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Hashable, Iterator, MutableMapping, MutableSequence, MutableSet
from enum import Enum
from functools import cached_property, partial
from threading import Lock
from typing import Any, Final, Generic, TypeVar, final, get_args, get_origin

from attrs import define, field

from quorum._objects.commands import command
from quorum._objects.object_graph import field_names
from quorum._objects.records import is_frozen, types_in
from quorum._objects.topics import EVERYTHING, announce, note_change, note_read
from quorum._objects.transactions import on_failure
from quorum.errors import ConfigError

K = TypeVar("K", bound=Any)  # any type that can be sorted
V = TypeVar("V")

_ALL: Final = ""
"""The name of the index that lists all rows, under the value None."""

PREFIX_CHARS_MAX: Final = 128
"""Watches tell prefixes apart by so many characters. Each write pays for each length in use."""


@final
@define(slots=False)
class Table(Generic[K, V]):
    """Immutable rows by key, as in `Table[int, Order]`, which are also found by their attributes.

    Keys are of a type that can be sorted, such as text, numbers or tuples of them. Rows are frozen
    records or other immutable values, except None. To change a row, `put` a new one.

    If a command raises an exception, all that it has written to tables is undone. A watch does not
    run again for changes of rows that it has not asked for.
    """

    _rows: dict[K, V] = field(factory=dict)

    @command
    def put(self, key: K, row: V) -> None:
        """Add a row, or replace the one with this key."""
        old = self._write(key, row)
        on_failure(partial(self._write, key, old))

    @command
    def pop(self, key: K) -> V | None:
        """Remove a row and return it; None if there is none with this key."""
        old = self._write(key, None)
        on_failure(partial(self._write, key, old))
        return old

    def get(self, key: K) -> V | None:
        """Return the row with this key, or None."""
        note_read(self, "key", key)
        return self._rows.get(key)

    def where(self, attribute: str, value: Any, limit: int | None = None) -> dict[K, V]:
        """Return the rows in which a field or a property has this value, sorted by their keys.

        If the attribute is a set, the row is found by each of its members. The first call for an
        attribute reads all rows to build an index, and later ones read only their results.
        With a `limit`, at most so many rows are returned.
        """
        note_read(self, "where", attribute, value)
        return {key: self._rows[key] for key in self._index(attribute).get(value, [])[:limit]}

    def distinct(self, attribute: str) -> list[Any]:
        """Return the sorted values, except None, for which `where` finds any row."""
        note_read(self, "distinct", attribute)
        # Equal values can differ, like 9.9 and 9.90. Which of them an index holds depends on when
        # this process has built it, so take each value from its first row.
        values = [
            next(own for own in _values_of(self._rows[keys[0]], attribute) if own == value)
            for value, keys in self._index(attribute).items()
            if value is not None and value == value  # noqa: PLR0124 - NaN equals nothing
        ]
        return sorted(values, key=_sortable)

    def scan(
        self, start: K | None = None, stop: K | None = None, limit: int | None = None
    ) -> dict[K, V]:
        """Return the first `limit` rows with `start <= key < stop`, sorted. None is no bound."""
        note_read(self, "rows")
        keys = self._index(_ALL).get(None, [])
        low = 0 if start is None else bisect_left(keys, start)
        high = len(keys) if stop is None else bisect_left(keys, stop)
        return {keys[at]: self._rows[keys[at]] for at in range(low, high)[:limit]}

    def starting_with(self, prefix: str) -> dict[K, V]:
        """Return the rows whose keys, which are text, begin with a prefix, sorted.

        Unlike with `scan`, a watch does not run again for changes of other rows.
        """
        watched = prefix[:PREFIX_CHARS_MAX]
        note_read(self, "prefix", watched)
        with self._indexes.lock:
            self._indexes.prefix_lengths.add(len(watched))
        keys = self._index(_ALL).get(None, [])
        low = bisect_left(keys, prefix)
        high = bisect_left(keys, True, lo=low, key=lambda key: not key.startswith(prefix))
        return {key: self._rows[key] for key in keys[low:high]}

    def __getitem__(self, key: K) -> V:
        note_read(self, "key", key)
        return self._rows[key]

    def __contains__(self, key: K) -> bool:
        return self.get(key) is not None

    def __iter__(self) -> Iterator[K]:
        return iter(self.scan())

    def __len__(self) -> int:
        note_read(self, "length")
        return len(self._rows)

    def __deepcopy__(self, _memo: object) -> Table[K, V]:
        note_read(self, "rows")
        return Table(self._rows.copy())  # the rows themselves never change

    @cached_property
    def _indexes(self) -> _Indexes:
        # If two threads get here at once, both must use the same object.
        indexes: _Indexes = vars(self).setdefault("_indexes", _Indexes())
        return indexes

    def _index(self, attribute: str) -> dict[Any, list[Any]]:
        """Return the sorted keys for each value of an attribute."""
        indexes = self._indexes
        if (index := indexes.by_attribute.get(attribute)) is None:
            with indexes.lock:
                index = indexes.by_attribute[attribute] = _build_index(self._rows, attribute)
        return index

    def _write(self, key: K, new: V | None) -> V | None:
        """Replace a row, and return the old one. None stands for no row."""
        old = self._rows.get(key)
        if new is old:
            return old
        with self._indexes.lock:
            if new is None:
                del self._rows[key]
            else:
                self._rows[key] = new
            try:
                for attribute in self._indexes.by_attribute:
                    self._update_index(attribute, key, old, new)
                for length in self._indexes.prefix_lengths:
                    note_change(self, "prefix", key[:length])
            except Exception:  # noqa: BLE001 - the index's next user gets it, on all servers alike
                self._indexes.by_attribute.clear()
                announce(EVERYTHING)
        note_change(self, "key", key)
        note_change(self, "rows")
        if old is None or new is None:
            note_change(self, "length")
        return old

    def _update_index(self, attribute: str, key: Any, old: V | None, new: V | None) -> None:
        index = self._indexes.by_attribute[attribute]
        before, after = _values_of(old, attribute), _values_of(new, attribute)
        for value in before - after:
            keys = index[value]
            del keys[bisect_left(keys, key)]
            if not keys:
                del index[value]
                note_change(self, "distinct", attribute)
        for value in after - before:
            if value not in index:
                note_change(self, "distinct", attribute)
            insort(index.setdefault(value, []), key)
        for value in before | after:
            note_change(self, "where", attribute, value)


@define
class _Indexes:
    """The indexes that one table has in this process."""

    by_attribute: dict[str, dict[Any, list[Any]]] = field(factory=dict)
    prefix_lengths: set[int] = field(factory=set)
    """The lengths of the prefixes for which `starting_with` has been asked."""
    lock: Lock = field(factory=Lock)
    """Commands go on when a slow query is cancelled, but its thread may still build an index."""


def _build_index(rows: dict[Any, Any], attribute: str) -> dict[Any, list[Any]]:
    index: dict[Any, list[Any]] = {}
    for key, row in rows.items():
        for value in _values_of(row, attribute):
            index.setdefault(value, []).append(key)
    for keys in index.values():
        keys.sort()
    return index


def _values_of(row: object, attribute: str) -> set[Hashable] | frozenset[Hashable]:
    """Return the values under which the index of an attribute lists a row."""
    if row is None:
        return set()
    value = None if attribute == _ALL else getattr(row, attribute)
    return value if isinstance(value, (set, frozenset)) else {value}


def _sortable(value: Any) -> tuple[Any, ...]:
    """Sort the members of an enum by their values, and None before all else in a tuple."""
    if isinstance(value, Enum):
        return _sortable(value.value)
    if isinstance(value, tuple):
        return (tuple(map(_sortable, value)),)
    return () if value is None else (value,)


def outside_tables(root: object) -> Iterator[Any]:
    """Yield an object and the values of its fields, theirs, and so on, but nothing in a table."""
    waiting, seen = [root], set()
    for value in waiting:  # the list grows meanwhile
        yield value
        if type(value) is not Table and id(value) not in seen:
            seen.add(id(value))
            waiting += (getattr(value, name, None) for name in field_names(value.__class__) or ())


def tables_in(annotation: Any) -> list[Any]:
    """Return the types of all tables that a value of this type can contain."""
    return [kind for kind in types_in(annotation) if (get_origin(kind) or kind) is Table]


def check_rows(annotation: Any) -> None:
    """Raise `ConfigError` if a table in this type has rows that could be changed in place."""
    for table in tables_in(annotation):
        for kind in filter(_is_mutable, types_in(*get_args(table))):
            raise ConfigError(
                f"the rows of a table must be immutable, but {table} contains {kind}: use frozen "
                f"classes, and `tuple`, `frozenset` or `Mapping` for their collections"
            )


def _is_mutable(annotation: Any) -> bool:
    kind = get_origin(annotation) or annotation
    if not isinstance(kind, type):
        return False
    if field_names(kind) is not None:
        return not is_frozen(kind)
    return issubclass(kind, (MutableSequence, MutableMapping, MutableSet))
