"""The type table, which maps each annotation to its layout.

A layout defines how values are stored, and when their classes prove that they survive a round trip
(`quorum._values.layouts`). Arguments and results ask for that proof. Snapshots, digests and large
responses are also packed into columns (`quorum._values.column_format`).

A type that is missing here still works. Its values are decoded again and compared.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from functools import cache, partial
from ipaddress import IPv4Address
from types import MappingProxyType, NoneType
from typing import Any, Final, Literal, get_args, get_origin
from uuid import UUID

import cbor2
from attrs import evolve

from quorum._machine.local_errors import raise_if_local
from quorum._values import layouts
from quorum._values.column_format import Column
from quorum._values.conversion import Form
from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.hooks import Hooks
from quorum._values.layouts import Layout
from quorum._values.object_graph import DEPTH_MAX, SCALARS, field_names
from quorum._values.pydantic_models import is_model, is_simple_model
from quorum._values.records import (
    field_hints,
    has_overrides,
    is_frozen,
    is_untyped,
    only_checks_fields,
    only_stores_fields,
    substitute_type_vars,
    type_arguments_of,
)
from quorum._values.shared_objects import has_identity
from quorum._values.stored_records import is_read_only_mapping, positional_maker
from quorum._values.table_fields import is_table_type
from quorum._values.unions import members_of, tagged, tags_of, wrappers_of

LEVELS_MAX: Final = 10
"""Values that are nested more deeply are stored as rows. This also limits recursive types."""

ATOMS: Final[dict[type, type[layouts.Atoms]]] = {
    NoneType: layouts.Scalars,
    bool: layouts.Scalars,
    int: layouts.Scalars,
    bytes: layouts.Scalars,
    str: layouts.Strings,
    float: layouts.Floats,
    Decimal: layouts.Decimals,
    datetime: layouts.Times,
    date: layouts.Atoms,
    timedelta: layouts.Atoms,
    UUID: layouts.Atoms,
    IPv4Address: layouts.Atoms,
}
"""The layouts of the classes without parts. `Columns._choose_layout` has all others."""

_UNTYPED: Final = (*SCALARS, list[Any], dict[str, Any])
"""The types that need no round-trip check where the annotation is `Any`."""


class Columns:
    """Verifies that one type's values survive a round trip; converts them to and from columns."""

    def __init__(
        self,
        kind: Any,
        serializer_for: Callable[[Any], Form | Hooks] = Form,
        *,
        for_rows: bool = False,
    ) -> None:
        """`serializer_for` returns the conversions of the rows of a type.

        With `for_rows`, a proof trusts a frozen dataclass or attrs class to have only its fields.
        Looking at its `__dict__` would make Python create one, at 64 bytes for each stored row.
        """
        self._serializer_for = cache(serializer_for)
        self._for_rows = for_rows
        self._layout_of = cache(self._new_layout)
        self._layout = self._new_layout(kind, 0)
        self.row = self._layout.row
        """See `Layout.row`."""
        self.scalars = self._layout.scalars
        """See `Layout.scalars`."""

    def pack(self, value: Any, *, verify: bool = True) -> Column:
        """Return the column of one value. With `verify`, raise unless it survives a round trip."""
        return self._layout.pack([value], verify=verify)

    def unpack(self, column: Column) -> Any:
        """Return the value of a decoded column; an invalid column may raise any error."""
        return self._layout.unpack(column, 1)[0]

    def _new_layout(self, kind: Any, level: int) -> Layout:
        serializer = self._serializer_for(kind)
        rows = Layout(Hooks(serializer.plain, serializer.typed), DEPTH_MAX - level)
        if level <= LEVELS_MAX and (get_origin(kind) or kind) not in CUSTOM_TYPES:
            with suppress(TypeError):  # a field has a type that only its class can convert
                return self._choose_layout(
                    kind, rows, lambda inner: self._layout_of(inner, level + 1)
                )
        return rows

    def _choose_layout(self, kind: Any, rows: Layout, layout_of: Callable[[Any], Layout]) -> Layout:
        """Return the layout of a type. `layout_of` returns that of a type inside it."""
        origin = get_origin(kind) or kind
        members = members_of(kind)
        if members != (kind,):
            return _union_layout(members, rows, layout_of)
        if is_untyped(kind):
            return _union_layout(_UNTYPED, rows, layout_of)
        if origin in ATOMS:
            return ATOMS[origin](rows.serializer, rows.depth_max, origin)
        if origin is Literal or isinstance(kind, EnumType):
            return _choice_layout(get_args(kind) or list(kind), rows)
        if _is_record(origin):
            return self._record_layout(kind, rows, layout_of)
        return _container_layout(origin, get_args(kind), rows, layout_of)

    def _record_layout(
        self, annotation: Any, rows: Layout, layout_of: Callable[[Any], Layout]
    ) -> Layout:
        kind = get_origin(annotation) or annotation
        hints = field_hints(kind)
        type_arguments = type_arguments_of(annotation)
        fields = {
            name: layout_of(substitute_type_vars(hints.get(name, Any), type_arguments))
            for name in field_names(kind) or ()
        }
        inherits_hooks = issubclass(kind, (Collection, *CUSTOM_TYPES))
        common = rows.serializer, rows.depth_max, kind, fields, has_identity(kind), inherits_hooks
        if is_model(kind):
            return layouts.Models(*common, is_simple=True, may_have_extras=True)
        may_have_extras = bool(kind.__dictoffset__) and not (self._for_rows and is_frozen(kind))
        for name, layout in fields.items():
            if isinstance(layout, layouts.Dicts) and is_read_only_mapping(kind, name):
                fields[name] = evolve(layout, kind=MappingProxyType)
        is_simple = only_stores_fields(kind) or only_checks_fields(kind) or is_table_type(kind)
        return layouts.Records(*common, is_simple, may_have_extras, positional_maker(kind))


