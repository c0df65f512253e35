"""Tests of row rollback, and of the indexes of deleted rows."""

from __future__ import annotations

from catalog.state.rows import Indexes, Rows
from hypothesis import given, settings
from hypothesis import strategies as st


@settings(deadline=None, max_examples=50)
@given(
    st.dictionaries(st.sampled_from("abc"), st.integers()),
    st.lists(st.tuples(st.sampled_from("abc"), st.none() | st.integers())),
)
def test_a_rollback_undoes_a_whole_entry(rows, changes) -> None:
    """After any writes and deletions, the rows are either all old or all new."""
    table: Rows[str, int] = Rows(dict(rows))
    expected = dict(rows)

    def change() -> None:
        for key, value in changes:
            if value is not None:
                table.set(key, value)
            elif key in table:
                table.delete(key)

    change()
    table.rollback()
    assert {key: table.get(key) for key in table} == rows
    change()
    for key, value in changes:
        expected.pop(key, None)
        if value is not None:
            expected[key] = value
    before = table.commit()
    assert {key: table.get(key) for key in table} == expected
    assert all(rows.get(key) == old for key, old in before.items())
    assert not table.touched


def test_deleted_rows_have_the_index_of_the_last_deletion() -> None:
    """All removed names share that index; existing names have their own."""
    indexes = Indexes()
    indexes.move("a", 3)
    indexes.move("b", 4)
    indexes.end("a", 5)

    assert [5, 4, 5] == [indexes.of(name) for name in "abc"]
    assert indexes.image() == (("b", 4),)
