"""The tables of an application, for programs that do not have its classes, such as `catalog table`.

A management token may read all their rows. Any other caller sees a row only if its class has a
`visible_to` method that allows it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, get_args, get_type_hints

import attrs
import cbor2
from attrs import define, frozen

import quorum
from catalog._cluster.callers import MANAGE, needs
from catalog._registry.calls import caller, registry
from catalog._registry.kept_rows import KeptTable
from catalog.errors import Refused
from quorum.batteries import Table

UNKNOWN_TABLE: Final = "unknown table"
"""The registry has no table with this name."""
_KEY_FIELD: Final = "key"
"""In a filter, this field name stands for the row's key."""


@frozen
class TableSummary:
    """A table of an application."""

    name: str
    """The table's field path, joined by dots."""
    feature: str
    """The class that contains the table."""
    rows: int
    """The number of rows that the caller may read."""
    indexes: tuple[str, ...]
    """The fields of the table's rows."""


class _TableInfo(NamedTuple):
    name: str
    owner: type
    row_type: Any
    table: Table[Any, Any] | KeptTable[Any]


@define
class TableListing:
    """The registry part that exposes the other parts' tables, unless they set `is_built_in`."""

    @needs()
    def tables(self) -> tuple[TableSummary, ...]:
        """List the tables that the caller may read."""
        summaries = []
        for table in _tables_of(registry()):
            rows = _visible_rows(table)
            if rows is not None:
                fields = _fields_of(table.row_type)
                summaries.append(TableSummary(table.name, table.owner.__name__, len(rows), fields))
        return tuple(summaries)

    @needs()
    def rows(self, name: str, field: str = "", value: str = "") -> dict[str, bytes]:
        """Return `{key: CBOR-encoded row}` for the rows of a table that the caller may read.

        If `field` is given, only rows in which it matches `value` are returned. The field `key`
        stands for the row's key.

        Raises:
            Refused: there is no such table, or the caller may not know of it.
            ValueError: the rows have no such field.

        """
        table, rows = _require_readable(name)
        if field and not _has_field(table, field):
            raise ValueError(f"table {name!r} has no field {field!r}")
        form = quorum.Form(table.row_type)
        encoded_rows = {}
        for key, row in rows.items():
            is_selected = not field or _matches(_field_value(key, row, field), value)
            if is_selected:
                encoded_rows[str(key)] = cbor2.dumps(form.plain(row))
        return encoded_rows


def _tables_of(part: object, prefix: str = "") -> Iterator[_TableInfo]:
    """Yield the tables in a part and in its nested parts, except those that are built in.

    `prefix` is the part's field path with a final dot, or empty for the registry itself.
    """
    kind = type(part)
    is_library_class = kind.__module__.startswith(("catalog.", "quorum."))
    if is_library_class or getattr(kind, "is_built_in", False):
        return
    for name in _fields_of(kind):
        value = getattr(part, name)
        if isinstance(value, Table | KeptTable):
            yield _TableInfo(prefix + name, kind, _row_type(kind, name), value)
        else:
            yield from _tables_of(value, f"{prefix}{name}.")


def _row_type(owner: type, field: str) -> Any:
    """Return the row type in the annotation of a table field, or `Any` if it names none."""
    annotation = get_type_hints(owner)[field]
    type_arguments = get_args(annotation)
    return type_arguments[-1] if type_arguments else Any


def _require_readable(name: str) -> tuple[_TableInfo, dict[Any, Any]]:
    """Return a table with its visible rows. Refuse a hidden table exactly like a missing one."""
    table = next((table for table in _tables_of(registry()) if table.name == name), None)
    rows = None if table is None else _visible_rows(table)
    if table is None or rows is None:
        raise Refused(f"the servers have no table {name!r} that you may read", UNKNOWN_TABLE)
    return table, rows


def _visible_rows(table_info: _TableInfo) -> dict[Any, Any] | None:
    """Return the rows that the caller may read; `None` if it may not even know of the table."""
    reader = caller()
    rows = table_info.table.scan()
    if reader.may(MANAGE):
        return rows
    visible_rows = {}
    for key, row in rows.items():
        filtered_row = reader.visible(row) if hasattr(row, "visible_to") else None
        if filtered_row is not None:
            visible_rows[key] = filtered_row
    if not visible_rows:  # a table without visible rows is hidden altogether
        return None
    return visible_rows


def _has_field(table: _TableInfo, field: str) -> bool:
    return field == _KEY_FIELD or field in _fields_of(table.row_type)


def _field_value(key: object, row: object, field: str) -> object:
    return key if field == _KEY_FIELD else getattr(row, field)


def _fields_of(kind: Any) -> tuple[str, ...]:
    """Return the field names of an attrs class or a dataclass. Other types have none."""
    if attrs.has(kind):
        return tuple(attrs.fields_dict(kind))
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return ()


def _matches(actual: object, expected: str) -> bool:
    """Return whether `expected` is the `str` of a value, or of one of the value's members."""
    members = actual if isinstance(actual, tuple | frozenset) else ()
    return expected in map(str, (actual, *members))
