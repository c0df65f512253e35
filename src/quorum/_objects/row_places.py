"""Finds the collections of rows in a query's result, such as the list in `Page(rows, total)`.

A server and a client each derive the place from the query's annotation, and use deltas only if they
agree on it. The annotation says only where to look: see `quorum._objects.rows`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from types import NoneType
from typing import Any, Final, get_args, get_origin

from attrs import frozen

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.mutability import record_copier
from quorum._values.object_graph import field_names
from quorum._values.pydantic_models import is_model, is_simple_model
from quorum._values.records import field_hint, field_hints, is_typeddict, only_stores_fields
from quorum._values.table_fields import TableBase, is_table_type
from quorum._values.unions import members_of
from quorumkit._read_only import plain_class

_COLLECTIONS: Final[dict[Any, type]] = {list: list, tuple: tuple, dict: dict, Mapping: dict}


@frozen
class RowLocation:
    """A collection of rows, or a wrapper with collections inside. Either may be None instead."""

    kind: type
    parts: tuple[tuple[Any, RowLocation], ...] = ()
    """For a wrapper, each field name, key or position that leads to rows."""

    def __str__(self) -> str:
        paths = ",".join(f"{step}.{location}" for step, location in self.parts)
        return f"({paths})" if len(self.parts) > 1 else paths or self.kind.__name__

    def collections_in(self, value: Any) -> list[Collection[Any]] | None:
        """Return the rows of each collection, or None if the value does not match its annotation.

        The rows of a mapping are its `(key, value)` pairs.
        """
        if not self.parts:
            rows = _rows_in(value)
            return None if rows is None else [rows]
        if value is not None and plain_class(value) is not self.kind:
            return None
        found = []
        for step, location in self.parts:
            if (inner := location.collections_in(_part_at(value, step))) is None:
                return None
            found += inner
        return found

    def with_rows(self, value: Any, collections: Iterator[Iterable[Any]]) -> Any:
        """Return a shallow copy of a value, with other rows in each of its collections."""
        if not self.parts:
            return _collection_like(value, next(collections))
        new = {}
        for step, location in self.parts:
            if (part := location.with_rows(_part_at(value, step), collections)) is not None:
                new[step] = part
        return None if value is None else _with_parts(value, new)


def _rows_in(value: Any) -> Collection[Any] | None:
    rows: Any = () if value is None else value
    if isinstance(value, TableBase):
        rows = rows._in_stored_order()  # noqa: SLF001 - much faster than iterating
    if plain_class(rows) is dict:
        return dict.items(rows)
    return rows if plain_class(rows) in (list, tuple) else None


def _collection_like(value: Any, rows: Iterable[Any]) -> Any:
    if isinstance(value, TableBase):
        table: Any = type(value)()
        table._rows = dict(rows)  # noqa: SLF001 - they come from a table, which has checked them
        return table
    return None if value is None else plain_class(value)(rows)


def _part_at(wrapper: Any, step: Any) -> Any:
    if isinstance(wrapper, tuple):
        return wrapper[step] if step < len(wrapper) else None
    return wrapper.get(step) if isinstance(wrapper, dict) else getattr(wrapper, step, None)


def _with_parts(wrapper: Any, parts: dict[Any, Any]) -> Any:
    if isinstance(wrapper, tuple):
        return tuple.__new__(type(wrapper), (dict(enumerate(wrapper)) | parts).values())
    if isinstance(wrapper, dict):
        return wrapper | parts
    copy = record_copier(type(wrapper))(wrapper)
    for name, part in parts.items():
        object.__setattr__(copy, name, part)
    return copy


def locate_rows(annotation: Any, outer: tuple[type, ...] = ()) -> RowLocation | None:
    """Return the location of the rows in a result of this type; None if it must be sent whole."""
    members = [member for member in members_of(annotation) if member is not NoneType]
    if len(members) != 1:  # `Sequence` is such a union, of a list and a tuple
        options = {locate_rows(member, outer) for member in members}
        return RowLocation(list) if options == {RowLocation(list), RowLocation(tuple)} else None
    kind = get_origin(members[0]) or members[0]
    arguments = get_args(members[0])
    if not isinstance(kind, type) or kind in outer or kind in CUSTOM_TYPES:
        return None
    if kind is tuple and arguments and ... not in arguments:
        types = dict(enumerate(arguments))
    elif kind in _COLLECTIONS or is_table_type(kind):
        return RowLocation(_COLLECTIONS.get(kind, kind))
    else:
        types = _field_types(kind, members[0])
    locations = ((step, locate_rows(hint, (*outer, kind))) for step, hint in types.items())
    parts = tuple((step, location) for step, location in locations if location is not None)
    return RowLocation(dict if is_typeddict(kind) else kind, parts) if parts else None


def _field_types(kind: Any, annotation: Any) -> dict[Any, Any]:
    """Return the types of a wrapper's fields, unless its code might object to missing rows."""
    if is_typeddict(kind):
        return field_hints(kind)
    if tuple in kind.__bases__ and hasattr(kind, "_fields"):
        return dict(enumerate(field_hint(annotation, name) for name in kind._fields))
    names = field_names(kind)
    if names and (is_simple_model(kind) if is_model(kind) else only_stores_fields(kind)):
        return {name: field_hint(annotation, name) for name in names}
    return {}