def _union_layout(
    members: Sequence[Any], rows: Layout, layout_of: Callable[[Any], Layout]
) -> Layout:
    others = [member for member in members if member is not NoneType]
    if len(members) == 1:  # an alias or a `NewType`
        return layout_of(members[0])
    if len(others) == 1:
        return layouts.Optionals(rows.serializer, rows.depth_max, layout_of(others[0]))
    classes = [get_origin(member) or member for member in members]
    by_class = {
        kind: (member, cache(partial(layout_of, member)))
        for kind, member in zip(classes, members, strict=True)
        if classes.count(kind) == 1
    }
    tag = partial(tagged, {} if members is _UNTYPED else wrappers_of(members), tags_of(members))
    return layouts.Unions(rows.serializer, rows.depth_max, by_class, tag)


def _choice_layout(members: Sequence[Any], rows: Layout) -> Layout:
    """Return the layout for members of one class that are stored as strings or numbers."""
    values = [member.value if isinstance(member, Enum) else member for member in members]
    if len(set(map(type, members))) != 1 or not {str, int}.issuperset(map(type, values)):
        return rows
    try:
        rows.pack(list(members), verify=True)
    except Exception as error:  # noqa: BLE001 - the enum's own code may raise anything
        raise_if_local(error)
        return rows
    # A member of a `StrEnum` is its own row, but CBOR encodes its value much faster.
    plain = {
        member: cbor2.loads(cbor2.dumps(rows.serializer.plain(member)), immutable=True)
        for member in members
    }
    return layouts.Choices(rows.serializer, rows.depth_max, type(members[0]), plain)


def _container_layout(
    origin: Any, arguments: Sequence[Any], rows: Layout, layout_of: Callable[[Any], Layout]
) -> Layout:
    common = rows.serializer, rows.depth_max
    if not arguments:
        return rows
    if origin is list or (origin is tuple and arguments[-1] is ...):
        return layouts.Lists(*common, origin, layout_of(arguments[0]))
    if origin is tuple:
        return layouts.Tuples(*common, list(map(layout_of, arguments)))
    if origin in (set, frozenset):
        return layouts.Sets(*common, origin, layout_of(arguments[0]))
    if origin in (dict, Mapping):
        return layouts.Dicts(*common, dict, *map(layout_of, arguments))
    return rows


def _is_record(kind: Any) -> bool:
    """Return whether a class is fully described by its fields."""
    if not (isinstance(kind, type) and field_names(kind)):
        return False
    if is_model(kind):
        return is_simple_model(kind)
    return not has_overrides(kind)
