"""The stored form of each kind of value, with a type-based check that it survives a round trip.

`quorum._values.columns` chooses a layout for each annotation. A layout never rejects a value
because of its class. If the classes prove nothing, the value is converted by its `Form`, decoded
again and compared, which takes several times as long.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from itertools import chain, filterfalse, repeat, starmap
from operator import attrgetter, is_, itemgetter
from types import MappingProxyType, NoneType
from typing import Any, Final

import cbor2
from attrs import field, frozen

from quorum._values.cattrs_types import sorted_rows
from quorum._values.column_format import (
    Column,
    decimal_column,
    read_containers,
    read_optional,
    read_plain,
    repeated_column,
    scalar_column,
    split_optional,
)
from quorum._values.everyday_values import is_mismatch, label_of
from quorum._values.hooks import Hooks
from quorum._values.interruptible import Interruptible, dumps
from quorum._values.object_graph import SCALARS, blocks, differ, have_no_hidden_state
from quorum._values.pydantic_models import (
    FIELDS_SET_KEY,
    model_maker,
    required_fields,
    with_fields_set,
    writes_fields_set,
)
from quorum._values.stored_records import record_maker
from quorumkit._read_only import PLAIN_CLASSES, plain_class

_TIMESTAMP_MAX: Final = 2.0**32
"""All systems convert the timestamps from 0 up to this one, with their microseconds."""


class NeedsRoundTrip(Exception):
    """A value's classes alone do not show that decoding restores it."""


@frozen
class Layout:
    """The fallback layout, which stores values as rows and always needs a round-trip check."""

    serializer: Hooks
    depth_max: int
    """The levels of nesting that a value may have."""

    def row(self, _value: Any, _seen: list[int], /) -> Any:
        """Check and convert a value in one pass, as its `Form` would, or raise `NeedsRoundTrip`.

        The list collects the ID of each mutable part, to show which of them occur twice.
        """
        raise NeedsRoundTrip

    @property
    def scalars(self) -> frozenset[type]:
        """The classes whose values need no round-trip check, except for non-ASCII strings."""
        return frozenset()

    def fits(self, _values: list[Any], /) -> bool:
        """Return whether a block of values can have this layout's own kind of column."""
        return False

    def pack(self, values: list[Any], *, verify: bool) -> Column:
        """Return the column of a block. With `verify`, raise unless it survives a round trip."""
        fits = self.fits(values)
        if verify and not fits:
            with suppress(NeedsRoundTrip):
                return ["rows", list(map(self.row, values, repeat([])))]
        is_lossless = verify and fits and self._has_no_hidden_state(values)
        column = self._to_column(values, verify=is_lossless) if fits else self._plain_column(values)
        if verify and not is_lossless:
            copies = self.unpack(cbor2.load(Interruptible(dumps(column))), len(values))
            if differ(values, copies, self.depth_max):
                raise ValueError("a value would not come back unchanged")
        return column

    def unpack(self, column: Column, size: int) -> list[Any]:
        """Return the values of any kind of column."""
        return list(map(self.serializer.typed, read_plain(column, size)))

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:  # noqa: ARG002 - a default
        """Return the column of values that fit. With `verify`, their parts are verified."""
        return self._plain_column(values)

    def _plain_column(self, values: list[Any]) -> Column:
        return ["rows", list(map(self.serializer.plain, values))]

    def _has_no_hidden_state(self, _values: list[Any], /) -> bool:
        """Return whether values that fit come back unchanged if their parts do."""
        return True


def _are_all(kind: type, values: list[Any]) -> bool:
    return set(map(type, values)) == {kind}


def _are_containers(kind: type, values: list[Any]) -> bool:
    return {PLAIN_CLASSES.get(cls, cls) for cls in set(map(type, values))} == {kind}


# Values without parts.


@frozen
class Atoms(Layout):
    """A class whose values all survive a round trip."""

    kind: type

    def row(self, value: Any, _seen: list[int]) -> Any:
        if type(value) is not self.kind:
            raise NeedsRoundTrip
        return self.serializer.plain(value)

    @property
    def scalars(self) -> frozenset[type]:
        return frozenset({self.kind}) & SCALARS


@frozen
class Scalars(Atoms):
    """A class whose values survive a round trip and need no conversion."""

    def fits(self, values: list[Any]) -> bool:
        return _are_all(self.kind, values)

    def _to_column(self, values: list[Any], **_: bool) -> Column:
        return scalar_column(values)

    def unpack(self, column: Column, size: int) -> list[Any]:
        values = read_plain(column, size)
        return values if self.fits(values) else list(map(self.serializer.typed, values))


