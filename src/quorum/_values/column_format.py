"""The columnar format that snapshots and large responses use for bulk values.

A column holds one field of many records, or the items of many containers. Each value then costs a
few iterations of C loops and no Python function calls. A column is one of these lists:

    ["rows", plain values]                    any values, each converted by its `Form`
    ["repeated", plain values, u16 numbers]   each distinct value once; no numbers if there is one
    ["decimals", column of strings]
    ["optional", flags, column]               a byte for each value; then those that are not None
    ["records", {name: column}]
    ["tuples", [column, ...]]                 tuples of a fixed length
    ["lists", lengths, blocks of items]       a block is a column of at most `BLOCK` values
    ["dicts", lengths, blocks of keys, blocks of values]

Columns are self-describing: `plain_of` turns them into what `Form.plain` returns, without knowing a
type. Translation between releases uses that form, and so does a reader whose classes differ. The
columns depend only on the values, not on which of them are the same object.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Context, Decimal
from itertools import chain, count, islice, repeat, starmap
from typing import Any, Final, TypeAlias

from quorum._values.object_graph import BLOCK
from quorum._values.pydantic_models import FIELDS_SET_KEY
from quorum._values.records import as_key

Column: TypeAlias = list[Any]
Reader: TypeAlias = Callable[[Column, int], Iterable[Any]]
"""Returns the values of a column, given their number."""

_decimal_text: Final = Context(capitals=1).to_sci_string
"""Unlike `str`, it does not depend on the context of the thread."""


def column_of(plain: Any) -> Column:
    """Return the column of one value that is already converted."""
    return ["rows", [plain]]


def scalar_column(values: list[Any]) -> Column:
    """Return a column of scalars of one class. If many are repeated, each is stored once."""
    distinct = dict.fromkeys(values)
    if 2 * len(distinct) > len(values):
        return ["rows", values]
    return ["repeated", list(distinct), _dictionary_indexes(distinct, values)]


def repeated_column(keys: list[Any], plain: Callable[[Any], Any]) -> Column:
    """Return a column of `plain(key)` for each key, and call that once for each distinct key."""
    distinct = dict.fromkeys(keys)
    return ["repeated", list(map(plain, distinct)), _dictionary_indexes(distinct, keys)]


def _dictionary_indexes(distinct: dict[Any, None], keys: list[Any]) -> bytes:
    if len(distinct) == 1:
        return b""
    indexes = map(dict(zip(distinct, count())).__getitem__, keys)
    return struct.pack(f"<{len(keys)}H", *indexes)


def decimal_column(values: list[Decimal]) -> Column:
    """Encode a column of Decimals as strings, which is ten times as fast as CBOR decimals."""
    return ["decimals", ["rows", list(map(_decimal_text, values))]]


def split_optional(values: list[Any]) -> tuple[bytes, list[Any]]:
    """Return the flags of an optional column, and the values that are not None."""
    return bytes([value is not None for value in values]), [
        value for value in values if value is not None
    ]


def plain_of(column: Column) -> Any:
    """Return the one value of a decoded column, in its converted form."""
    return read_plain(column, 1)[0]


def read_plain(column: Column, size: int) -> list[Any]:
    """Return the converted values of a column; raise `ValueError` if the length is wrong."""
    match column:
        case ["rows", list(values)]:
            pass
        case ["repeated", list(distinct), indexes]:
            values = _read_repeated(distinct, indexes, size)
        case ["decimals", texts]:
            values = list(map(Decimal, read_plain(texts, size)))
        case ["optional", _, _]:
            values = read_optional(column, read_plain)
        case ["records", dict(fields)]:
            values = _read_records(fields, size)
        case ["tuples", parts]:
            values = list(map(list, zip(*(read_plain(part, size) for part in parts), strict=True)))
        case ["lists", _, _]:
            values = read_containers(list, column, size, [read_plain])
        case ["dicts", _, _, _]:
            values = read_containers(dict, column, size, [_read_keys, read_plain])
        case _:
            raise ValueError(f"{column!r:.100} is not a column")
    if len(values) != size:
        raise ValueError(f"a column has {len(values)} values instead of {size}")
    return values


def _read_repeated(distinct: list[Any], indexes: bytes, size: int) -> list[Any]:
    if not indexes:
        return distinct * size
    return list(map(distinct.__getitem__, struct.unpack(f"<{size}H", indexes)))


def _read_records(fields: dict[str, Column], size: int) -> list[Any]:
    records: list[dict[str, Any]] = [{} for _ in range(size)]
    for name, field in fields.items():
        for record, value in zip(records, read_plain(field, size), strict=True):
            # A model's row omits this key if no field was set.
            if name != FIELDS_SET_KEY or value:
                record[name] = value
    return records


def _read_keys(column: Column, size: int) -> Iterable[Any]:
    return map(as_key, read_plain(column, size))


def read_optional(column: Column, reader: Reader) -> list[Any]:
    """Return the values of an optional column. The reader gets those that are not None."""
    _, flags, inner = column
    present = iter(reader(inner, sum(flags)))
    return [next(present) if flag else None for flag in flags]


def read_containers(kind: type, column: Column, size: int, readers: Sequence[Reader]) -> list[Any]:
    """Fill containers block by block. Other threads can run between two blocks."""
    lengths = read_plain(column[1], size)
    parts = [
        chain.from_iterable(starmap(reader, with_sizes(packed, lengths)))
        for reader, packed in zip(readers, column[2:], strict=True)
    ]
    items = zip(*parts, strict=True) if kind is dict else parts[0]
    containers = list(map(kind, map(islice, repeat(items), lengths)))
    if kind is dict and sum(map(len, containers)) != sum(lengths):
        raise ValueError("a column has two keys of one dict that only their identity tells apart")
    return containers


def with_sizes(packed: list[Column], lengths: list[int]) -> Iterator[tuple[Column, int]]:
    """Return each block with its number of values, for containers of these lengths."""
    remaining = range(sum(lengths), 0, -BLOCK)
    if len(packed) != len(remaining):
        raise ValueError(f"a column does not have the blocks for its {sum(lengths)} items")
    return zip(packed, (min(BLOCK, left) for left in remaining), strict=True)
