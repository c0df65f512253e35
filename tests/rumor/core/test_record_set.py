"""A copy of published records always equals a state that their owner had."""

from __future__ import annotations

from rumor._config import RECORDS_BYTES_CEILING
from rumor._core.record_set import RecordChange, RecordDelta, RecordSet

CHANGES = [
    RecordChange("a", 0, version, key, value)
    for version, (key, value) in enumerate([("x", b"1"), ("y", b"2"), ("x", None), ("z", b"")], 1)
]


def at(version: int) -> RecordSet:
    """Return a copy with the first changes."""
    copy = RecordSet("a", 0)
    for change in CHANGES[:version]:
        copy.add(change)
    copy.advance()
    return copy


def test_a_change_waits_for_its_predecessor() -> None:
    """Repeated changes are not new."""
    copy = at(2)
    assert [True, False, False] == [copy.add(CHANGES[index]) for index in (3, 3, 0)]
    assert [] == copy.advance()
    copy.add(CHANGES[2])
    assert [("x", None), ("z", b"")] == copy.advance()


def test_a_delta_has_only_the_missing_values_and_deletes_without_tombstones() -> None:
    """It does not apply to a copy that lacks its base."""
    delta, copy = at(4).delta(2), at(2)
    assert (("y", 2, None), ("z", 4, b"")) == delta.entries
    assert [("x", None), ("z", b"")] == copy.merge(delta)
    assert at(4) == copy
    assert [] == at(1).merge(delta) == copy.merge(at(2).delta(0))


def test_replicated_records_never_exceed_the_size_limit() -> None:
    """The receiver does not rely on the owner's check."""
    copy, value = at(1), bytes(RECORDS_BYTES_CEILING)
    copy.add(RecordChange("a", 0, 2, "y", value))
    assert [] == copy.advance() == copy.merge(RecordDelta("a", 0, 2, 0, (("y", 2, value),)))
    assert at(1) == copy
