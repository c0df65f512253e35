"""Delta encoding for results made of immutable rows: a server sends only the changed rows.

Rows are compared by identity, which is fast and finds exactly the changed ones if the query returns
the objects that the state holds. That is sound only for immutable rows, so a server examines each
row that is new to a result. If one is mutable, the result travels whole and is not kept.

A *patch* consists of `quorumkit._deltas` spans for each collection, and an ordinary response
containing only the new rows. It therefore needs no special encoding and works across releases of a
class. The earlier result to which it applies is its *base*.
"""

from __future__ import annotations

import weakref
from collections.abc import Hashable, Iterable, Sequence
from itertools import chain, compress, repeat
from operator import is_not, ne
from typing import Any, Final, NamedTuple, Self, TypeAlias

import cbor2
from attrs import define

from quorum._objects.large_results import INLINE_VALUES_MAX
from quorum._objects.row_places import RowLocation
from quorum._values.changes import has_changed
from quorum._values.mutability import (
    defensive_copies,
    defensive_copy,
    estimated_bytes,
    is_immutable,
    mutable_parts,
)
from quorum._values.object_graph import field_names, has_more_values
from quorumkit._caching import cached_property
from quorumkit._deltas import NEW, Span, apply_spans, new_items, spans_between

Spans: TypeAlias = Sequence[Sequence[Span]]
"""The spans for each collection of a result."""

_PATCH: Final = b"\x1e"
"""The prefix of a patch. It is invalid CBOR, and therefore unambiguous."""


@define(eq=False, slots=False)
class _SplitResult:
    location: RowLocation
    envelope: Any
    """The result without any row."""
    collections: tuple[tuple[Any, ...], ...]
    """The rows of each collection."""

    @property
    def count(self) -> int:
        """The number of rows."""
        return sum(map(len, self.collections))


@define(eq=False, slots=False)
class Rows(_SplitResult):
    """A result on a server. Its rows are not copied: use them only if `validate` accepts them."""

    sizes: Sequence[Sequence[int]] = ()
    """The estimated bytes of each row. Empty until the rows are known to be immutable."""
    digest: bytes = b""
    """The digest of the whole answer, if it was ever encoded."""
    answer_bytes: int = 0
    """The length of the last whole answer, plus the most that it may have grown since."""
    _fingerprint: RowsFingerprint | None = None

    @classmethod
    def of(cls, location: RowLocation, result: Any) -> Rows | None:
        """Split a result into rows; None if a quick check shows that it must be sent whole."""
        if (found := location.collections_in(result)) is None:
            return None
        envelope = location.with_rows(result, repeat(()))
        first_rows = tuple(next(iter(rows), None) for rows in found)
        if has_more_values(envelope, INLINE_VALUES_MAX) or not is_immutable(first_rows):
            return None
        return cls(location, defensive_copy(envelope), tuple(map(tuple, found)))

    @property
    def fingerprint(self) -> RowsFingerprint:
        """One object for all watchers that have this result, so that it is compared only once."""
        if self._fingerprint is None or self._fingerprint.digest != self.digest:
            self._fingerprint = RowsFingerprint(self)
        return self._fingerprint

    @cached_property
    def envelope_bytes(self) -> int:
        """The estimated size of the envelope."""
        return estimated_bytes(self.envelope)

    @cached_property
    def row_bytes(self) -> int:
        """The estimated size of all rows, once they are examined."""
        return sum(map(sum, self.sizes))

    @cached_property
    def content_key(self) -> Hashable:
        """Equal for results whose rows are the same objects, and so share their memory."""
        return hash(tuple(chain.from_iterable(map(_identities, self.collections))))

    def result(self, collections: Iterable[Iterable[Any]] | None = None) -> Any:
        """Return the result for encoding, optionally with other rows."""
        return self.location.with_rows(self.envelope, iter(collections or self.collections))

    def changes_since(self, base: Rows | None) -> tuple[Spans, Sequence[Sequence[Any]]]:
        """Return the spans that lead from `base` to this result, and each collection's new rows."""
        if base is None:
            return [[(NEW, len(rows))] for rows in self.collections], self.collections
        old = map(_identities, base.collections)
        new = map(_identities, self.collections)
        spans = list(map(spans_between, old, new))
        return spans, list(map(new_items, spans, self.collections))

    def validate(self, base: Rows | None, spans: Spans, new: Sequence[Sequence[Any]]) -> bool:
        """Return whether the new rows from `changes_since` are immutable. If so, set `sizes`."""
        if not all(map(is_immutable, chain.from_iterable(new))):
            return False
        sizes = [list(map(estimated_bytes, rows)) for rows in new]
        self.sizes = sizes if base is None else list(map(apply_spans, spans, base.sizes, sizes))
        return True

    def is_same(self, base: Rows) -> bool:
        """Compare in bounded time: a result with many rebuilt rows counts as different."""
        if self is base:
            return True
        if has_changed(base.envelope, self.envelope):
            return False
        return all(map(_are_same, base.collections, self.collections))


