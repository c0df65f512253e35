"""The canonical encoding of columns, which replicas use to compare their states.

Two releases may pack equal values into different columns, because their classes differ, or because
one must translate its state as rows. The encoding therefore follows the recorded schema, not the
layout: a column that is not split as the schema specifies is decoded and split here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from quorum._values.column_format import (
    Column,
    decimal_column,
    read_plain,
    split_optional,
    with_sizes,
)
from quorum._values.interruptible import dumps
from quorum._values.object_graph import blocks
from quorum._values.schema import Node, Schema, Type

_COLUMNS: Final = {"record": "records", "list": "lists", "dict": "dicts", "Decimal": "decimals"}
"""The kind of column for each kind of node. All other nodes have rows."""


def digest_of(column: Column, schema: Schema) -> bytes:
    """Return the bytes for the column of one value."""
    return dumps(list(_canonical_values(column, 1, schema.root, schema)))


def _canonical_values(column: Column, size: int, kind: Type, schema: Schema) -> Iterator[Any]:
    """Yield plain values that together determine the values of a column."""
    if len(kind) > 1:
        if column[0] != "optional":
            flags, present = split_optional(read_plain(column, size))
            column = ["optional", flags, ["rows", present]]
        _, flags, column = column
        size = sum(flags)
        yield flags
    node = schema.only_node(kind)
    if column[0] != _COLUMNS.get(node.kind, "rows"):
        column = _split(read_plain(column, size), node)
    yield column[0]
    match column:
        case ["records", fields]:
            yield {
                name: list(_canonical_values(fields[name], size, field.type, schema))
                for name, field in node.fields.items()
            }
        case ["lists" | "dicts", packed_lengths, *parts]:
            lengths = read_plain(packed_lengths, size)
            yield lengths
            for part, packed in zip(node.parts, parts, strict=True):
                for block, block_size in with_sizes(packed, lengths):
                    yield from _canonical_values(block, block_size, part, schema)
        case [_, values]:
            yield values


def _split(values: list[Any], node: Node) -> Column:
    """Split plain values by one level, if they all are what the schema says."""

    def are_all(*bases: type) -> bool:
        return bool(values) and all(issubclass(kind, bases) for kind in set(map(type, values)))

    match node.kind:
        case "record" if are_all(Mapping) and set(map(tuple, values)) == {tuple(node.fields)}:
            fields = {name: _plain_column(map(itemgetter(name), values)) for name in node.fields}
            return ["records", fields]
        case "list" if are_all(list, tuple):
            return ["lists", _plain_column(map(len, values)), _item_columns(values)]
        case "dict" if are_all(Mapping):
            items = _item_columns(mapping.values() for mapping in values)
            return ["dicts", _plain_column(map(len, values)), _item_columns(values), items]
        case "Decimal" if are_all(Decimal):
            return decimal_column(values)
        case _:
            return _plain_column(values)


def _plain_column(values: Iterable[Any]) -> Column:
    return ["rows", list(values)]


def _item_columns(containers: Iterable[Iterable[Any]]) -> list[Column]:
    return list(map(_plain_column, blocks(chain.from_iterable(containers))))
