"""Finds the tables in an object: by its annotations, or by walking its values."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from itertools import chain
from operator import attrgetter, methodcaller
from types import MappingProxyType, NoneType
from typing import Any, Final, Literal, TypeVar, get_args, get_origin

from quorum._values.object_graph import SCALARS, blocks, columns_of, field_names
from quorum._values.pydantic_models import is_model
from quorum._values.records import field_hint, types_in
from quorum._values.shared_objects import has_identity
from quorum._values.unions import members_of
from quorumkit._caching import per_type

ROOT: Final[ContextVar[tuple[object, Any] | None]] = ContextVar("root", default=None)
"""The replicated object and its type, while a server runs a command or a query."""


class TableBase:
    """A marker base class that lets lower-level modules recognize a `Table`."""

    __slots__ = ()


def is_table_type(annotation: Any) -> bool:
    """Return whether this is `Table`, with or without type arguments."""
    kind = get_origin(annotation) or annotation
    return isinstance(kind, type) and issubclass(kind, TableBase)


@per_type
def tables_in(annotation: Any) -> list[Any]:
    """Return the types of all tables that a value of this type can contain."""
    return list(filter(is_table_type, types_in(annotation)))


class TableFields:
    """The fields of a class and of its parts whose annotations contain tables."""

    def __init__(self, types: dict[str, Any]) -> None:
        self._types = types
        """The annotation for each dotted path. A part comes before its own fields."""
        self._values = attrgetter(*types, "__class__")  # the last name ensures a tuple

    def undo_for(self, owner: object) -> Callable[[], None]:
        """Return a function that restores these fields to their current values."""
        return partial(self._restore, owner, self._read(owner))

    def find(self, owner: object, table: object) -> tuple[str, Any] | None:
        """Return the path and the annotation of the field that holds a table."""
        for path, value in zip(self._types, self._read(owner), strict=False):
            if value is table:
                return path, self._types[path]
        return None

    def _read(self, owner: object) -> Sequence[Any]:
        try:
            return self._values(owner)
        except AttributeError:  # a part is not yet set, or does not match its annotation
            return ()

    def _restore(self, owner: object, values: Sequence[Any]) -> None:
        for path, value in zip(self._types, values, strict=False):
            part, _, name = path.rpartition(".")
            holder = attrgetter(part)(owner) if part else owner
            if getattr(holder, name, None) is not value:
                object.__setattr__(holder, name, value)


@per_type
def table_fields(annotation: Any) -> TableFields | None:
    """Return the fields of a class that hold tables, or None if it has none."""
    types = dict(_paths(annotation, ()))
    return TableFields(types) if types else None


def _paths(annotation: Any, outer: tuple[Any, ...]) -> Iterator[tuple[str, Any]]:
    if is_table_type(annotation) or annotation in outer:
        return
    for name in field_names(get_origin(annotation) or annotation) or ():
        hint = field_hint(annotation, name)
        with suppress(TypeError):  # a class that no server holds may have any annotation
            if tables_in(hint):
                yield name, hint
                inner = _paths(hint, (*outer, annotation))
                yield from ((f"{name}.{path}", kind) for path, kind in inner)


def field_of(table: object) -> tuple[str, Any]:
    """Return the path of a table in the replicated object, and its annotation, if they are known.

    They are looked up each time, so that the result depends only on the state.
    """
    if (root := ROOT.get()) is None:
        return "", getattr(table, "__orig_class__", Any)
    state, annotation = root
    if state is table:
        return "", annotation
    fields = table_fields(annotation)
    return (fields and fields.find(state, table)) or ("", Any)


def check_attribute(table: object, attribute: str) -> bool:
    """Raise AttributeError if no row can have an attribute. Return False if that is not known."""
    kinds = _row_classes(field_of(table)[1])
    if kinds and not any(_may_have_attribute(kind, attribute) for kind in kinds):
        names = " or ".join(repr(kind.__name__) for kind in kinds)
        raise AttributeError(f"{names} has no attribute {attribute!r:.100}")
    return bool(kinds)


@per_type
def _row_classes(annotation: Any) -> list[Any]:
    tables = filter(is_table_type, members_of(annotation))
    rows = (row for table in tables for row in members_of((get_args(table) or (Any,))[-1]))
    return [get_origin(row) or row for row in rows if row is not NoneType]


def _may_have_attribute(kind: Any, attribute: str) -> bool:
    if kind in (Any, object, Literal) or isinstance(kind, TypeVar):
        return True
    if attribute in (field_names(kind) or ()) or hasattr(kind, attribute):
        return True
    if is_model(kind):
        return bool(kind.model_config.get("extra") == "allow")
    hooks = ("__getattr__", "__post_init__", "__attrs_post_init__")  # they can add attributes
    return any(hasattr(kind, hook) for hook in hooks)


def values_by_class(roots: Iterator[Any]) -> Iterator[tuple[Any, list[Any]]]:
    """Yield the values and all their parts in blocks of one class, but nothing inside a table.

    Scalars are left out. It reads whole columns, which is several times faster than a recursion.
    """
    seen: set[int] = set()
    to_visit = [blocks(roots)]
    while to_visit:
        if (block := next(to_visit[-1], None)) is None:
            to_visit.pop()
            continue
        for kind in (kinds := set(map(type, block))) - SCALARS:
            values = block if len(kinds) == 1 else [value for value in block if type(value) is kind]
            if has_identity(kind):
                values = [value for value in values if id(value) not in seen]
                seen.update(map(id, values))
            yield kind, values
            if kind is MappingProxyType:
                to_visit.append(blocks(chain.from_iterable(map(methodcaller("values"), values))))
            elif not issubclass(kind, TableBase):
                to_visit.append(chain.from_iterable(map(blocks, columns_of(kind, values))))


def tables_of(root: object) -> Iterator[Any]:
    """Yield all tables in an object, wherever they are."""
    for kind, values in values_by_class(iter((root,))):
        if issubclass(kind, TableBase):
            yield from values
