"""Saves and loads many values as columns, for replicated objects and for the tables of `catalog`.

A column has one field of many records, or the items of many containers. So a value costs a few
steps of loops that run in C, and no call of a Python function. A column is one of these lists:

    ["rows", plain values]                    any values, each converted by its `Form`
    ["repeated", scalars, u16 numbers]        each distinct scalar once; no numbers if there is one
    ["encoded", column of bytes]              immutable values, each in CBOR
    ["records", {name: column}]
    ["tuples", [column, ...]]                 tuples of a fixed length
    ["lists", lengths, blocks of items]       a block is a column of at most `BLOCK` values
    ["dicts", lengths, blocks of keys, blocks of values]

Columns describe themselves: `plain_of` turns them into what `Form.plain` returns, without knowing a
type. The translation between releases works on that, and so does a reader whose classes differ.
The columns depend only on the values, not on which of them are the same object.

A snapshot must restore exactly what was saved. Scalars of exactly the annotated class always come
back unchanged, and so do lists, tuples, dicts and simple records of them. For these, checking their
classes is enough. All other columns are decoded again and compared.
"""

from __future__ import annotations

import inspect
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from itertools import chain, count, islice, repeat
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeAlias, get_args, get_origin

import attrs
import cbor2

from quorum.objects.cattrs_types import CONVERTER, Converter
from quorum.objects.conversion import Form
from quorum.objects.custom_types import CUSTOM_TYPES
from quorum.objects.everyday_values import label_of
from quorum.objects.interruptible import Interruptible, dumps
from quorum.objects.object_graph import (
    BLOCK,
    DEPTH_MAX,
    are_only_parts,
    blocks,
    columns_of,
    differ,
    field_names,
    local_fields,
)
from quorum.objects.pydantic_models import is_model
from quorum.objects.records import (
    as_key,
    field_defaults,
    field_hints,
    filled,
    has_overrides,
    only_stores_fields,
)
from quorum.objects.stored_records import record_maker
from quorum.objects.tuples import loads_with_tuples

Column: TypeAlias = list[Any]
Make: TypeAlias = Callable[[Sequence[list[Any]]], list[Any]]
"""Makes records from the values of their fields, with one list for each field."""

LEVELS_MAX: Final = 10
"""Values that are nested more deeply are stored as rows. This also limits recursive types."""

_SCALARS: Final = (str, int, bytes, bool, float)


class Columns:
    """Converts the values of one type to and from columns."""

    def __init__(
        self,
        kind: Any,
        converter: Converter = CONVERTER,
        *,
        verify: bool = True,
        is_immutable: bool = False,
    ) -> None:
        """`is_immutable` promises that no such value changes, so equal parts may be one object."""
        self._converter, self._is_immutable = converter, is_immutable
        self._layout_of = cache(self._new_layout)
        self._layout = self._layout_of(kind, 0, verify=verify)

    def pack(self, value: Any) -> Column:
        """Return the column of one value.

        With `verify`, raise if it would not come back unchanged.
        """
        return self._layout.pack([value])

    def unpack(self, column: Column) -> Any:
        """Return the value of a decoded column; raise any error if that is invalid."""
        return self._layout.unpack(column, 1)[0]

    def maker(self, annotation: Any) -> Make:
        """Return the function that makes records as the converter does; see `stored_records`."""
        kind = get_origin(annotation) or annotation
        parameters = inspect.signature(kind).parameters.values()
        is_positional = all(one.kind is one.POSITIONAL_OR_KEYWORD for one in parameters)
        if is_positional and only_stores_fields(kind):
            return lambda columns: list(map(kind, *columns))
        names, make = field_names(kind) or (), record_maker(kind)
        return lambda columns: [
            make(dict(zip(names, values, strict=True))) for values in zip(*columns, strict=True)
        ]

    def _new_layout(self, kind: Any, level: int, *, verify: bool) -> _Layout:
        form, depth_max = Form(kind, self._converter), DEPTH_MAX - level if verify else None
        origin, arguments = get_origin(kind) or kind, get_args(kind)
        if kind in _SCALARS:
            return _Scalars(form, depth_max, kind)
        if level < LEVELS_MAX and _is_record(origin):
            with suppress(TypeError):  # a field has a type that only its class can convert
                return self._records(kind, level, _Layout(form, depth_max))
        if level < LEVELS_MAX and origin in (list, tuple, dict) and arguments:
            types = [one for one in arguments if one is not ...]
            parts = [self._layout_of(one, level + 1, verify=verify) for one in types]
            if not self._is_immutable or any(isinstance(one, _Split) for one in parts):
                is_fixed = origin is tuple and arguments[-1] is not ...
                return (_Tuples if is_fixed else _Containers)(form, depth_max, origin, parts)
        return (_Encoded if self._is_immutable else _Layout)(form, depth_max)

    def _records(self, annotation: Any, level: int, rows: _Layout) -> _Records:
        kind = get_origin(annotation) or annotation
        held = dict(zip(getattr(kind, "__parameters__", ()), get_args(annotation), strict=False))
        hints, is_simple = field_hints(kind), only_stores_fields(kind)
        # A record that runs code when it is made is verified as a whole.
        verify = is_simple and rows.depth_max is not None
        types = [filled(hints.get(name, Any), held) for name in field_names(kind) or ()]
        parts = [self._layout_of(one, level + 1, verify=verify) for one in types]
        defaults: dict[str, Any] = {}
        if self._is_immutable and self._converter.omits_defaults(kind):
            for name, default in field_defaults(kind).items():
                # The default depends on the record, or there is no fixed one.
                with suppress(TypeError, LookupError):
                    defaults |= {name: default()} if default else {}
        make = self.maker(annotation)
        return _Records(rows.form, rows.depth_max, kind, parts, defaults, make, is_simple)