def _are_same(old: Sequence[Any], new: Sequence[Any]) -> bool:
    if len(old) != len(new):
        return False
    if _are_tuples(new):
        is_replaced = list(map(ne, _identities(old), _identities(new)))
    else:
        is_replaced = list(map(is_not, old, new))
    old = tuple(compress(old, is_replaced))
    new = tuple(compress(new, is_replaced))
    if has_more_values(new, INLINE_VALUES_MAX):
        return False
    return is_immutable(new) and not has_changed(old, new)


def _are_tuples(rows: Sequence[Any]) -> bool:
    return bool(rows) and type(rows[0]) is tuple


def _identities(rows: Sequence[Any]) -> Iterable[Hashable]:
    """Identify each row. A tuple is identified by its items, because `items()` makes new pairs."""
    if not _are_tuples(rows) or set(map(type, rows)) != {tuple}:
        return map(id, rows)
    if set(map(len, rows)) == {2}:  # the usual case, and three times as fast
        return [(id(key), id(row)) for key, row in rows]
    return [tuple(map(id, row)) for row in rows]


def saves_bytes(spans: Spans) -> bool:
    """Return whether a patch is worth sending. Many short spans would save nothing."""
    reused_lengths = [length for start, length in chain.from_iterable(spans) if start != NEW]
    return bool(reused_lengths) and len(reused_lengths) <= sum(reused_lengths) // 2 + 1


class RowsFingerprint:  # noqa: PLW1641 - `__eq__` makes it unhashable
    """Stands for a result while a watch waits. Only `SentRows` keeps the rows in memory.

    It also equals the digest of the whole answer, which is all that remains after an eviction.
    """

    def __init__(self, rows: Rows) -> None:
        self.rows: weakref.ref[Rows] = weakref.ref(rows)
        self.digest: bytes = rows.digest

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RowsFingerprint):
            return other == self.digest != b""
        if self.digest and other.digest:
            return self.digest == other.digest
        ours = self.rows()
        theirs = other.rows()
        return ours is not None and theirs is not None and ours.is_same(theirs)


class Patch(NamedTuple):
    """A result, encoded for the clients that have `base`. Without spans, any client can read it."""

    rows: Rows
    base: Rows | None
    spans: Spans | None
    body: bytes

    def fits(self, base: Rows | None) -> bool:
        """Return whether a client with this result can read the patch."""
        return self.base is None or (base is not None and base.is_same(self.base))

    def to_bytes(self, client_digest: bytes) -> bytes:
        """Return the answer for a client whose last one had this digest.

        The answer includes that digest, so the answer's own digest identifies the whole result.
        """
        if self.spans is None:
            return self.body
        return _PATCH + cbor2.dumps([client_digest, *self.spans, self.body])


# The client's side.


def is_patch(answer: bytes) -> bool:
    """Return whether an answer needs a base."""
    return answer.startswith(_PATCH)


def split_patch(answer: bytes) -> tuple[Spans | None, bytes]:
    """Return the spans and the body of an answer. Only a patch has spans."""
    if not is_patch(answer):
        return None, answer
    _seen, *spans, body = cbor2.loads(answer.removeprefix(_PATCH))
    return spans, body


@define(eq=False, slots=False)
class ReceivedRows(_SplitResult):
    """A result that a client keeps as a base. No caller ever gets a mutable part of it."""

    are_immutable: bool
    """False if callers need copies of the rows. A table's read-only lists arrive as plain ones."""

    @classmethod
    def of(
        cls, location: RowLocation, result: Any, rows_min: int, *, is_shared: bool
    ) -> Self | None:
        """Split a result into rows, unless it has too few. A shared result is immutable."""
        found = location.collections_in(result)
        if found is None or sum(map(len, found)) < rows_min:
            return None
        envelope = location.with_rows(result, repeat(()))
        collections = tuple(map(tuple, found))
        are_immutable = is_shared or all(map(is_immutable, chain.from_iterable(collections)))
        return cls(location, envelope, collections, are_immutable)

    @property
    def has_mutable_records(self) -> bool:
        """True if the first rows show that the server will send no patch for this result."""
        parts = mutable_parts(tuple(rows[:1] for rows in self.collections))
        return not self.are_immutable and any(field_names(type(part)) for part in parts)

    def result(self) -> Any:
        """Return a result that the caller may modify."""
        collections = (
            self.collections if self.are_immutable else map(defensive_copies, self.collections)
        )
        return self.location.with_rows(defensive_copy(self.envelope), iter(collections))

    def patched(self, spans: Spans, changes: ReceivedRows) -> ReceivedRows:
        """Return the later result; the reverse of `Rows.changes_since`."""
        collections = tuple(map(apply_spans, spans, self.collections, changes.collections))
        are_immutable = self.are_immutable and changes.are_immutable
        return ReceivedRows(self.location, changes.envelope, collections, are_immutable)

    def is_same(self, base: ReceivedRows) -> bool:
        """Return whether a watch has nothing to report."""
        return not (
            has_changed(base.envelope, self.envelope)
            or has_changed(base.collections, self.collections)
        )
