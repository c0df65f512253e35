"""Delta encoding for results made of immutable rows: a server sends only the changed rows.

A result qualifies if its annotation is a list, a tuple or a dict of immutable rows, or a plain
record around one, such as `Page(rows, total)`. Rows are compared by identity, which is fast and
finds exactly the changed ones if the query returns the objects that the state holds.

A *patch* consists of `quorumkit._differences` spans and an ordinary response containing only the
new rows. It therefore needs no special encoding and works across releases of a class.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping
from enum import Enum
from itertools import compress
from operator import is_not
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin

import cbor2
from attrs import define, frozen

from quorum._objects.large_results import INLINE_VALUES_MAX
from quorum._values.immutable import IMMUTABLE_TYPES, Immutable
from quorum._values.object_graph import DEPTH_MAX, differ, field_names, has_more_values
from quorum._values.pydantic_models import is_model
from quorum._values.records import field_hints, filled, is_frozen, only_stores_fields
from quorum._values.unions import members_of
from quorumkit._differences import NEW, Span, apply_spans, new_items, spans_between

_PATCH: Final = b"\x1e"
"""Begins a patch. It is invalid CBOR, so no other answer begins so."""


@frozen
class RowPlace:
    """Where the results of one query have their rows."""

    path: tuple[tuple[type, str], ...]
    """The records around the rows, each with the field that leads to them."""
    container: Any
    """`list`, `tuple` or `dict`."""

    def __str__(self) -> str:
        return ".".join([*(name for _, name in self.path), self.container.__name__])

    def rows_of(self, result: Any) -> Rows | None:
        """Take a result apart; return None if it does not match its annotation."""
        part: Any = result
        for kind, name in self.path:
            if type(part) is not kind:
                return None
            part = getattr(part, name)
        if part.__class__ != self.container:
            return None
        items = tuple(part.items() if self.container is dict else part)
        return Rows(self, self.with_items(result, ()), items)

    def with_items(self, result: Any, items: Iterable[Any], depth: int = 0) -> Any:
        """Return a copy of a result that has other rows."""
        if depth == len(self.path):
            return self.container(items)
        kind, place = self.path[depth]
        copy: object = object.__new__(kind)
        for name in field_names(kind) or ():
            value = getattr(result, name)
            value = self.with_items(value, items, depth + 1) if name == place else value
            object.__setattr__(copy, name, value)
        return copy


@define(eq=False)
class Rows:
    """A result that no later command changes, although its rows were not copied."""

    place: RowPlace
    frame: Any
    """The result without any row."""
    items: tuple[Any, ...]
    """The rows; for a dict, the pairs of key and row."""
    digest: bytes = b""
    """That of the whole answer, if it was ever encoded."""

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other: object) -> bool:
        """Like `is_same`, in bounded time: results with many rebuilt rows count as different."""
        if not isinstance(other, Rows):
            return other == self.digest != b""
        if self.digest and other.digest:
            return self.digest == other.digest
        return self is other or self.is_same(other, INLINE_VALUES_MAX)

    def is_same(self, other: Rows, values_max: int | None = None) -> bool:
        """Return whether both have the same values, even in fields that `==` ignores."""
        if len(self.items) != len(other.items) or differ([self.frame], [other.frame], DEPTH_MAX):
            return False
        ours, theirs = self._parts(), other._parts()
        is_replaced = list(map(is_not, ours, theirs))
        ours, theirs = list(compress(ours, is_replaced)), list(compress(theirs, is_replaced))
        if values_max is not None and has_more_values(ours, values_max):
            return False
        return not (ours and differ(ours, theirs, DEPTH_MAX))

    def result(self) -> Any:
        """Return the result, in a new container."""
        return self.place.with_items(self.frame, self.items)

    def changes_since(self, base: Rows | None) -> tuple[list[Span] | None, Any]:
        """Return the spans of a patch, and its result; without spans, that is the whole result."""
        if base is not None:
            spans = spans_between(base._identities(), self._identities())  # noqa: SLF001 - its own class
            kept = [length for start, length in spans if start != NEW]
            if kept and len(kept) <= sum(kept) // 2 + 1:  # many short spans would save nothing
                return spans, self.place.with_items(self.frame, new_items(spans, self.items))
        return None, self.result()

    def patched(self, spans: list[Span], changes: Rows) -> Rows:
        """Return the later result; the reverse of `changes_since`."""
        return Rows(self.place, changes.frame, apply_spans(spans, self.items, changes.items))

    def _parts(self) -> Iterable[Any]:
        is_dict = self.place.container is dict
        return [part for pair in self.items for part in pair] if is_dict else self.items

    def _identities(self) -> Iterable[Hashable]:
        if self.place.container is dict:
            return [(id(key), id(row)) for key, row in self.items]
        return map(id, self.items)


class Patch(NamedTuple):
    """A result, encoded for the clients that have `base`. Without spans, any client can read it."""

    rows: Rows
    base: Rows | None
    spans: list[Span] | None
    body: bytes

    def fits(self, base: Rows | None) -> bool:
        """Return whether a client with this result can read the patch."""
        return self.spans is None or base is self.base

    def to_bytes(self, seen: bytes) -> bytes:
        """Return the answer for a client whose last one had this digest.

        That is a part of the answer, so that its own digest again stands for the whole result.
        """
        if self.spans is None:
            return self.body
        return _PATCH + cbor2.dumps([seen, self.spans, self.body])


def split_patch(answer: bytes) -> tuple[list[Span] | None, bytes]:
    """Return the spans and the body of an answer; one that is no patch has no spans."""
    if not answer.startswith(_PATCH):
        return None, answer
    _seen, spans, body = cbor2.loads(answer.removeprefix(_PATCH))
    return spans, body


def place_of_rows(annotation: Any, outer: tuple[tuple[type, str], ...] = ()) -> RowPlace | None:
    """Return where the results of this type have their rows; None if they must travel whole."""
    kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if kind in (list, dict, Mapping) or (kind is tuple and arguments[-1:] == (...,)):
        has_rows = arguments and all(map(_is_immutable, arguments))
        return RowPlace(outer, dict if kind is Mapping else kind) if has_rows else None
    # Code in a record might object to getting only some of the rows.
    if not _is_record(kind) or is_model(kind) or not only_stores_fields(kind):
        return None
    if any(kind is each for each, _ in outer):
        return None
    fields = _field_types(annotation)
    for name, field_type in fields.items():
        others = (each for other, each in fields.items() if other != name)
        place = place_of_rows(field_type, (*outer, (kind, name)))
        if place is not None and all(map(_is_immutable, others)):
            return place
    return None


def _is_immutable(annotation: Any, outer: tuple[Any, ...] = ()) -> bool:
    """Return whether nothing in a value of this type can change in place."""
    if annotation is ... or annotation in outer:
        return True
    kind, parts = get_origin(annotation) or annotation, get_args(annotation)
    if (members := members_of(annotation)) != (annotation,):
        parts = members
    elif kind in (Literal, *IMMUTABLE_TYPES) or (
        isinstance(kind, type) and issubclass(kind, Immutable | Enum)
    ):
        return True
    elif _is_record(kind) and is_frozen(kind):
        parts = tuple(_field_types(annotation).values())
    elif kind not in (tuple, frozenset):
        return False
    return bool(parts) and all(_is_immutable(part, (*outer, annotation)) for part in parts)


def _is_record(kind: Any) -> bool:
    return isinstance(kind, type) and bool(field_names(kind))


def _field_types(annotation: Any) -> dict[str, Any]:
    kind = get_origin(annotation) or annotation
    held = dict(zip(getattr(kind, "__parameters__", ()), get_args(annotation), strict=False))
    hints = field_hints(kind)
    return {name: filled(hints.get(name, Any), held) for name in field_names(kind) or ()}
