"""A delta rebuilds the later sequence, and contains no item that the receiver has."""

from hypothesis import given
from hypothesis import strategies as st

from quorumkit._deltas import NEW, apply_spans, new_items, spans_between

ITEMS = st.lists(st.integers(0, 3))
DISTINCT_ITEMS = st.lists(st.integers(0, 9), unique=True)


@given(ITEMS, ITEMS, ITEMS, ITEMS)
def test_a_delta_rebuilds_the_later_sequence(head, removed, added, tail):
    """Repeated items can make the common prefix and suffix overlap."""
    old, new = head + removed + tail, head + added + tail
    spans = spans_between(old, new)

    assert tuple(new) == apply_spans(spans, old, new_items(spans, new))


@given(DISTINCT_ITEMS, DISTINCT_ITEMS)
def test_only_missing_items_are_sent(old, new):
    """An item that has moved is referred to by its former position."""
    assert [item for item in new if item not in old] == new_items(spans_between(old, new), new)


def test_one_changed_item_takes_three_spans():
    """The length of the sequence does not matter."""
    assert [(0, 2), (NEW, 1), (3, 3)] == spans_between("abcdef", "abXdef")