def arrive_unchanged(kind: Any, values: list[Any], levels: int = LEVELS_MAX) -> bool:
    """Return True if the classes of these values prove that, so that none has to be decoded."""
    origin, parts = get_origin(kind) or kind, get_args(kind)
    if not (levels and _are_all(origin, values)) or origin in CUSTOM_TYPES:
        return not values
    if kind is datetime:
        return all((one.tzinfo is UTC or one.tzinfo is None) and not one.fold for one in values)
    columns = columns_of(origin, values)
    if _is_record(kind) and only_stores_fields(kind) and are_only_parts(kind, values):
        parts = tuple(map(field_hints(kind).get, field_names(kind) or ()))
    elif parts and origin in (list, dict):
        if origin is dict and (parts[0] not in (str, int) or any(map(label_of, values))):
            return False
        del columns[0]  # the lengths
    else:
        return kind in (*_SCALARS, Decimal)
    return all(map(arrive_unchanged, parts, map(list, columns), repeat(levels - 1)))


def column_of(plain: Any) -> Column:
    """Return the column of one value that is already converted."""
    return ["rows", [plain]]


def plain_of(column: Column) -> Any:
    """Return the value of a decoded column in its converted form."""
    return _plain(column, 1)[0]


@attrs.frozen
class _Layout:
    """Converts a block of values to rows. Subclasses try a better layout, and fall back to rows."""

    form: Form
    depth_max: int | None
    """The levels of nesting that a value may have; None if it is not verified here."""

    def pack(self, values: list[Any]) -> Column:
        split = self._split(values)
        column = split or ["rows", list(map(self.form.plain, values))]
        if self.depth_max is not None and not (split and self._is_exact(values)):
            copies = self.unpack(cbor2.load(Interruptible(dumps(column))), len(values))
            if differ(values, copies, self.depth_max):
                raise ValueError("a value would not come back unchanged")
        return column

    def unpack(self, column: Column, size: int) -> list[Any]:
        return list(map(self.form.typed, _plain(column, size)))

    def _split(self, _values: list[Any], /) -> Column | None:
        """Return the column of this layout, if the values fit it."""
        return None

    def _is_exact(self, _values: list[Any], /) -> bool:
        """Return whether values that fit come back unchanged if their parts do."""
        return True


@attrs.frozen
class _Scalars(_Layout):
    kind: type

    def _split(self, values: list[Any]) -> Column | None:
        if not _are_all(self.kind, values):
            return None
        # Floats are never stored as "repeated", because -0.0 and 0.0 are equal, and would be
        # merged.
        return ["rows", values] if self.kind is float else _pack_scalars(values)

    def unpack(self, column: Column, size: int) -> list[Any]:
        values = _plain(column, size)
        return values if _are_all(self.kind, values) else list(map(self.form.typed, values))


@attrs.frozen
class _Encoded(_Layout):
    """Immutable values. Those with the same encoding become one object, which saves memory."""

    def _split(self, values: list[Any]) -> Column:
        objects = dict(zip(map(id, values), values, strict=True))
        encodings = {key: cbor2.dumps(self.form.plain(one)) for key, one in objects.items()}
        return ["encoded", _pack_scalars(list(map(encodings.__getitem__, map(id, values))))]

    def _is_exact(self, _values: list[Any]) -> bool:
        return False

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "encoded":
            return super().unpack(column, size)
        encodings = _plain(column[1], size)
        values = {one: self.form.typed(loads_with_tuples(one)) for one in dict.fromkeys(encodings)}
        return list(map(values.__getitem__, encodings))


@attrs.frozen
class _Split(_Layout):
    """Values of exactly one class, whose parts have columns of their own."""

    kind: Any
    parts: Sequence[_Layout]


@attrs.frozen
class _Records(_Split):
    defaults: Mapping[str, Any]
    """The column of one of these fields is left out if it has only the default."""
    make: Make
    is_simple: bool
    """See `only_stores_fields`."""

    def _split(self, values: list[Any]) -> Column | None:
        if not _are_all(self.kind, values):
            return None
        columns = {}
        for name, part in zip(field_names(self.kind) or (), self.parts, strict=True):
            field = list(map(attrgetter(name), values))
            if name not in self.defaults or field != [self.defaults[name]] * len(field):
                columns[name] = part.pack(field)
        return ["records", columns]

    def _is_exact(self, values: list[Any]) -> bool:
        return self.is_simple and not self.defaults and are_only_parts(self.kind, values)

    def unpack(self, column: Column, size: int) -> list[Any]:
        names = field_names(self.kind) or ()
        if column[0] != "records" or {*column[1], *self.defaults} != set(names):
            return super().unpack(column, size)
        found = column[1]
        fields = [
            part.unpack(found[name], size) if name in found else [self.defaults[name]] * size
            for name, part in zip(names, self.parts, strict=True)
        ]
        return self.make(fields)