@frozen
class Strings(Scalars):
    """Strings. CBOR rejects surrogates, so these take a round trip, whose error has their path."""

    def row(self, value: Any, _seen: list[int]) -> Any:
        if type(value) is not str:
            raise NeedsRoundTrip
        if value.isascii() or value.encode(errors="ignore").decode() == value:
            return value
        raise NeedsRoundTrip


@frozen
class Floats(Scalars):
    """Floats are never stored as "repeated", because -0.0 and 0.0 are equal and would be merged."""

    def row(self, value: Any, _seen: list[int]) -> Any:
        if type(value) is float or type(value) is int:
            return value
        raise NeedsRoundTrip

    def _to_column(self, values: list[Any], **_: bool) -> Column:
        return ["rows", values]


@frozen
class Decimals(Atoms):
    """Decimals. A block with -0, infinity or NaN uses rows, as these are converted differently."""

    def fits(self, values: list[Any]) -> bool:
        return (
            _are_all(Decimal, values)
            and all(map(Decimal.is_finite, values))
            and not any(map(Decimal.is_signed, filterfalse(None, values)))
        )

    def _to_column(self, values: list[Any], **_: bool) -> Column:
        return decimal_column(values)

    def unpack(self, column: Column, size: int) -> list[Any]:
        return read_plain(column, size) if column[0] == "decimals" else super().unpack(column, size)


@frozen
class Times(Atoms):
    """Datetimes. Naive and UTC values need no round trip, and UTC values are converted in bulk."""

    def row(self, value: Any, _seen: list[int]) -> Any:
        if type(value) is datetime and not value.fold:
            zone = value.tzinfo  # pydantic has a class of its own for UTC
            if zone is UTC or zone is None or zone.utcoffset(None) == UTC.utcoffset(None):
                return self.serializer.plain(value)
        raise NeedsRoundTrip

    def fits(self, values: list[Any]) -> bool:
        return (
            _are_all(datetime, values)
            and all(map(is_, map(attrgetter("tzinfo"), values), repeat(UTC)))
            and not any(map(attrgetter("fold"), values))
            and _are_timestamps([min(values).timestamp(), max(values).timestamp()])
        )

    def _to_column(self, values: list[Any], **_: bool) -> Column:
        return ["rows", list(map(datetime.timestamp, values))]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if _are_timestamps(stamps := read_plain(column, size)):
            return list(map(datetime.fromtimestamp, stamps, repeat(UTC)))
        return super().unpack(column, size)


def _are_timestamps(values: list[Any]) -> bool:
    return _are_all(float, values) and min(values) >= 0 and max(values) < _TIMESTAMP_MAX


@frozen
class Choices(Layout):
    """The members of an enum or a `Literal`. Each is converted once for a block."""

    kind: type
    members: Mapping[Any, Any]
    """The row of each member. All are of this class, and are known to come back unchanged."""

    def row(self, value: Any, _seen: list[int]) -> Any:
        if type(value) is self.kind and value in self.members:
            return self.members[value]
        raise NeedsRoundTrip

    def fits(self, values: list[Any]) -> bool:
        return _are_all(self.kind, values) and self.members.keys() >= set(values)

    def _to_column(self, values: list[Any], **_: bool) -> Column:
        return repeated_column(values, self.serializer.plain)

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "repeated":
            return super().unpack(column, size)
        _, distinct, numbers = column
        return read_plain(["repeated", list(map(self.serializer.typed, distinct)), numbers], size)


# Unions.


@frozen
class Unions(Layout):
    """Unions, stored as rows. Each value is checked by the layout of its exact class."""

    members: Mapping[type, tuple[Any, Callable[[], Layout]]]
    """Each annotation and its layout, which is made lazily because most are never needed."""
    tagged: Callable[[Any, Any], Any]

    def row(self, value: Any, seen: list[int]) -> Any:
        if (kind := plain_class(value)) not in self.members:
            raise NeedsRoundTrip
        member, layout = self.members[kind]
        return self.tagged(member, layout().row(value, seen))


