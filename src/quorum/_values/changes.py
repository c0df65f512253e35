"""The rule by which replicas, clients and registries decide that a watch's result has changed.

A result has changed if its caller could tell the difference. `==` is not enough: it skips fields
with `compare=False`, ignores the order of a dict, takes 1 for True, and finds NaN unlike itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress
from operator import attrgetter, is_not, methodcaller
from typing import Any

from quorum._values.immutable import is_shareable
from quorum._values.mutability import defensive_copy
from quorum._values.object_graph import (
    DEPTH_MAX,
    SCALARS,
    blocks,
    columns_of,
    differ,
    field_names,
    have_no_hidden_state,
    is_table,
)
from quorum._values.pydantic_models import is_model
from quorum._values.table_fields import TableBase
from quorumkit._read_only import PLAIN_CLASSES


class SeenResult:  # noqa: PLW1641 - results may be mutable, so it has no hash
    """A query's result, which equals another one only if a watch would report no change.

    Use it to skip the first result of a watch that replaces an earlier watch. It keeps a copy of
    the result, unless you pass `copy=False` because nothing will modify the original.
    """

    def __init__(self, result: object, *, copy: bool = True) -> None:
        self.result: Any = defensive_copy(result) if copy and not is_shareable(result) else result
        """The result as it was seen. Do not modify it."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SeenResult) and not has_changed(self.result, other.result)


def has_changed(old: Any, new: Any) -> bool:
    """Return whether two results differ. The parts that they share are not examined."""
    return old is not new and (
        _int_field_differs(old, new) or _any_changed([old], [new], DEPTH_MAX)
    )


def _int_field_differs(old: Any, new: Any) -> bool:
    """Return True if an integer field differs. An index or a total often reveals a change."""
    for name in field_names(type(old)) or ():
        before = getattr(old, name, None)
        after = getattr(new, name, None)
        if type(before) is int is type(after) and before != after:
            return True
    return False


def _any_changed(old: list[Any], new: list[Any], depth_max: int) -> bool:
    """Compare two columns of equal length, which is much faster than comparing value by value."""
    if not any(is_replaced := list(map(is_not, old, new))):
        return False
    old = list(compress(old, is_replaced))
    new = list(compress(new, is_replaced))
    kinds = _classes_of(old)
    new_kinds = _classes_of(new)
    if kinds != new_kinds:
        old = list(map(_comparable, old, new_kinds))
        new = list(map(_comparable, new, kinds))
        kinds = _classes_of(old)
        new_kinds = _classes_of(new)
    if kinds != new_kinds or depth_max == 0:
        return True
    for kind in set(kinds):
        is_chosen = [other is kind for other in kinds]
        before = list(compress(old, is_chosen))
        after = list(compress(new, is_chosen))
        if _any_instance_changed(kind, before, after, depth_max):
            return True
    return False


def _comparable(value: Any, other_kind: type) -> Any:
    """Convert a table that is compared with a dict, which is how a client decodes a `Mapping`."""
    return dict(value.items()) if other_kind is dict and is_table(value) else value


def _any_instance_changed(kind: type, old: list[Any], new: list[Any], depth_max: int) -> bool:
    if kind is float:
        return list(map(float.hex, old)) != list(map(float.hex, new))
    if kind in SCALARS:
        return old != new
    if not (issubclass(kind, (TableBase, tuple)) or have_no_hidden_state(kind, old + new)):
        return differ(old, new, depth_max)
    for columns in zip(_columns(kind, old), _columns(kind, new), strict=True):
        for before, after in zip(*map(blocks, columns), strict=True):
            if _any_changed(before, after, depth_max - 1):
                return True
    return False


def _classes_of(values: list[Any]) -> list[type]:
    kinds = list(map(type, values))
    return list(map(PLAIN_CLASSES.get, kinds, kinds))


def _columns(kind: type, values: list[Any]) -> list[Iterator[Any]]:
    if issubclass(kind, TableBase):  # the order in which its rows were written is invisible
        return [map(methodcaller("_in_stored_order"), values)]
    columns = columns_of(kind, values)
    if is_model(kind):
        columns.append(map(sorted, map(attrgetter("model_fields_set"), values)))
    return columns
