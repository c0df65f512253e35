"""Tests of a subscriber's copy: it only moves forward, and has no gaps."""

from __future__ import annotations

import pytest
from attrs import frozen

from catalog import OutOfStep, Table
from catalog.extend import ChangeKind, Delta, RowChange
from catalog.watch.local_copy import LocalCopy

ADDED, UPDATED, REMOVED = ChangeKind.ADDED, ChangeKind.UPDATED, ChangeKind.REMOVED


@frozen
class Row:
    """A row."""

    name: str
    size: int = 0


TABLE = Table("rows", Row, "name")
A, B = Row("a"), Row("b")


def changes(since: int, index: int, *found: RowChange[Row]) -> Delta:
    """Return the delta with these changes."""
    return Delta.of_changes(Row, since, index, found)


@pytest.fixture
def copy() -> LocalCopy[Row]:
    """A copy with two rows, as of index 4."""
    copy = LocalCopy(TABLE)
    assert (0, ()) == (copy.index, copy.rows)
    copy.apply(Delta.of_rows(Row, 4, (A, B)))
    assert (4, (A, B)) == (copy.index, copy.rows)
    return copy


def test_changes_are_applied_in_order(copy):
    """The copy follows additions, updates and removals, and is sorted by key."""
    first, last = Row("0"), Row("a", 1)
    found = [RowChange(5, ADDED, first), RowChange(6, UPDATED, last), RowChange(7, REMOVED, B)]
    copy.derived["outdated"] = True

    assert found == copy.apply(changes(4, 7, *found))
    assert (7, (first, last), {}) == (copy.index, copy.rows, copy.derived)


def test_a_gap_is_refused_and_nothing_changes(copy):
    """Changes that start after the end of the copy would leave a hole."""
    with pytest.raises(OutOfStep, match="subscribe again from 4"):
        copy.apply(changes(5, 6, RowChange(6, REMOVED, B)))

    assert (4, (A, B)) == (copy.index, copy.rows)


def test_known_changes_are_skipped(copy):
    """The same delta twice, or one that begins earlier, does no harm."""
    newer = RowChange(5, UPDATED, Row("b", 1))
    delta = changes(2, 5, RowChange(3, REMOVED, A), newer)

    assert [newer] == copy.apply(delta)
    assert not copy.apply(delta)
    assert not copy.apply(changes(1, 3, RowChange(3, REMOVED, A)))
    assert (5, (A, newer.row)) == (copy.index, copy.rows)


def test_changes_are_told_as_they_concern_the_copy(copy):
    """A row that it never had is added by an update, and its removal is no change."""
    delta = changes(4, 6, RowChange(5, REMOVED, Row("x")), RowChange(6, UPDATED, Row("y")))

    assert [RowChange(6, ADDED, Row("y"))] == copy.apply(delta)


def test_an_empty_delta_may_advance_the_index(copy):
    """It proves that nothing has changed."""
    assert not copy.apply(changes(4, 9))
    assert 9 == copy.index


def test_newer_rows_replace_the_copy(copy):
    """They need no history, and the result reveals the deletions."""
    assert [] == list(copy.apply(Delta.of_rows(Row, 5, (A, B))))
    found = copy.apply(Delta.of_rows(Row, 6, (Row("b", 1),)))

    assert [RowChange(6, REMOVED, A), RowChange(6, UPDATED, Row("b", 1))] == list(found)


def test_time_does_not_run_backwards(copy):
    """Older rows, from a server that lags, are refused unless the copy was emptied."""
    with pytest.raises(OutOfStep, match="ask another server"):
        copy.apply(Delta.of_rows(Row, 3, ()))
    assert (A, B) == copy.rows

    copy.replace((), 0)
    copy.apply(Delta.of_rows(Row, 1, (A,)))
    assert (1, (A,)) == (copy.index, copy.rows)