@frozen
class Optionals(Layout):
    """A union of None and one other type."""

    inner: Layout

    def row(self, value: Any, seen: list[int]) -> Any:
        return None if value is None else self.inner.row(value, seen)

    @property
    def scalars(self) -> frozenset[type]:
        return self.inner.scalars | {NoneType}

    def fits(self, values: list[Any]) -> bool:
        present = [value for value in values if value is not None]
        return not present or self.inner.fits(present)

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        flags, present = split_optional(values)
        return ["optional", flags, self.inner.pack(present, verify=verify)]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "optional" or len(column[1]) != size:
            return super().unpack(column, size)
        return read_optional(column, self.inner.unpack)


# Containers.


@frozen
class Lists(Layout):
    """Lists, or tuples of any length."""

    kind: type[list[Any] | tuple[Any, ...]]
    items: Layout

    def row(self, value: Any, seen: list[int]) -> Any:
        _check_container(self.kind, value, seen)
        return list(map(self.items.row, value, repeat(seen))) if value else []

    def fits(self, values: list[Any]) -> bool:
        return _are_containers(self.kind, values)

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        return ["lists", _lengths(values), _pack_items(self.items, values, verify=verify)]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "lists":
            return super().unpack(column, size)
        return read_containers(self.kind, column, size, [self.items.unpack])


@frozen
class Sets(Layout):
    """Sets, stored as rows because they must be sorted."""

    kind: type[set[Any] | frozenset[Any]]
    items: Layout

    def row(self, value: Any, seen: list[int]) -> Any:
        _check_container(self.kind, value, seen)
        if not _is_safe_key(self.items):
            raise NeedsRoundTrip
        return sorted_rows(map(self.items.row, value, repeat(seen)))


@frozen
class Dicts(Layout):
    """Dicts, or read-only views of dicts, which their field's converter recreates."""

    kind: type[dict[Any, Any] | MappingProxyType[Any, Any]]
    keys: Layout
    items: Layout

    def row(self, value: Any, seen: list[int]) -> Any:
        _check_container(self.kind, value, seen)
        if not value:
            return {}
        is_labelled = len(value) == 1 and (label_of(dict(value)) or is_mismatch(value))
        if is_labelled or not _is_safe_key(self.keys):
            raise NeedsRoundTrip
        return {self.keys.row(key, seen): self.items.row(item, seen) for key, item in value.items()}

    def fits(self, values: list[Any]) -> bool:
        return _are_containers(self.kind, values)

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        keys = _pack_items(self.keys, values, verify=verify)
        items = _pack_items(self.items, map(self.kind.values, values), verify=verify)
        return ["dicts", _lengths(values), keys, items]

    def _has_no_hidden_state(self, _values: list[Any]) -> bool:
        """Return False if a key has a record, because a change in place may have made two equal."""
        return not _has_records(self.keys)

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "dicts":
            return super().unpack(column, size)
        return read_containers(dict, column, size, [self.keys.unpack, self.items.unpack])


@frozen
class Tuples(Layout):
    """Tuples of a fixed length."""

    parts: Sequence[Layout]

    def row(self, value: Any, seen: list[int]) -> Any:
        if type(value) is not tuple or len(value) != len(self.parts):
            raise NeedsRoundTrip
        return [part.row(item, seen) for part, item in zip(self.parts, value, strict=True)]

    def fits(self, values: list[Any]) -> bool:
        return _are_all(tuple, values) and set(map(len, values)) == {len(self.parts)}

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        columns = [
            part.pack(list(map(itemgetter(position), values)), verify=verify)
            for position, part in enumerate(self.parts)
        ]
        return ["tuples", columns]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "tuples":
            return super().unpack(column, size)
        parts = zip(self.parts, column[1], strict=True)
        return list(zip(*(part.unpack(packed, size) for part, packed in parts), strict=True))


def _check_container(kind: type, value: Any, seen: list[int]) -> None:
    if type(value) is not kind and plain_class(value) is not kind:
        raise NeedsRoundTrip
    if type(value) in (list, dict, set):
        seen.append(id(value))


def _lengths(containers: list[Any]) -> Column:
    return scalar_column(list(map(len, containers)))


def _pack_items(layout: Layout, containers: Any, *, verify: bool) -> list[Column]:
    return [layout.pack(block, verify=verify) for block in blocks(chain.from_iterable(containers))]


def _is_safe_key(layout: Layout) -> bool:
    """Return whether each proven value equals its copy and no other, which a NaN does not."""
    return type(layout) in (Strings, Scalars, Atoms, Choices)