@attrs.frozen
class _Tuples(_Split):
    def _split(self, values: list[Any]) -> Column | None:
        if not _are_all(tuple, values) or set(map(len, values)) != {len(self.parts)}:
            return None
        parts = enumerate(self.parts)
        return ["tuples", [part.pack(list(map(itemgetter(at), values))) for at, part in parts]]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "tuples":
            return super().unpack(column, size)
        parts = zip(self.parts, column[1], strict=True)
        return list(zip(*(part.unpack(one, size) for part, one in parts), strict=True))


@attrs.frozen
class _Containers(_Split):
    @property
    def _name(self) -> str:
        return "dicts" if self.kind is dict else "lists"

    def _split(self, values: list[Any]) -> Column | None:
        if not _are_all(self.kind, values):
            return None
        lengths, *contents = columns_of(self.kind, values)
        parts = zip(self.parts, contents, strict=True)
        packed = (list(map(part.pack, blocks(items))) for part, items in parts)
        return [self._name, _pack_scalars(list(lengths)), *packed]

    def _is_exact(self, _values: list[Any]) -> bool:
        """Return False for keys with parts, because changes in place may have made two equal."""
        return self.kind is not dict or not isinstance(self.parts[0], _Split)

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != self._name:
            return super().unpack(column, size)
        return _containers(self.kind, column, size, [part.unpack for part in self.parts])


def _plain(column: Column, size: int) -> list[Any]:
    """Return the converted values of a column; raise `ValueError` unless it has so many."""
    match column:
        case ["rows", list(values)]:
            pass
        case ["repeated", [value], b""]:
            values = [value] * size
        case ["repeated", list(distinct), numbers]:
            values = list(map(distinct.__getitem__, struct.unpack(f"<{size}H", numbers)))
        case ["encoded", encodings]:
            values = list(map(loads_with_tuples, _plain(encodings, size)))
        case ["records", dict(fields)]:
            values = [{} for _ in range(size)]
            for name, field in fields.items():
                for record, value in zip(values, _plain(field, size), strict=True):
                    record[name] = value
        case ["tuples", parts]:
            values = list(map(list, zip(*(_plain(part, size) for part in parts), strict=True)))
        case ["lists", _, _]:
            values = _containers(list, column, size, [_plain])
        case ["dicts", _, _, _]:
            values = _containers(dict, column, size, [_plain_keys, _plain])
        case _:
            raise ValueError(f"{column!r:.100} is not a column")
    if len(values) != size:
        raise ValueError(f"a column has {len(values)} values instead of {size}")
    return values


def _plain_keys(column: Column, size: int) -> Iterable[Any]:
    return map(as_key, _plain(column, size))


def _containers(
    kind: type, column: Column, size: int, readers: Sequence[Callable[[Column, int], Iterable[Any]]]
) -> list[Any]:
    """Fill containers block by block. Other threads can run between two blocks."""
    lengths = _plain(column[1], size)
    total = sum(lengths)
    starts = range(0, total, BLOCK)
    if any(len(packed) != len(starts) for packed in column[2:]):
        raise ValueError(f"a column does not have the blocks for its {total} items")

    def read(reader: Callable[[Column, int], Iterable[Any]], packed: Any) -> Iterator[Any]:
        sizes = (min(BLOCK, total - start) for start in starts)
        return chain.from_iterable(reader(*block) for block in zip(packed, sizes, strict=True))

    parts = [read(*pair) for pair in zip(readers, column[2:], strict=True)]
    items = zip(*parts, strict=True) if kind is dict else parts[0]
    containers = list(map(kind, map(islice, repeat(items), lengths)))
    if kind is dict and sum(map(len, containers)) != total:
        raise ValueError("a column has two keys of one dict that only their identity tells apart")
    return containers


def _pack_scalars(values: list[Any]) -> Column:
    """Return a column of scalars, storing each distinct value once if many are repeated."""
    distinct = dict.fromkeys(values)
    if 2 * len(distinct) > len(values):
        return ["rows", values]
    if len(distinct) == 1:
        return ["repeated", list(distinct), b""]
    numbers = map(dict(zip(distinct, count())).__getitem__, values)
    return ["repeated", list(distinct), struct.pack(f"<{len(values)}H", *numbers)]


def _are_all(kind: type, values: list[Any]) -> bool:
    return set(map(type, values)) == {kind}


def _is_record(kind: Any) -> bool:
    """Return whether a class is fully described by its fields.

    A pydantic model is not: it also knows which of its fields were set.
    """
    has_fields = isinstance(kind, type) and bool(field_names(kind))
    return has_fields and not (is_model(kind) or local_fields(kind) or has_overrides(kind))