def _has_records(key: Layout) -> bool:
    match key:
        case Tuples(parts=parts):
            return any(map(_has_records, parts))
        case Lists(items=inner) | Optionals(inner=inner):
            return _has_records(inner)
        case _:
            return isinstance(key, _Fields)


# Records.


@frozen
class _Fields(Layout):
    """Objects of exactly one class, with a column for each field."""

    kind: type
    fields: Mapping[str, Layout]
    has_identity: bool
    inherits_hooks: bool
    """True if cattrs may convert this class like one of its bases, and not field by field."""
    is_simple: bool
    """False if the class runs code of its own when an object is restored, which proves nothing."""
    may_have_extras: bool
    """True if a proof must look for attributes that are not fields."""
    _parts: Sequence[tuple[str, frozenset[type], Callable[..., Any]]] = field(init=False)

    @_parts.default
    def _field_encoders(self) -> Any:
        return [(name, layout.scalars, layout.row) for name, layout in self.fields.items()]

    def row(self, value: Any, seen: list[int]) -> Any:
        if type(value) is not self.kind or not self.is_simple:
            raise NeedsRoundTrip
        if self.may_have_extras and not vars(value).keys() <= self.fields.keys():
            raise NeedsRoundTrip
        if self.has_identity:
            seen.append(id(value))
        row = {}
        for name, scalars, row_of in self._parts:
            part: Any = getattr(value, name, ...)
            is_plain = (kind := type(part)) in scalars and (kind is not str or part.isascii())
            row[name] = part if is_plain else row_of(part, seen)  # most fields need no call
        return self.serializer.plain(value) if self.inherits_hooks else row

    def fits(self, values: list[Any]) -> bool:
        return _are_all(self.kind, values)

    def _has_no_hidden_state(self, values: list[Any]) -> bool:
        return self.is_simple and have_no_hidden_state(self.kind, values)


@frozen
class Records(_Fields):
    """Objects of an attrs class or a dataclass."""

    make: Callable[..., Any]
    """Makes a record from the values of its fields."""

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        columns = {
            name: layout.pack(list(map(attrgetter(name), values)), verify=verify)
            for name, layout in self.fields.items()
        }
        return ["records", columns]

    def unpack(self, column: Column, size: int) -> list[Any]:
        if column[0] != "records" or not column[1].keys() <= self.fields.keys():
            return super().unpack(column, size)
        found = {name: self.fields[name].unpack(packed, size) for name, packed in column[1].items()}
        if len(found) == len(self.fields):
            return list(
                starmap(self.make, zip(*(found[name] for name in self.fields), strict=True))
            )
        # An older release has written them, so the new fields get their defaults.
        return list(map(record_maker(self.kind), _by_name(found, size)))


@frozen
class Models(_Fields):
    """Objects of a pydantic model. One more column has the optional fields that were given."""

    def row(self, value: Any, seen: list[int]) -> Any:
        row = super().row(value, seen)
        return (
            row if self.inherits_hooks else with_fields_set(row, value, required_fields(self.kind))
        )

    def _to_column(self, values: list[Any], *, verify: bool) -> Column:
        contents = list(map(vars, values))  # a model's attributes are slow to read
        columns = {
            name: layout.pack(list(map(itemgetter(name), contents)), verify=verify)
            for name, layout in self.fields.items()
        }
        if writes_fields_set():
            required = required_fields(self.kind)
            fields_set = [frozenset(model.model_fields_set - required) for model in values]
            columns[FIELDS_SET_KEY] = repeated_column(fields_set, sorted)
        return ["records", columns]

    def unpack(self, column: Column, size: int) -> list[Any]:
        required = required_fields(self.kind)
        if column[0] != "records" or not required <= column[1].keys() <= {
            *self.fields,
            FIELDS_SET_KEY,
        }:
            return super().unpack(column, size)
        stored = column[1]
        found = {
            name: layout.unpack(stored[name], size)
            for name, layout in self.fields.items()
            if name in stored
        }
        optional = (
            read_plain(stored[FIELDS_SET_KEY], size) if FIELDS_SET_KEY in stored else [()] * size
        )
        fields_set = map(required.union, optional)
        return list(map(model_maker(self.kind), _by_name(found, size), fields_set))


def _by_name(fields: Mapping[str, list[Any]], size: int) -> list[dict[str, Any]]:
    """Return a dict for each record, given a list for each field."""
    rows = zip(*fields.values(), strict=True) if fields else [()] * size
    return list(map(dict, map(zip, repeat(fields), rows)))
